//! Search fan-out in a cluster: each master computes a partial result, and the coordinator merges
//! them.

use std::marker::PhantomData;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use slotward_commands::CmdError;
use slotward_resp::{Args, OwnedArgs};
use slotward_topology::SlotRanges;

use super::super::SearchIndex;
use super::aggregate::Share;
use super::documents::Deleted;
use super::figures::Figures;
use super::hybrid::Both;
use super::look::Tags;
use super::search::Found;
use super::spelling::Checked;
use crate::cluster::questions::{self, Answer, Question, ask_all, served_of};
use crate::execution::call::{CommandResult, NodeCall};

/// One master's partial result of an index command.
pub(super) trait Part: Serialize + DeserializeOwned {
    /// The request type in `SLOTWARD ASK`.
    const KIND: &'static str;

    /// Computes the partial result on this node.
    async fn find(call: &mut NodeCall<'_>, asked: Asked<'_>) -> Result<Self, CmdError>;
}

/// The request to one master.
pub(super) struct Asked<'a> {
    pub(super) index: &'a Arc<SearchIndex>,
    /// The command's arguments after the index name.
    pub(super) words: Args<'a>,
    /// The slots to search. `None` outside cluster mode, where no filtering is needed.
    pub(super) slots: Option<&'a SlotRanges>,
    pub(super) is_profiled: bool,
}

/// Returns the partial results of all masters, or of this node alone outside cluster mode.
pub(super) async fn ask<P: Part>(
    call: &mut NodeCall<'_>,
    index: &SearchIndex,
    words: Args<'_>,
    is_profiled: bool,
) -> Result<Vec<P>, CmdError> {
    let version = call.node.search.cluster_version().to_string();
    let mut how = if is_profiled { PROFILED } else { b"plain" }.to_vec();
    // Version 0.2 profiles only if the argument has no scope suffix.
    if !(is_profiled && call.conn.is_unlimited()) {
        how.extend(scope(index));
    }
    let head: [&[u8]; HEAD] = [version.as_bytes(), &index.name, &how];
    let question = OfIndex(head.into_iter().chain(words.iter()).collect(), PhantomData);
    ask_all(call, &question, question.0.as_args()).await
}

/// The prefixes for which the user's permissions were checked. The index may be replaced while a
/// request waits.
fn scope(index: &SearchIndex) -> Vec<u8> {
    postcard::to_extend(&index.definition().prefixes, vec![SCOPE]).expect("plain data")
}

/// Handles `SLOTWARD ASK` if it is an index request.
pub(crate) async fn answer(call: &mut NodeCall<'_>) -> Option<CommandResult> {
    macro_rules! one_of {
        ($($part:ty),*) => {$(
            if call.arg(2) == <$part>::KIND.as_bytes() {
                return Some(questions::answer::<OfIndex<$part>>(call).await);
            }
        )*};
    }
    one_of!(Found, Share, Both, Tags, Checked, Figures, Deleted);
    None
}

/// An encoded request: definitions version, index name, profiling mode with [`scope`], then the
/// command's arguments.
struct OfIndex<P>(OwnedArgs, PhantomData<P>);

const HEAD: usize = 3;
const SCOPE: u8 = b':';
const PROFILED: &[u8] = b"profiled";

impl<P: Part> Question for OfIndex<P> {
    const KIND: &'static str = P::KIND;
    type Part = P;

    fn parse(words: Args<'_>) -> Result<Self, CmdError> {
        if words.len() < HEAD { Err(CmdError::Syntax) } else { Ok(Self(words.into(), PhantomData)) }
    }

    async fn look(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<Answer<P>, CmdError> {
        let nothing = || Answer { slots: SlotRanges::new(), parts: Vec::new() };
        let (words, node) = (self.0.as_args(), call.node.clone());
        let version = slotward_commands::parse_integer(&words[0]).ok_or(CmdError::Syntax)?;
        // If this node's definitions are older than the coordinator's, the coordinator retries.
        let is_current = node.search.cluster_version() >= version as u64;
        let Some(index) = node.search.find(&words[1]).filter(|_| is_current) else {
            return Ok(nothing());
        };
        if words[2]
            .iter()
            .position(|byte| *byte == SCOPE)
            .is_some_and(|at| words[2][at..] != scope(&index))
        {
            return Err(super::no_index(&words[1]));
        }
        let served = served_of(&node, slots);
        let asked = Asked {
            index: &index,
            words: words.from(HEAD),
            slots: node.is_cluster().then_some(&served),
            is_profiled: words[2].starts_with(PROFILED),
        };
        let part = P::find(call, asked).await?;
        // Counts are not per slot, so every slot must have been served throughout.
        if served_of(&node, &served) != served {
            return Ok(nothing());
        }
        Ok(Answer { slots: served, parts: vec![part] })
    }

    fn encode(parts: &[P]) -> Vec<u8> {
        postcard::to_allocvec(parts).expect("plain data")
    }

    fn decode(bytes: &[u8]) -> Option<Vec<P>> {
        postcard::from_bytes(bytes).ok()
    }
}

#[cfg(test)]
mod tests {
    use slotward_search::{Candidate, Value};

    use super::super::search::Hit;
    use super::super::warnings::Warnings;
    use super::*;

    fn assert_travels<P: Part + PartialEq + std::fmt::Debug>(part: P) {
        let bytes = OfIndex::encode(std::slice::from_ref(&part));
        assert_eq!(OfIndex::<P>::decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(OfIndex::decode(&bytes), Some(vec![part]));
    }

    #[test]
    fn shares_travel_between_nodes() {
        let hit = Hit {
            key: b"k"[..].into(),
            score: 0.5,
            sort: Some(Value::text("s")),
            payload: None,
            distance: Some(0.25),
            explanation: Some(b"a\n b".to_vec()),
            fields: vec![(b"a"[..].into(), b"b".to_vec())],
        };
        let warnings = Warnings { is_truncated: true, ..Warnings::default() };
        assert_travels(Found { total: 7, hits: vec![hit], warnings, profiles: Vec::new() });
        let fields = vec![(b"a".to_vec(), b"b".to_vec())];
        assert_travels(Share {
            total: 2,
            rows: vec![0, 200, 7],
            fields: vec![fields.clone()],
            warnings,
            profile: None,
            error: Some("why".to_owned()),
        });
        let values = vec![Value::Null, Value::Number(1.5), Value::text("t")];
        let candidate = Candidate { key: b"k"[..].into(), score: 2.0, values, fields };
        assert_travels(Both { found: [vec![candidate], Vec::new()], warnings: [warnings; 2] });
    }
}
