//! Commands with arbitrary arguments must not panic, and the replica must end up with the same data.
#![no_main]

use std::cell::RefCell;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use slotward_commands::testing::{CommandGenerator, Node};

static WORDS: LazyLock<CommandGenerator> = LazyLock::new(|| CommandGenerator::new(|_| true));

/// A higher limit is slower and finds no more bugs.
const COMMANDS_MAX: usize = 64;

thread_local! {
    /// The node and its replica.
    static NODES: RefCell<[Node; 2]> = RefCell::new([Node::new(1, 0), Node::new(1, 0)]);
}

fuzz_target!(|bytes: &[u8]| NODES.with_borrow_mut(|nodes| run(nodes, bytes)));

fn run([node, replica]: &mut [Node; 2], bytes: &[u8]) {
    node.reset(1, 1_700_000_000_000);
    node.settings.string_bytes_max = 4096;
    let mut left = bytes.iter();
    for _ in 0..COMMANDS_MAX {
        if left.as_slice().is_empty() {
            break;
        }
        // Each choice consumes one byte, or two if one cannot cover all options.
        let command = WORDS.command(&mut |end| {
            let mut choice = u64::from(*left.next().unwrap_or(&0));
            if end > 256 {
                choice = choice << 8 | u64::from(*left.next().unwrap_or(&0));
            }
            choice % end
        });
        node.run_args(command.as_args());
        node.now.0 += i64::from(*left.next().unwrap_or(&0)) * 8;
    }
    node.replicate_to(replica);
    assert_eq!(replica.digest(node.now), node.digest(node.now), "{:#?}", node.stream_text());
}
