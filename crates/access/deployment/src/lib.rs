//! The tools' client of a cluster, a group or a single server.
//!
//! A [`Deployment`] keeps the connections and the [`Topology`], sends requests to the owners of their
//! slots, follows redirects and retries. A tool supplies a [`Connector`], which logs in and moves the
//! bytes, and a [`Policy`], which says what may be retried. A blocking tool runs the same code with
//! [`block_on`].
//!
//! **Invariant:** a request runs at most once. It is sent again only after a reply that proves that
//! it did not run. A broken connection proves nothing, so it ends the call.

mod connections;
mod connector;
pub mod discovery;
mod endpoints;
pub mod probe;
mod redirect;
mod request;
mod routing;
#[cfg(test)]
mod tests;
mod topology;

use std::collections::{BTreeSet, HashMap};

use slotward_types::Slot;

use connections::Connection;
pub use connector::{Connector, Policy, block_on};
pub use endpoints::{has_host_names, use_preferred_endpoints};
pub use redirect::{Redirect, with_host};
pub use request::Request;
pub use topology::{Shard, SlotOwners, Topology, TopologyError, is_tool_link};

/// Why a call ended without replies. `E` is the [`Connector`]'s error.
#[derive(Debug, PartialEq, Eq)]
pub enum Error<E> {
    /// The connector failed. Any of the requests may have run.
    Connector(E),
    /// The topology names no master for a slot.
    NoMaster(Slot),
    /// A node refused `SELECT`.
    Select {
        /// The database.
        db: u32,
        /// The node's answer.
        refusal: Refusal,
    },
    /// A reply for which [`Policy::ends_call`] holds. The connections are intact.
    Refused(Refusal),
}

impl<E> From<E> for Error<E> {
    fn from(error: E) -> Error<E> {
        Error::Connector(error)
    }
}

/// An error reply.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The node that sent it.
    pub address: String,
    /// The reply.
    pub text: String,
}

/// The connections to a deployment, and who owns which slot.
pub struct Deployment<C: Connector> {
    /// Opens the connections.
    pub connector: C,
    /// How requests are sent and retried.
    pub policy: Policy,
    topology: Topology,
    owners: SlotOwners,
    /// The owners that `MOVED` has named since the topology was set.
    moved: HashMap<Slot, String>,
    /// Only those without unread replies: a connection leaves the map while it is in use.
    connections: HashMap<String, Connection<C::Link>>,
    broken: BTreeSet<String>,
}

impl<C: Connector> Deployment<C> {
    /// A deployment whose topology is still unknown. Connections are opened on first use.
    pub fn new(connector: C, policy: Policy) -> Deployment<C> {
        Deployment {
            connector,
            policy,
            topology: Topology::default(),
            owners: SlotOwners::default(),
            moved: HashMap::new(),
            connections: HashMap::new(),
            broken: BTreeSet::new(),
        }
    }

    /// The topology that was set last. Redirects do not change it.
    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// The slots' owners in [`Deployment::topology`].
    pub fn owners(&self) -> &SlotOwners {
        &self.owners
    }

    /// Replaces the topology, and forgets what redirects have said.
    pub fn set_topology(&mut self, topology: Topology) {
        if topology != self.topology {
            self.owners = SlotOwners::new(&topology);
            self.topology = topology;
        }
        self.moved.clear();
    }

    /// The node that a request for this slot is sent to first.
    pub fn master_of(&self, slot: Slot) -> Option<&str> {
        match self.moved.get(&slot) {
            Some(address) => Some(address),
            None => Some(&self.topology.shards[self.owners.shard_of(slot)?].master),
        }
    }
}
