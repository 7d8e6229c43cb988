//! Masters and replicas of any make (Redis, Valkey, Slotward), watched over RESP and failed over as
//! Redis's sentinels do it, and together with them: the messages, votes and epochs are theirs.
//!
//! [`Monitor`] is one sentinel's part: it is told what happens ([`Event`]) and the time, and says what is
//! to be done ([`Effect`]). Connections, files, scripts and clients are the caller's.
//!
//! A failover, as messages:
//! 1. A master answers no `PING` for `down-after`: it is *subjectively* down. The others are asked with
//!    `SENTINEL IS-MASTER-DOWN-BY-ADDR`; when as many as the quorum agree, it is *objectively* down.
//! 2. Whoever sees that takes a new epoch and asks again, now for votes. One vote per epoch and master,
//!    on disk before it is given. A majority, and at least the quorum, makes the leader.
//! 3. The leader chooses the replica with the lowest priority number, then the most data, sends it
//!    `SLAVEOF NO ONE`, and, once it says that it is a master, has the others follow it.
//! 4. Every sentinel publishes who the master is, and in which epoch it became that, on the channel
//!    `__sentinel__:hello` of every server. The highest epoch wins.
//!
//! What differs from Redis's sentinels, and can: others are asked every 0.1 s and not every second while a
//! master does not answer; the steps of a failover follow each other at once; who has led a failover that found no
//! fit replica tries again after a second, not after twice the failover timeout; an old master that comes
//! back becomes a replica as soon as nobody can have promoted it again.
//!
//! A log of sentinels that manages Slotward nodes takes groups over that have no others ([`Survey`]); from then on this
//! one only looks on ([`Monitor::hold`]).
//!
//! **Invariants:** one vote per master and epoch, restarts included; a master's configuration is replaced by one of a
//! higher epoch or not at all.

mod address;
mod down;
mod failover;
mod fields;
mod group;
mod hello;
mod info;
mod memory;
mod monitor;
mod peers;
mod pulse;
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
pub use memory::{GroupMemory, Memory};
pub use monitor::{
    Effect, Ends, Event, LinkId, Monitor, Myself, Periods, Question, Quorum, Simulated, To,
};
pub use survey::{Makeup, Survey};
pub use votes::Verdict;
