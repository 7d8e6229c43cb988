//! Monitoring and failover of Redis, Valkey and Slotward servers over RESP. Interoperates with
//! Redis Sentinel, using its messages, votes and epochs.
//!
//! [`Monitor`] is one sentinel's state machine: it takes the time and an [`Event`], and produces
//! [`Effect`]s. The caller handles connections, files, scripts and clients.
//!
//! The failover protocol:
//! 1. A master that does not reply to `PING` for `down-after` is *subjectively* down. The other
//!    sentinels are queried with `SENTINEL IS-MASTER-DOWN-BY-ADDR`; when a quorum agrees, it is
//!    *objectively* down.
//! 2. A sentinel that sees this increments the epoch and requests votes. Each sentinel votes once
//!    per epoch and master, and persists the vote before replying. The leader needs a majority and
//!    at least the quorum.
//! 3. The leader selects the replica with the lowest priority number, then the highest offset, and
//!    sends it `SLAVEOF NO ONE`. Once it reports the master role, the leader reconfigures the other
//!    replicas.
//! 4. Every sentinel publishes the master's address and config epoch on the channel
//!    `__sentinel__:hello` of every server. The highest epoch wins.
//!
//! Compatible differences from Redis Sentinel: while a master is down, peers are queried every 0.1
//! s instead of every second; failover steps run without delay; a leader that found no eligible
//! replica retries after a second instead of twice the failover timeout; a returning old master is
//! demoted as soon as it is certain that no other sentinel promoted it again.
//!
//! The sentinels' Raft group takes over groups that consist only of Slotward nodes ([`Survey`]).
//! The monitor then only observes ([`Monitor::set_suspended`]).
//!
//! The votes and epochs stay outside the Raft log, so Redis Sentinels can be replaced one at a
//! time. Servers without leases could not uphold the log's guarantees anyway.
//!
//! **Invariants:** one vote per master and epoch, even across restarts; a master's configuration is
//! only replaced by one with a higher epoch.

mod address;
mod coordinated;
mod down;
mod failover;
mod fields;
mod group;
mod hello;
mod info;
mod link;
mod monitor;
mod notice;
mod peers;
mod persistent_state;
mod server;
mod survey;
#[cfg(test)]
mod tests;
mod votes;

pub use address::Address;
pub use fields::Fields;
pub use group::{FailoverRefused, Settings};
pub use hello::CHANNEL;
pub use info::{Report, Role};
pub use monitor::{
    Destination, Effect, Event, LinkAddresses, LinkId, Monitor, Myself, Periods, Quorum,
    RequestKind, SimulatedCrashes,
};
pub use notice::{Notice, Subject};
pub use persistent_state::{PersistedGroup, PersistentState};
pub use survey::{Composition, Survey};
pub use votes::MasterDownReply;
