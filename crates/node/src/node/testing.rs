//! A node for unit tests: it has the data commands, but no workers, ports or features.

use std::sync::Arc;

use slotward_config::Config;
use slotward_topology::{SlotMap, Topology};

use crate::cluster::control::Control;
use crate::execution::command_table::CommandTable;
use crate::node::{Node, NodeParams, Rebind};
use crate::settings::shared::apply_from_cluster;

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
        is_managed: false,
        control: Box::new(Control::new(None, None, apply_from_cluster)),
        sentinel_files: |_| Ok(Vec::new()),
        set_log_level: |_| {},
    };
    Node::new(params).unwrap()
}
