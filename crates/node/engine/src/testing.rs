//! A node for unit tests: the engine alone, without threads, ports or subsystems.

use std::sync::Arc;

use slotward_config::Config;

use crate::node::{Node, NodeParams};

/// A node with these settings.
pub(crate) fn node(settings: &[(&str, &str)]) -> Arc<Node> {
    let mut config = Config::new();
    for (name, value) in settings {
        config.force_set(name, value).unwrap();
    }
    Node::new(NodeParams::new(config, &[], Vec::new()).unwrap()).unwrap()
}
