//! Search in a cluster: each master finds its share, and the node that was asked puts the shares together.

use std::sync::Arc;

use slotward_cluster::SlotRanges;
use slotward_commands::CmdError;
use slotward_resp::{Args, OwnedArgs};
use slotward_search::{Candidate, Value};

use super::super::SearchIndex;
use super::super::execution::catch_up;
use super::aggregate::{self, Share};
use super::documents::delete_documents;
use super::figures::Figures;
use super::hybrid::{self, Both};
use super::lines::Fields;
use super::profile::Profile;
use super::search::{self, Found, Hit};
use super::spelling::{self, Checked};
use super::warnings::Warnings;
use crate::cluster::questions::{Answer, Question, served_of};
use crate::execution::call::NodeCall;
use crate::node::Node;

/// An `FT.SEARCH`: the version of the definitions, the index's name, whether it is profiled, the query and its options.
pub(crate) struct Search(pub(super) OwnedArgs);

/// The same for an `FT.AGGREGATE`.
pub(crate) struct Aggregate(pub(super) OwnedArgs);

/// An `FT.HYBRID`: the version of the definitions, the index's name, and the command's other words.
pub(crate) struct Hybrid(pub(super) OwnedArgs);

/// The same for the tags of a field.
pub(crate) struct Tags(pub(super) OwnedArgs);

/// The same for an `FT.SPELLCHECK`.
pub(crate) struct Spelling(pub(super) OwnedArgs);

/// The same for an `FT.INFO`.
pub(crate) struct Info(pub(super) OwnedArgs);

/// The documents of an index are to be deleted.
pub(crate) struct DropDocuments(pub(super) Box<[u8]>);

/// A question that starts with what this node knows of the definitions.
pub(super) fn words(call: &NodeCall<'_>, index: &SearchIndex, words: Args<'_>) -> OwnedArgs {
    let version = call.node.search.cluster_version().to_string();
    [version.as_bytes(), &index.name].into_iter().chain(words.iter()).collect()
}

/// The same for a query that may be profiled.
pub(super) fn query(
    call: &NodeCall<'_>,
    index: &SearchIndex,
    query: Args<'_>,
    is_profiled: bool,
) -> OwnedArgs {
    let version = call.node.search.cluster_version().to_string();
    let how: &[u8] = if is_profiled { PROFILED } else { b"plain" };
    [version.as_bytes(), &index.name, how].into_iter().chain(query.iter()).collect()
}

const PROFILED: &[u8] = b"profiled";

/// The words of a question, of which there are so many at least.
fn at_least(count: usize, words: Args<'_>) -> Result<OwnedArgs, CmdError> {
    if words.len() < count { Err(CmdError::Syntax) } else { Ok(words.into()) }
}

/// The index that a question is about, if the definitions here are as new as those of the node that asks. If not, it
/// asks again.
fn index_of(call: &NodeCall<'_>, words: Args<'_>) -> Option<Arc<SearchIndex>> {
    let version = slotward_commands::parse_integer(words.get(0)?)?;
    call.node
        .search
        .find(words.get(1)?)
        .filter(|_| call.node.search.cluster_version() >= version as u64)
}

/// An answer about all these slots, or about none: documents are counted together, so the slots must have been served
/// all the time.
fn settle<P>(node: &Node, served: SlotRanges, part: P) -> Answer<P> {
    if served_of(node, &served) != served {
        return nothing();
    }
    Answer { slots: served, parts: vec![part] }
}

/// Elsewhere than in a cluster all keys are served, and need not be looked at.
fn only<'s>(node: &Node, served: &'s SlotRanges) -> Option<&'s SlotRanges> {
    node.is_cluster().then_some(served)
}

fn nothing<P>() -> Answer<P> {
    Answer { slots: SlotRanges::new(), parts: Vec::new() }
}

impl Question for Search {
    const KIND: &'static str = "search";
    type Part = Found;

    fn parse(words: Args<'_>) -> Result<Search, CmdError> {
        at_least(3, words).map(Search)
    }

    async fn look(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<Answer<Found>, CmdError> {
        let words = self.0.as_args();
        let Some(index) = index_of(call, words) else { return Ok(nothing()) };
        let node = call.node.clone();
        let served = served_of(&node, slots);
        let only = only(&node, &served);
        let found =
            search::find_share(call, &index, words.from(3), only, words[2] == *PROFILED).await?;
        Ok(settle(&node, served, found))
    }

    fn encode(parts: &[Found]) -> Vec<u8> {
        let hit = |hit: &Hit| {
            let fields: Vec<_> = hit.fields.iter().map(|(name, text)| (&**name, text)).collect();
            let sort = hit.sort.as_ref().map(sent);
            postcard::to_allocvec(&(
                &*hit.key,
                hit.score,
                sort,
                &hit.payload,
                hit.distance,
                &hit.explanation,
                fields,
            ))
            .expect("plain data")
        };
        let parts = parts.iter().map(|part| {
            let hits: Vec<Vec<u8>> = part.hits.iter().map(hit).collect();
            (part.total, part.warnings, &part.profiles, hits)
        });
        let parts: Vec<_> = parts.collect();
        postcard::to_allocvec(&parts).expect("plain data")
    }

    fn decode(bytes: &[u8]) -> Option<Vec<Found>> {
        type SentHit =
            (Vec<u8>, f64, Option<Sent>, Option<Vec<u8>>, Option<f64>, Option<Vec<u8>>, Fields);
        let hit = |bytes: Vec<u8>| {
            let (key, score, sort, payload, distance, explanation, fields): SentHit =
                postcard::from_bytes(&bytes).ok()?;
            let fields = fields.into_iter().map(|(name, text)| (name.into(), text)).collect();
            let sort = sort.map(received);
            Some(Hit { key: key.into(), score, sort, payload, distance, explanation, fields })
        };
        type SentFound = (u64, Warnings, Vec<Profile>, Vec<Vec<u8>>);
        let parts: Vec<SentFound> = postcard::from_bytes(bytes).ok()?;
        let part = |(total, warnings, profiles, hits): SentFound| {
            let hits = hits.into_iter().map(hit).collect::<Option<_>>()?;
            Some(Found { total, hits, warnings, profiles })
        };
        parts.into_iter().map(part).collect()
    }
}

impl Question for Aggregate {
    const KIND: &'static str = "steps";
    type Part = Share;

    fn parse(words: Args<'_>) -> Result<Aggregate, CmdError> {
        at_least(3, words).map(Aggregate)
    }

    async fn look(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<Answer<Share>, CmdError> {
        let words = self.0.as_args();
        let Some(index) = index_of(call, words) else { return Ok(nothing()) };
        let node = call.node.clone();
        let served = served_of(&node, slots);
        let only = only(&node, &served);
        let share =
            aggregate::find_share(call, &index, words.from(3), only, words[2] == *PROFILED).await;
        Ok(settle(&node, served, share))
    }

    fn encode(parts: &[Share]) -> Vec<u8> {
        postcard::to_allocvec(parts).expect("plain data")
    }

    fn decode(bytes: &[u8]) -> Option<Vec<Share>> {
        postcard::from_bytes(bytes).ok()
    }
}

/// Bytes that travel in one piece, not one by one.
pub(super) mod as_bytes {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], out: S) -> Result<S::Ok, S::Error> {
        out.serialize_bytes(bytes)
    }

    pub(crate) fn deserialize<'b, D: Deserializer<'b>>(input: D) -> Result<Vec<u8>, D::Error> {
        <&[u8]>::deserialize(input).map(<[u8]>::to_vec)
    }
}

impl Question for Hybrid {
    const KIND: &'static str = "hybrid";
    type Part = Both;

    fn parse(words: Args<'_>) -> Result<Hybrid, CmdError> {
        Ok(Hybrid(words.into()))
    }

    async fn look(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<Answer<Both>, CmdError> {
        let words = self.0.as_args();
        let Some(index) = index_of(call, words) else { return Ok(nothing()) };
        let node = call.node.clone();
        let served = served_of(&node, slots);
        let both = hybrid::find_share(call, &index, words.from(2), only(&node, &served)).await?;
        Ok(settle(&node, served, both))
    }

    fn encode(parts: &[Both]) -> Vec<u8> {
        let candidate = |one: &Candidate| -> SentCandidate {
            (one.key.to_vec(), one.score, one.values.iter().map(sent).collect(), one.fields.clone())
        };
        let part = |part: &Both| -> SentBoth {
            let found = part.found.each_ref().map(|found| found.iter().map(candidate).collect());
            (found, part.warnings)
        };
        postcard::to_allocvec(&parts.iter().map(part).collect::<Vec<_>>()).expect("plain data")
    }

    fn decode(bytes: &[u8]) -> Option<Vec<Both>> {
        let candidate = |(key, score, values, fields): SentCandidate| {
            let values = values.into_iter().map(received).collect();
            Candidate { key: key.into(), score, values, fields }
        };
        let part = |(found, warnings): SentBoth| {
            let found = found.map(|found| found.into_iter().map(candidate).collect());
            Both { found, warnings }
        };
        Some(postcard::from_bytes::<Vec<SentBoth>>(bytes).ok()?.into_iter().map(part).collect())
    }
}

type SentCandidate = (Vec<u8>, f64, Vec<Sent>, Fields);
type SentBoth = ([Vec<SentCandidate>; 2], [Warnings; 2]);

impl Question for Tags {
    const KIND: &'static str = "tags";
    type Part = Vec<u8>;

    fn parse(words: Args<'_>) -> Result<Tags, CmdError> {
        at_least(3, words).map(Tags)
    }

    async fn look(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<Answer<Vec<u8>>, CmdError> {
        let words = self.0.as_args();
        let Some(index) = index_of(call, words) else { return Ok(nothing()) };
        let slots = served_of(call.node, slots);
        catch_up(call, &index).await;
        let parts = index.look(|content| {
            let tags = content.index.tags(&words[2]).into_iter().flatten();
            tags.map(<[u8]>::to_vec).collect()
        });
        Ok(Answer { slots, parts })
    }

    fn encode(parts: &[Vec<u8>]) -> Vec<u8> {
        postcard::to_allocvec(parts).expect("plain data")
    }

    fn decode(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
        postcard::from_bytes(bytes).ok()
    }
}

impl Question for Spelling {
    const KIND: &'static str = "spelling";
    type Part = Checked;

    fn parse(words: Args<'_>) -> Result<Self, CmdError> {
        at_least(3, words).map(Self)
    }

    async fn look(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<Answer<Self::Part>, CmdError> {
        let words = self.0.as_args();
        let slots = served_of(call.node, slots);
        let Some(index) = index_of(call, words) else {
            return Ok(nothing());
        };
        Ok(Answer { slots, parts: vec![spelling::check_here(call, &index, words.from(2)).await?] })
    }

    fn encode(parts: &[Self::Part]) -> Vec<u8> {
        postcard::to_allocvec(parts).expect("plain data")
    }

    fn decode(bytes: &[u8]) -> Option<Vec<Self::Part>> {
        postcard::from_bytes(bytes).ok()
    }
}

impl Question for Info {
    const KIND: &'static str = "index-info";
    type Part = Figures;

    fn parse(words: Args<'_>) -> Result<Self, CmdError> {
        at_least(2, words).map(Self)
    }

    async fn look(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<Answer<Self::Part>, CmdError> {
        let words = self.0.as_args();
        let slots = served_of(call.node, slots);
        let Some(index) = index_of(call, words) else {
            return Ok(nothing());
        };
        catch_up(call, &index).await;
        Ok(Answer { slots, parts: vec![Figures::of(call.node, &index)] })
    }

    fn encode(parts: &[Self::Part]) -> Vec<u8> {
        postcard::to_allocvec(parts).expect("plain data")
    }

    fn decode(bytes: &[u8]) -> Option<Vec<Self::Part>> {
        postcard::from_bytes(bytes).ok()
    }
}

impl Question for DropDocuments {
    const KIND: &'static str = "drop-documents";
    type Part = ();

    fn parse(words: Args<'_>) -> Result<DropDocuments, CmdError> {
        Ok(DropDocuments(words.get(0).ok_or(CmdError::Syntax)?.into()))
    }

    async fn look(
        &self,
        call: &mut NodeCall<'_>,
        slots: &SlotRanges,
    ) -> Result<Answer<()>, CmdError> {
        let Some(index) = call.node.search.find(&self.0) else { return Ok(nothing()) };
        let node = call.node.clone();
        let served = served_of(&node, slots);
        delete_documents(call, &index).await?;
        Ok(settle(&node, served, ()))
    }

    fn encode(_: &[()]) -> Vec<u8> {
        Vec::new()
    }

    fn decode(_: &[u8]) -> Option<Vec<()>> {
        Some(Vec::new())
    }
}

/// A value on its way: none, a number, or a text.
type Sent = Option<Result<f64, Vec<u8>>>;

fn sent(value: &Value) -> Sent {
    match value {
        Value::Null => None,
        Value::Number(number) => Some(Ok(*number)),
        Value::Text(_) | Value::List(_) | Value::Matches(_) => {
            Some(Err(value.bytes().into_owned()))
        }
    }
}

fn received(sent: Sent) -> Value {
    match sent {
        None => Value::Null,
        Some(Ok(number)) => Value::Number(number),
        Some(Err(text)) => Value::text(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let found = Found { total: 7, hits: vec![hit], warnings, profiles: Vec::new() };
        let bytes = Search::encode(std::slice::from_ref(&found));
        assert_eq!(Search::decode(&bytes), Some(vec![found]));
        assert_eq!(Search::decode(&bytes[1..]), None);
        let share = Share {
            total: 2,
            rows: vec![0, 200, 7],
            fields: vec![vec![(b"a".to_vec(), b"b".to_vec())]],
            warnings,
            profile: None,
            error: Some("why".to_owned()),
        };
        let bytes = Aggregate::encode(std::slice::from_ref(&share));
        assert_eq!(Aggregate::decode(&bytes), Some(vec![share]));
    }
}
