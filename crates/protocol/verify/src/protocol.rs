//! The messages between the tool and the nodes, and the mark in the replication stream.

use std::collections::BTreeSet;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slotward_topology::SlotRanges;
use slotward_types::NodeId;

use crate::Summary;

/// Covers the encodings and the digests. Nodes of different versions must not be compared.
const VERSION: u8 = 1;
const MARK_PREFIX: &str = "verify:";

/// Asks each node that reaches it for a summary of its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Identifies the summaries.
    pub id: u64,
    /// The slots to cover.
    pub slots: SlotRanges,
    /// Keys and members that expire before this Unix time are ignored. A node may have dropped them
    /// by its own clock when it loaded its data.
    pub cutoff_ms: i64,
    /// The buckets whose keys are listed.
    pub listed: BTreeSet<u16>,
}

impl Mark {
    /// The argument of the `PING` that carries the mark. Other servers ignore it.
    pub fn to_text(&self) -> String {
        format!("{MARK_PREFIX}{}", BASE64_STANDARD.encode(encode(self)))
    }

    /// The inverse of [`Mark::to_text`].
    pub fn from_text(text: &[u8]) -> Option<Mark> {
        decode(&BASE64_STANDARD.decode(text.strip_prefix(MARK_PREFIX.as_bytes())?).ok()?)
    }

    /// Parses a control command of the replication stream, if it is a mark.
    pub fn from_unit(unit: &[u8]) -> Option<Mark> {
        Mark::from_text(unit.trim_ascii_end().rsplit(|byte| *byte == b'\n').next()?)
    }
}

/// A node of a region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// `None` without sentinels.
    pub id: Option<NodeId>,
    /// The client address.
    pub address: String,
    /// The slots of its shard. A non-clustered group has all.
    pub slots: SlotRanges,
    /// Whether it is the master of that shard.
    pub is_master: bool,
}

/// A request to a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Lists the nodes of the region, including failed ones. The list is empty without sentinels.
    Members {
        /// Whether to give the TLS ports.
        uses_tls: bool,
    },
    /// Makes a master send a mark. It sets the cutoff, and omits the slots that it does not own.
    Start {
        /// The mark to send.
        mark: Mark,
        /// Whether the follower region gets it too.
        crosses_regions: bool,
    },
    /// Asks for the summary at the mark with this ID. The node returns it only once.
    Fetch(u64),
}

/// A node's response.
#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    /// The response to [`Request::Members`].
    Members(Vec<Member>),
    /// The node has not reached the mark.
    NotStarted,
    /// The node is reading its snapshot.
    Running,
    /// The node has read it.
    Done(Summary),
}

/// Encodes a message.
pub fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(&(VERSION, message)).expect("messages are serializable")
}

/// Decodes a message. `None` if it is malformed, or of another version.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes.strip_prefix(&[VERSION])?).ok()
}
