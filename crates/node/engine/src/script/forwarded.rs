//! Lets `EVALSHA` through a proxy port work on a node that has not seen the script.

use std::sync::Arc;

use slotward_resp::Args;
use slotward_script::{Script, Sha};
use slotward_types::UnixMillis;

use super::registry::key_positions;
use super::{ScriptInvocation, ScriptSource};
use crate::node::Node;

/// At the entry: caches the text of an `EVAL`, and returns the cached script of an `EVALSHA`.
pub(crate) fn prepare_forwarding(
    node: &Node,
    invocation: ScriptInvocation,
    argv: Args<'_>,
    now: UnixMillis,
) -> Option<Arc<Script>> {
    match invocation.source {
        ScriptSource::Digest => node
            .scripts
            .get(&Sha::parse(&argv[1])?)
            .inspect(|script| script.record_use(now.0 as u64 / 1000)),
        ScriptSource::Text => {
            cache_text(node, &argv[1], now);
            None
        }
        ScriptSource::Function => None,
    }
}

/// Whether the command would fail with `NOSCRIPT`.
pub(crate) fn is_missing(node: &Node, invocation: ScriptInvocation, argv: Args<'_>) -> bool {
    invocation.source == ScriptSource::Digest
        && argv.get(1).and_then(Sha::parse).is_some_and(|sha| node.scripts.get(&sha).is_none())
}

/// Caches a script without compiling it. Its first run reports any error.
pub(crate) fn cache_text(node: &Node, text: &[u8], now: UnixMillis) {
    if node.scripts.get(&Sha::of(text)).is_none()
        && let Ok(script) = Script::new(text, &|name| key_positions(node.commands.registry(), name))
    {
        script.record_use(now.0 as u64 / 1000);
        node.scripts.insert(&Arc::new(script), false);
    }
}
