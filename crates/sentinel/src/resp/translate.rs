//! Address translation for clients that do not use the announced addresses, such as TLS clients or
//! clients of published container ports.

use std::borrow::Cow;

use slotward_topology::Viewpoint;
use slotward_types::host_port;

use crate::control::SentinelView;

/// Translates the view's addresses for this client.
pub(super) fn view(mut view: SentinelView, client: &Viewpoint) -> SentinelView {
    view.topology = view.topology.for_client(client);
    let Some(host) = &client.host else { return view };
    for member in view.group.members.values_mut() {
        for address in [&mut member.resp, &mut member.grpc] {
            if let Some((_, port)) = host_port::split(address) {
                *address = format!("{host}:{port}");
            }
        }
    }
    view
}

/// Replaces the host of every node or sentinel address in an event with `host`. Events are
/// unstructured, so a host is recognized by the port that follows it.
pub(super) fn event(view: &SentinelView, host: &str, message: &str) -> String {
    let sentinels = view.group.members.values().map(|member| member.resp.clone());
    let nodes = view.topology.nodes.values().map(|node| format!("{}:{}", node.host, node.port));
    let known: Vec<String> = nodes.chain(sentinels).collect();
    let is_known = |at: &str, port: &str| {
        known.iter().any(|known| host_port::split(known) == Some((at, port)))
    };
    let words: Vec<&str> = message.split(' ').collect();
    let mut translated: Vec<Cow<'_, str>> = Vec::with_capacity(words.len());
    for (index, &word) in words.iter().enumerate() {
        let next = words.get(index + 1).copied().unwrap_or_default();
        translated.push(match host_port::split(word) {
            _ if is_known(word, next) => host.into(),
            Some((at, port)) if is_known(at, port) => format!("{host}:{port}").into(),
            _ => word.into(),
        });
    }
    translated.join(" ")
}
