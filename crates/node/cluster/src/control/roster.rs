//! Which sentinels a node attaches to.
//!
//! The `sentinels` setting only has seeds. The log says who belongs, and the node stores that, so it
//! finds the group after every seed has been replaced. A sentinel is known by its ID: it gets one
//! stream however many addresses lead to it, and one of another group gets none.
//!
//! ```text
//! slotward-members-PORT   group G / version V / seed host:port@grpcport … / sentinel host:port@grpcport …
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use slotward_config::SentinelAddress;
use slotward_failover::SentinelId;
use slotward_proto::control::Directory as Report;
use slotward_proto::raft::Introduction;
use slotward_topology::GENERATION_STEP;

use super::streams::Sentinel;

/// What a sentinel says about itself before the node attaches.
#[derive(Debug, Clone)]
pub(super) struct Identity {
    pub(super) id: SentinelId,
    /// The name of its group, or empty if it has none.
    pub(super) group: String,
    /// The members of that group.
    pub(super) members: BTreeSet<SentinelId>,
    /// The number of times that the group was rebuilt.
    pub(super) generation: u64,
}

/// Why a node does not attach at an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    /// It has a stream to that sentinel, which a second one would evict.
    Alias,
    /// The sentinel has yet to join a group.
    Unjoined,
    /// The sentinel is of another group.
    Foreign,
}

/// The part of the roster that outlasts a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Members {
    /// The group's name, or empty before the first contact.
    group: String,
    /// The index of the log entry that set the members.
    version: u64,
    seeds: Vec<SentinelAddress>,
    /// Empty for embedded sentinels, whose voters are the seeds.
    sentinels: Vec<SentinelAddress>,
}

/// A sentinel that has answered.
#[derive(Debug)]
struct Contact {
    identity: Identity,
    refusal: Option<Refusal>,
}

/// The group's members, and who has answered at each address.
#[derive(Debug)]
pub(super) struct Roster {
    members: Members,
    /// Addresses from another node or a tool, until the group has reported its members.
    hints: Vec<SentinelAddress>,
    /// By gRPC address.
    contacts: BTreeMap<Arc<str>, Contact>,
}

/// The file's path for the node with this port.
pub(super) fn path(port: u16) -> PathBuf {
    Path::new(super::DIR).join(format!("slotward-members-{port}"))
}

impl Members {
    fn parse(text: &str) -> Option<Members> {
        let values =
            |name: &'static str| text.lines().filter_map(move |line| line.strip_prefix(name));
        let addresses =
            |name| values(name).map(|it| SentinelAddress::parse(it).ok()).collect::<Option<_>>();
        Some(Members {
            group: values("group ").next()?.to_owned(),
            version: values("version ").next()?.parse().ok()?,
            seeds: addresses("seed ")?,
            sentinels: addresses("sentinel ")?,
        })
    }

    /// Describes the group to a sentinel that has lost its directory.
    pub(super) fn introduction(&self, master: String) -> Introduction {
        let names = |all: &[SentinelAddress]| {
            all.iter().map(|it| Sentinel::name_of(it).to_string()).collect()
        };
        Introduction { master, members: names(&self.sentinels), seeds: names(&self.seeds) }
    }

    /// The contents of the file.
    pub(super) fn to_text(&self) -> String {
        let mut text = format!("group {}\nversion {}\n", self.group, self.version);
        for (name, addresses) in [("seed", &self.seeds), ("sentinel", &self.sentinels)] {
            for address in addresses {
                writeln!(text, "{name} {address}").expect("writing to a String cannot fail");
            }
        }
        text
    }
}

impl Roster {
    /// `stored` is the contents of the file. Seeds that share no address with it mean that an
    /// operator has moved the node to other sentinels.
    pub(super) fn new(seeds: Vec<SentinelAddress>, stored: &str) -> Roster {
        let is_same_group = |stored: &Members| {
            seeds.iter().any(|seed| stored.seeds.contains(seed) || stored.sentinels.contains(seed))
        };
        let stored = Members::parse(stored).filter(is_same_group).unwrap_or_default();
        Roster {
            members: Members { seeds, ..stored },
            hints: Vec::new(),
            contacts: BTreeMap::new(),
        }
    }

    pub(super) fn members(&self) -> &Members {
        &self.members
    }

    /// The group's name, or empty.
    pub(super) fn group(&self) -> &str {
        &self.members.group
    }

    /// The number of sentinels.
    pub(super) fn size(&self) -> usize {
        let Members { seeds, sentinels, .. } = &self.members;
        if sentinels.is_empty() { seeds.len() } else { sentinels.len() }
    }

    /// Every address to try. A seed may be the only one that works from behind a NAT.
    pub(super) fn addresses(&self) -> Vec<SentinelAddress> {
        let mut addresses = Vec::new();
        for address in self.members.sentinels.iter().chain(&self.members.seeds).chain(&self.hints) {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    pub(super) fn set_seeds(&mut self, seeds: Vec<SentinelAddress>) {
        self.members.seeds = seeds;
    }

    /// Hints matter only to a node that cannot ask its group.
    pub(super) fn set_hints(&mut self, hints: Vec<SentinelAddress>) {
        if !self.is_in_contact() {
            self.hints = hints;
        }
    }

    /// Whether requests may go to this address.
    pub(super) fn is_usable(&self, address: &str) -> bool {
        self.contacts.get(address).is_none_or(|contact| contact.refusal.is_none())
    }

    fn attached(&self) -> impl Iterator<Item = (&Arc<str>, &Identity)> {
        let attached = self.contacts.iter().filter(|(_, contact)| contact.refusal.is_none());
        attached.map(|(address, contact)| (address, &contact.identity))
    }

    /// Whether a sentinel of the node's own group answers.
    fn is_in_contact(&self) -> bool {
        !self.group().is_empty() && self.attached().any(|(_, it)| it.group == self.group())
    }

    /// Decides whether to attach to the sentinel that has answered at this address. A node that
    /// `has_shard` has data to protect from another deployment's topology.
    pub(super) fn admit(
        &mut self,
        address: Arc<str>,
        identity: Identity,
        has_shard: bool,
    ) -> Option<Refusal> {
        self.contacts.remove(&address);
        let refusal = if self.attached().any(|(_, other)| other.id == identity.id) {
            Some(Refusal::Alias)
        } else {
            let why = if identity.group.is_empty() { Refusal::Unjoined } else { Refusal::Foreign };
            self.is_foreign(&identity, has_shard).then_some(why)
        };
        self.contacts.insert(address, Contact { identity, refusal });
        refusal
    }

    /// Sentinels that have all lost their directories form a group with a new name. The node must
    /// attach to that one, to rebuild it. It is told from an unrelated group by running at this
    /// group's addresses.
    fn is_foreign(&self, identity: &Identity, has_shard: bool) -> bool {
        if self.group().is_empty() || identity.group == self.group() {
            return false;
        }
        if self.is_in_contact() {
            return true;
        }
        if identity.group.is_empty() || !has_shard {
            return false;
        }
        let answered = self.contacts.values().map(|it| it.identity.id).chain([identity.id]);
        let here = identity.members.intersection(&answered.collect()).count();
        let is_rebuilt = identity.generation > self.members.version / GENERATION_STEP;
        let is_successor =
            here > identity.members.len() / 2 && (is_rebuilt || here > self.size() / 2);
        !is_successor
    }

    /// Nothing answers at this address any more.
    pub(super) fn forget(&mut self, address: &str) {
        self.contacts.remove(address);
    }

    /// Follows the sentinels' current reports, by address. Returns the addresses whose streams must
    /// end, because their sentinels have turned out to be of another group.
    pub(super) fn on_reports(
        &mut self,
        reports: &BTreeMap<String, Report>,
        has_shard: bool,
    ) -> Vec<Arc<str>> {
        for (address, contact) in &mut self.contacts {
            // Version 0.5 names no group.
            if let Some(report) = reports.get(&**address).filter(|report| !report.group.is_empty())
            {
                contact.identity.group.clone_from(&report.group);
            }
        }
        let is_in_contact = self.is_in_contact();
        let generation = self.members.version / GENERATION_STEP;
        let is_newer = |(group, report): &(&String, &Report)| {
            if *group == self.group() {
                return report.members_version >= self.members.version;
            }
            let is_rebuilt = report.members_version / GENERATION_STEP > generation;
            !is_in_contact && (self.group().is_empty() || !has_shard || is_rebuilt)
        };
        let named = self.attached().filter(|(_, identity)| !identity.group.is_empty());
        let reported =
            named.filter_map(|(address, it)| Some((&it.group, reports.get(&**address)?)));
        let newest = reported.filter(is_newer).max_by_key(|(_, report)| report.members_version);
        if let Some((group, report)) = newest {
            let sentinels =
                report.sentinels.iter().filter_map(|it| SentinelAddress::parse(it).ok());
            self.members = Members {
                group: group.clone(),
                version: report.members_version,
                seeds: self.members.seeds.clone(),
                sentinels: sentinels.collect(),
            };
            self.hints.clear();
        }
        let is_other = |it: &Identity| !it.group.is_empty() && it.group != self.group();
        let foreign = self.attached().filter(|(_, identity)| is_in_contact && is_other(identity));
        foreign.map(|(address, _)| Arc::clone(address)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(hosts: &str) -> Vec<SentinelAddress> {
        hosts.split(' ').map(|host| SentinelAddress::parse(&format!("{host}:1")).unwrap()).collect()
    }

    fn admit(
        roster: &mut Roster,
        host: &str,
        id: u64,
        group: &str,
        members: &[u64],
    ) -> Option<Refusal> {
        let members = members.iter().copied().map(SentinelId).collect();
        let identity =
            Identity { id: SentinelId(id), group: group.to_owned(), members, generation: 0 };
        roster.admit(host.into(), identity, true)
    }

    fn report(
        roster: &mut Roster,
        from: &str,
        group: &str,
        version: u64,
        hosts: &str,
    ) -> Vec<Arc<str>> {
        let report = Report {
            sentinels: addresses(hosts).iter().map(ToString::to_string).collect(),
            members_version: version,
            group: group.to_owned(),
            ..Report::default()
        };
        roster.on_reports(&[(from.to_owned(), report)].into(), true)
    }

    /// A node that has restarted as a member of the group `g`, whose sentinel `a` was replaced by `d`.
    fn restarted() -> Roster {
        let mut roster = Roster::new(addresses("a b c"), "");
        admit(&mut roster, "b", 2, "g", &[2, 3, 4]);
        report(&mut roster, "b", "g", 9, "b c d");
        Roster::new(addresses("a b c"), &roster.members().to_text())
    }

    #[test]
    fn the_newest_members_outlast_a_restart() {
        let mut roster = restarted();
        assert_eq!((roster.addresses(), roster.size()), (addresses("b c d a"), 3));
        admit(&mut roster, "a", 1, "g", &[1, 2, 3]);
        report(&mut roster, "a", "g", 4, "a b c");
        assert_eq!(roster.addresses(), addresses("b c d a"), "the former member is outdated");
        let moved = Roster::new(addresses("x y"), &roster.members().to_text());
        assert_eq!((moved.addresses(), moved.group()), (addresses("x y"), ""));
    }

    #[test]
    fn a_sentinel_gets_one_stream() {
        let mut roster = restarted();
        assert_eq!(admit(&mut roster, "b", 2, "g", &[]), None);
        assert_eq!(admit(&mut roster, "a", 2, "g", &[]), Some(Refusal::Alias));
        assert!(roster.is_usable("b") && !roster.is_usable("a"));
        roster.forget("b");
        assert_eq!(admit(&mut roster, "a", 2, "g", &[]), None);
    }

    #[test]
    fn another_group_is_followed_only_if_it_has_taken_this_ones_place() {
        let mut roster = restarted();
        assert_eq!(admit(&mut roster, "a", 7, "x", &[7]), Some(Refusal::Foreign));
        assert_eq!(admit(&mut roster, "b", 5, "new", &[5, 6, 8]), Some(Refusal::Foreign));
        assert_eq!(admit(&mut roster, "c", 6, "new", &[5, 6, 8]), None);
        report(&mut roster, "c", "new", 20, "b c d");
        assert_eq!(roster.group(), "g", "it has no topology yet");
        report(&mut roster, "c", "new", GENERATION_STEP, "b c d");
        assert_eq!(roster.group(), "new");
    }

    #[test]
    fn an_empty_sentinel_is_left_when_it_joins_another_group() {
        let mut roster = restarted();
        assert_eq!(admit(&mut roster, "a", 7, "", &[]), None);
        admit(&mut roster, "b", 2, "g", &[]);
        assert_eq!(report(&mut roster, "a", "x", 99, "a y z"), ["a".into()]);
        assert_eq!(admit(&mut roster, "c", 8, "", &[]), Some(Refusal::Unjoined));
        assert_eq!(roster.addresses(), addresses("b c d a"));
    }
}
