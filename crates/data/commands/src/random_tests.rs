//! Fuzz tests: no command may panic, touch an undeclared key, or make a replica diverge from its
//! master.

use crate::command::Group;
use crate::random::Random;
use crate::testing::{CommandGenerator, Node};

/// Runs random commands on a node and its replica. Returns the number that changed data.
fn run_with_replica(generator: &CommandGenerator, seed: u64) -> usize {
    let mut random = Random::new(seed);
    let mut node = Node::new(seed, 1_700_000_000_000);
    node.settings.string_bytes_max = 4096;
    for _ in 0..300 {
        let command = generator.command(&mut |end| random.below(end));
        node.run_args(command.as_args());
        node.now.0 += random.below(2000) as i64;
    }
    let replica = node.replica();
    assert_eq!(
        replica.digest(node.now),
        node.digest(node.now),
        "seed {seed}: the replica diverged; replication stream:\n{}",
        node.stream_text().join("\n")
    );
    node.stream.len()
}

#[test]
fn replicas_follow_random_commands() {
    let generator = CommandGenerator::new(|_| true);
    let propagated: usize = (0..80).map(|seed| run_with_replica(&generator, seed)).sum();
    assert!(propagated > 1200, "too few effective writes: {propagated}");
}

/// No reference server is available for array commands.
#[test]
fn replicas_follow_random_commands_on_arrays() {
    let generator =
        CommandGenerator::new(|command| command.group == Group::Array || command.name == "copy");
    let propagated: usize = (0..30).map(|seed| run_with_replica(&generator, seed)).sum();
    assert!(propagated > 30 * 40, "too few effective writes: {propagated}");
}
