//! `INFO userstats`: the connections, commands and CPU time of each user.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::Ordering;

use slotward_engine::Node;
use slotward_resp::info::escape_name;
use slotward_runtime::clock;

/// Writes a line for each user that has been active. Those with the most connections come first.
pub(crate) fn write(node: &Node, out: &mut String) {
    let mut connections = BTreeMap::<Box<[u8]>, u64>::new();
    for client in node.clients.all() {
        client.settle_usage();
        if let Some(account) = &*client.account.load() {
            *connections.entry(account.name.clone()).or_default() += 1;
        }
    }
    let connections_of = |name: &[u8]| connections.get(name).copied().unwrap_or(0);
    let mut accounts = node.acl.accounts();
    accounts.sort_by_key(|account| std::cmp::Reverse(connections_of(&account.name)));
    for account in accounts {
        let connections = connections_of(&account.name);
        let commands = account.usage.commands.load(Ordering::Relaxed);
        let micros = clock::ticks_to_micros(account.usage.ticks.load(Ordering::Relaxed));
        if connections > 0 || commands > 0 {
            let name = escape_name(&account.name);
            let _infallible = write!(
                out,
                "userstat_{name}:connections={connections},commands={commands},usec={micros}\r\n"
            );
        }
    }
}
