//! Connections that stay open while a backup runs. They outlive a change of the user's password.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;

use crate::access::{Access, Topology};
use crate::client::{Client, ClientError};

const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Pool<'a> {
    access: &'a Access,
    clients: BTreeMap<String, Client>,
}

impl<'a> Pool<'a> {
    pub(super) fn new(access: &'a Access) -> Pool<'a> {
        Pool { access, clients: BTreeMap::new() }
    }

    /// Runs requests on the connection to a node.
    pub(super) fn with<T>(
        &mut self,
        address: &str,
        run: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut client = self
            .clients
            .remove(address)
            .map_or_else(|| self.access.connect_for(address, TIMEOUT), Ok)?;
        let outcome = run(&mut client);
        if matches!(&outcome, Ok(_) | Err(ClientError::Refused(..))) {
            self.clients.insert(address.to_owned(), client);
        }
        outcome
    }

    /// The topology, with masters that have no slots. After an error another node is asked.
    pub(super) fn topology(&mut self) -> anyhow::Result<Topology> {
        let (mut client, address) = match self.clients.pop_first() {
            Some((address, client)) => (client, address),
            None => self.access.any()?,
        };
        let topology = self.access.topology_at(&mut client, address.clone())?;
        ensure!(
            topology.shards.first().is_some_and(|shard| !shard.slots.is_empty()),
            "{address} knows no master with slots"
        );
        self.clients.insert(address, client);
        self.clients.retain(|address, _| nodes(&topology).any(|node| node == address));
        Ok(topology)
    }

    /// Has the nodes show the time of the last backup. Returns a refusal for lack of rights, if there was one.
    pub(super) fn announce(&mut self, topology: &Topology, second: i64) -> Option<String> {
        let mut refusal = None;
        for node in nodes(topology) {
            // Drops a connection that the node has closed as idle.
            if self.clients.contains_key(node) {
                let _closed = self.with(node, |client| client.call(&["PING"]));
            }
            let reply =
                self.with(node, |client| client.call(&["SLOTWARD", "BACKUP", &second.to_string()]));
            if let Err(ClientError::Refused(_, text)) = reply
                && text.starts_with("NOPERM")
            {
                refusal = Some(text);
            }
        }
        refusal
    }
}

fn nodes(topology: &Topology) -> impl Iterator<Item = &String> {
    topology.shards.iter().flat_map(|shard| shard.replicas.iter().chain([&shard.master]))
}
