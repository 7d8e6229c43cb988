//! Connections that stay open while a backup runs. They outlive a change of the user's password.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use slotward_admin_client::access::{Access, Topology};
use slotward_admin_client::client::{Client, ClientError};
use slotward_resp::ErrorCode;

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
            .map_or_else(|| self.access.connect_with_timeout(address, TIMEOUT), Ok)?;
        let outcome = run(&mut client);
        if matches!(&outcome, Ok(_) | Err(ClientError::ErrorReply(..))) {
            self.clients.insert(address.to_owned(), client);
        }
        outcome
    }

    /// The topology, with masters that have no slots, from the first node that knows a master for every slot.
    pub(super) fn topology(&mut self) -> anyhow::Result<Topology> {
        let mut candidates = self.access.candidates();
        let mut failures = Vec::new();
        ensure!(
            !candidates.is_empty(),
            "no cluster specified: pass one of its nodes with --cluster HOST:PORT"
        );
        candidates.sort_by_key(|address| !self.clients.contains_key(address));
        for address in candidates {
            match self.topology_at(address) {
                Ok(topology) => return Ok(topology),
                Err(error) => failures.push(error.to_string()),
            }
        }
        failures.dedup();
        anyhow::bail!("cannot read the topology: {}", failures.join("; "))
    }

    fn topology_at(&mut self, address: String) -> anyhow::Result<Topology> {
        let mut client = self
            .clients
            .remove(&address)
            .map_or_else(|| self.access.connect_with_timeout(&address, TIMEOUT), Ok)?;
        let topology = self.access.topology_at(&mut client, address.clone())?;
        topology.check_full_coverage()?;
        let shards = topology.shards.iter().filter(|shard| !shard.slots.is_empty());
        let members =
            shards.flat_map(|shard| std::iter::once(&shard.master).chain(&shard.replicas));
        self.access.set_members(members.cloned().collect());
        self.clients.insert(address, client);
        self.clients.retain(|address, _| nodes(&topology).any(|node| node == address));
        Ok(topology)
    }

    /// Reports the time of the last backup to the nodes. Returns the `NOPERM` error, if any.
    pub(super) fn report_backup_time(
        &mut self,
        topology: &Topology,
        second: i64,
    ) -> Option<String> {
        let mut refusal = None;
        for node in nodes(topology) {
            // Drops a connection that the node has closed as idle.
            if self.clients.contains_key(node) {
                let _closed = self.with(node, |client| client.call(&["PING"]));
            }
            let reply =
                self.with(node, |client| client.call(&["SLOTWARD", "BACKUP", &second.to_string()]));
            if let Err(ClientError::ErrorReply(_, text)) = reply
                && ErrorCode::of(&text) == ErrorCode::NoPerm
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
