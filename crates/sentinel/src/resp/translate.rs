//! Address translation for clients that do not use the announced addresses, such as TLS clients or
//! clients of published container ports.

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
