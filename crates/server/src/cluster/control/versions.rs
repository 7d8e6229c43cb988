//! Which version of what all nodes have alike is in force, here and on the others.
//!
//! A client that has made an index or loaded a function may use it on any node next. So its reply waits until the other
//! nodes have the change, too. One that does not answer in time gets it from the sentinels later.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use slotward_commands::CmdError;
use slotward_resp::{Args, OwnedArgs};
use slotward_topology::{CommonKind, Liveness, SlotRanges};

use super::health;
use crate::cluster::questions::{Answer, Question, ask_nodes};
use crate::execution::call::NodeCall;
use crate::node::Node;

/// How long a reply waits for the other nodes at most.
const PATIENCE: Duration = Duration::from_secs(1);
/// So often a node that was asked looks whether it has the version.
const LOOK: Duration = Duration::from_millis(1);
/// What commands on data use, with its name in the question.
const AWAITED: [(CommonKind, &str); 2] =
    [(CommonKind::Functions, "functions"), (CommonKind::Indexes, "indexes")];

/// The version that this node works with.
pub(super) fn in_force(node: &Node, kind: CommonKind) -> u64 {
    match kind {
        CommonKind::Functions => node.scripts.cluster_version(),
        CommonKind::Users => node.acl.version(),
        CommonKind::Settings => node.settings_version.load(Ordering::Acquire),
        CommonKind::AuthKeys => node.security.keys_version.load(Ordering::Acquire),
        CommonKind::Indexes => node.search.cluster_version(),
    }
}

/// Is answered when the node has this version, or a later one. It is about no slots.
pub(crate) struct HasVersion {
    pub(super) kind: CommonKind,
    pub(super) version: u64,
}

impl HasVersion {
    /// Returns when all nodes that the sentinels hear have answered, or have had their time.
    pub(super) async fn everywhere(&self, node: &Node) {
        let Some((_, name)) = AWAITED.iter().find(|(kind, _)| *kind == self.kind) else { return };
        let version = self.version.to_string();
        let words: OwnedArgs = [name.as_bytes(), version.as_bytes()].into_iter().collect();
        let health = health(node);
        let is_heard = |id| health.of(id).liveness == Liveness::Online;
        let deadline = Instant::now() + PATIENCE;
        for answer in ask_nodes(node, is_heard, (Self::KIND, words.as_args()), deadline) {
            // The change stands, whatever comes of this.
            let _unanswered = answer.await;
        }
    }
}

impl Question for HasVersion {
    const KIND: &'static str = "version";
    type Part = ();

    fn parse(words: Args<'_>) -> Result<Self, CmdError> {
        let words: Vec<&[u8]> = words.iter().collect();
        let [name, version] = words[..] else { return Err(CmdError::Syntax) };
        let kind = AWAITED.iter().find(|(_, known)| known.as_bytes() == name);
        let version = std::str::from_utf8(version).ok().and_then(|text| text.parse().ok());
        let ((kind, _), version) = kind.zip(version).ok_or(CmdError::Syntax)?;
        Ok(HasVersion { kind: *kind, version })
    }

    async fn look(&self, call: &mut NodeCall<'_>, _: &SlotRanges) -> Result<Answer<()>, CmdError> {
        let deadline = Instant::now() + PATIENCE;
        while in_force(call.node, self.kind) < self.version {
            if call.held.is_some() || Instant::now() > deadline {
                return Err(CmdError::text("TRYAGAIN This node does not have that version yet"));
            }
            tokio::time::sleep(LOOK).await;
        }
        Ok(Answer { slots: SlotRanges::new(), parts: Vec::new() })
    }

    fn encode(_: &[()]) -> Vec<u8> {
        Vec::new()
    }

    fn decode(bytes: &[u8]) -> Option<Vec<()>> {
        bytes.is_empty().then(Vec::new)
    }
}
