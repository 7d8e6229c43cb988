//! A node for unit tests: it has the data commands, but no workers, ports or features.

use std::sync::Arc;

use slotward_config::Config;
use slotward_topology::{SlotMap, Topology};

use crate::execution::command_table::CommandTable;
use crate::node::{Host, Node, NodeParams, Rebind};

/// The default configuration with these settings.
pub(crate) fn config(settings: &[(&str, &str)]) -> Config {
    let mut config = Config::new();
    for (name, value) in settings {
        config.force_set(name, value).unwrap();
    }
    config
}

/// A node with these settings.
pub(crate) fn node(settings: &[(&str, &str)]) -> Arc<Node> {
    let config = config(settings);
    let params = NodeParams {
        commands: CommandTable::new(&[], &[], config.settings()).unwrap(),
        features: Vec::new(),
        rebind: Rebind {
            client_port: |_, _| Ok(()),
            proxy_ports: |_, _| Ok(()),
            tls: |_, _, _, _| Ok(()),
        },
        config,
        config_file: String::new(),
        workers: 1,
        seed: [1, 2, 3, 4],
        slot_map: SlotMap::new(Arc::new(Topology::default()), None),
        sentinel_group: None,
        host: Host::default(),
    };
    Node::new(params).unwrap()
}
