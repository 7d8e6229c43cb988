//! `slotward cluster replace`, and the removal of members that `CLUSTER NODES` does not list.
//!
//! The plan follows from the current status, so a second run continues an interrupted one.
//!
//! **Invariant:** a new member is complete before the old one leaves: a replica is in sync, and a
//! sentinel votes and is reached by every running node.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::Client;
use slotward_admin_client::output::note;
use slotward_admin_client::stop;
use slotward_resp::info::field;
use slotward_types::host_port;

use super::plan::Step;
use super::{ChangeOptions, Plan, RiskOptions};
use crate::apply::is_same_address;
use crate::capacity;
use crate::form::NodeAddress;
use crate::status::{NodeReport, Report, SentinelReport, ShardReport};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The most voters that a group admits.
const VOTERS_MAX: usize = 7;

/// The options of `replace`.
#[derive(Debug, Clone, Args)]
pub struct Replace {
    #[command(flatten)]
    common: ChangeOptions,
    #[command(flatten)]
    risks: RiskOptions,
    /// The node or sentinel, alive or dead: HOST:PORT or an ID prefix; a HOST stands for all members on it
    old: String,
    /// Its running, empty replacement: HOST:PORT, or a HOST with the same ports; may equal OLD
    new: String,
    /// Go ahead although the new node would evict keys to stay within its maxmemory
    #[arg(long)]
    allow_eviction: bool,
}

/// A node or a separate sentinel.
#[derive(Debug, Clone, Copy)]
pub(super) enum Member<'r> {
    Node(&'r NodeReport),
    Sentinel(&'r SentinelReport),
}

impl<'r> Member<'r> {
    fn all(report: &'r Report) -> impl Iterator<Item = Member<'r>> {
        let is_separate = !report.has_embedded_sentinels();
        let sentinels = report.sentinels.iter().filter(move |_| is_separate);
        report.members().map(Member::Node).chain(sentinels.map(Member::Sentinel))
    }

    fn id(self) -> &'r str {
        match self {
            Member::Node(node) => &node.id,
            Member::Sentinel(sentinel) => &sentinel.id,
        }
    }

    /// The address to connect to.
    fn endpoint(self, access: &Access) -> String {
        match self {
            Member::Node(node) => node.endpoint(access.uses_tls()),
            Member::Sentinel(sentinel) => sentinel.address.clone(),
        }
    }

    /// Whether `CLUSTER NODES` lists it.
    pub(super) fn is_cluster_node(self, report: &Report) -> bool {
        let mut grouped =
            report.shards.iter().filter(|shard| shard.is_group()).flat_map(|shard| &shard.members);
        matches!(self, Member::Node(_)) && !grouped.any(|node| node.id == self.id())
    }

    fn is_up(self) -> bool {
        match self {
            Member::Node(node) => node.is_online(),
            Member::Sentinel(sentinel) => !sentinel.down,
        }
    }

    /// Finds a member by address or ID prefix. Of two at one address, this is the one that has
    /// stopped.
    pub(super) fn find(report: &'r Report, name: &str) -> anyhow::Result<Option<Member<'r>>> {
        let has_address = |member: &Member<'_>| match member {
            Member::Node(node) => node.has_address(name),
            Member::Sentinel(sentinel) => sentinel.has_name(name),
        };
        if let Some(member) = Member::all(report).filter(has_address).min_by_key(|it| it.is_up()) {
            return Ok(Some(member));
        }
        let mut named =
            Member::all(report).filter(|it| !name.is_empty() && it.id().starts_with(name));
        let first = named.next();
        ensure!(named.next().is_none(), "'{name}' matches several members");
        Ok(first)
    }
}

/// Replaces a node, a sentinel or all members of a machine.
pub fn replace(access: &Access, options: &Replace) -> anyhow::Result<()> {
    stop::listen()?;
    let Replace { common, risks, old, new, allow_eviction } = options;
    let deadline = Instant::now() + Duration::from_secs(common.stall_timeout_s);
    let steps = loop {
        stop::check()?;
        let report = risks.sentinels.managed_report(access)?;
        let planner = Planner { access, risks, report: &report, allow_eviction: *allow_eviction };
        let pairs = planner.pairs(old, new)?;
        // The machine may have died a moment ago.
        match planner.obstacle(&pairs) {
            None if pairs.is_empty() => {
                note(&format!("{old} is no member, and {new} is one already."));
                break Vec::new();
            }
            None => break planner.steps(&pairs)?,
            Some(why) if Instant::now() >= deadline => {
                bail!("{why}. `slotward cluster recover` shows a plan")
            }
            Some(_) => thread::sleep(POLL_INTERVAL),
        }
    };
    common.run(access, risks, &Plan::for_members(steps))
}

struct Planner<'a> {
    access: &'a Access,
    risks: &'a RiskOptions,
    report: &'a Report,
    allow_eviction: bool,
}

/// A member, and the address of its replacement.
type Pair<'r> = (Member<'r>, String);

impl<'a> Planner<'a> {
    /// The members that are left to replace.
    fn pairs(&self, old: &str, new: &str) -> anyhow::Result<Vec<Pair<'a>>> {
        let report = self.report;
        if new.parse::<NodeAddress>().is_ok() {
            if let Some(member) = Member::find(report, old)? {
                return Ok(vec![(member, new.to_owned())]);
            }
            ensure!(
                Member::find(report, new)?.is_some(),
                "neither {old} nor {new} is a member. To add {new}, run `slotward cluster add`"
            );
            return Ok(Vec::new());
        }
        ensure!(old.parse::<NodeAddress>().is_err(), "give both as HOST:PORT, or both as a HOST");
        let on_host = |host: &str| {
            let host = host_port::unbracket(host).to_owned();
            Member::all(report).filter_map(move |member| {
                let address: NodeAddress = member.endpoint(self.access).parse().ok()?;
                (address.host == host).then_some((member, address.port))
            })
        };
        // A node that runs and has not joined shows which machine is the new one.
        let has_spare = |host: &str| {
            let mut spares = report.unassigned.iter().filter(|node| node.is_online() && !node.met);
            spares.any(|node| host_port::host(&node.address) == host_port::unbracket(host))
        };
        let has_node = |host| on_host(host).any(|(member, _)| matches!(member, Member::Node(_)));
        ensure!(
            on_host(old).next().is_some() || (on_host(new).next().is_some() && !has_spare(new)),
            "no member announces the host {old}: give it as `slotward cluster status` shows it"
        );
        let has_voter =
            on_host(old).any(|(member, _)| matches!(member, Member::Sentinel(one) if one.voter));
        ensure!(
            !(has_voter && has_spare(old) && !has_node(old) && has_node(new)),
            "{old} looks like the new machine, and {new} like the old one. Swap them, or give HOST:PORT"
        );
        let on_new =
            |port| NodeAddress { host: host_port::unbracket(new).to_owned(), port }.address();
        Ok(on_host(old).map(|(member, port)| (member, on_new(port))).collect())
    }

    fn shard_of(&self, node: &NodeReport) -> Option<&'a ShardReport> {
        self.report.shards.iter().find(|shard| shard.members.iter().any(|it| it.id == node.id))
    }

    /// Why the plan has to wait.
    fn obstacle(&self, pairs: &[Pair<'_>]) -> Option<String> {
        let is_involved = |shard: &ShardReport| {
            pairs.iter().any(|(old, _)| shard.members.iter().any(|node| node.id == old.id()))
        };
        let has_master = |shard: &ShardReport| shard.state == "ok" && shard.members[0].is_online();
        let masterless =
            self.report.shards.iter().find(|shard| is_involved(shard) && !has_master(shard));
        let masterless = masterless.map(|shard| format!("{} has no working master", shard.name));
        self.report.quorum_problem().or(masterless)
    }

    fn steps(&self, pairs: &[Pair<'_>]) -> anyhow::Result<Vec<Step>> {
        let mut steps = Vec::new();
        for (old, new) in pairs {
            steps.extend(match old {
                Member::Node(old) => self.replace_node(old, new)?,
                Member::Sentinel(old) => self.replace_sentinel(old, new)?,
            });
        }
        let is_full = self.report.sentinels.iter().filter(|one| one.voter).count() >= VOTERS_MAX;
        // The full syncs of a machine's nodes run side by side.
        steps.sort_by_key(|step| match step {
            Step::Retire { .. } if is_full => 0,
            Step::Admit { .. } => 1,
            // An embedded sentinel keeps its vote until its node has left.
            Step::Retire { .. } if self.report.has_embedded_sentinels() => 6,
            Step::Retire { .. } => 2,
            Step::Meet { .. } | Step::Attend { .. } | Step::Follow { .. } => 3,
            Step::Sync { .. } => 4,
            _ => 5,
        });
        Ok(steps)
    }

    fn replace_sentinel(&self, old: &SentinelReport, new: &str) -> anyhow::Result<Vec<Step>> {
        let identity = self.risks.sentinels.identify(self.access, new);
        let identity = identity.with_context(|| format!("start a sentinel at {new} first"))?;
        if identity.id == old.id {
            return Ok(Vec::new());
        }
        let admit = admit(self.report, new, identity.group.as_deref())?;
        // A member at the same address gives way to the new one.
        let retire = (!is_same_address(&old.address, new))
            .then(|| Step::Retire { sentinel: old.address.clone() });
        Ok([admit].into_iter().chain(retire).collect())
    }

    /// Fails if the node has data or a cluster of its own.
    fn check_newcomer(
        &self,
        client: &mut Client,
        new: &str,
        info: &str,
        is_known: bool,
    ) -> anyhow::Result<()> {
        let is_replica = field(info, "role") == Some("slave");
        let may_have_keys = if field(info, "cluster_enabled") == Some("1") {
            let lines = client.text(&["CLUSTER", "NODES"])?;
            let is_ours = self.report.members().any(|node| lines.contains(&node.id));
            ensure!(is_ours || lines.lines().count() <= 1, "{new} belongs to another cluster");
            is_replica && is_known
        } else {
            // It may have synced by itself, and has no role between its invitation and its registration.
            let group = client.text(&["SLOTWARD", "GROUP"]).unwrap_or_default();
            is_replica || self.report.group.as_ref().is_some_and(|name| group.starts_with(name))
        };
        ensure!(
            may_have_keys || !info.contains(":keys="),
            "{new} has keys: start it with an empty directory"
        );
        Ok(())
    }

    fn replace_node(&self, old: &NodeReport, new: &str) -> anyhow::Result<Vec<Step>> {
        let mut client =
            self.access.connect(new).with_context(|| format!("start a node at {new} first"))?;
        let info = client.text(&["INFO"])?;
        let shard = self.shard_of(old);
        let group = shard.filter(|shard| shard.is_group());
        let is_cluster = field(&info, "cluster_enabled") == Some("1");
        ensure!(
            field(&info, "redis_mode") != Some("sentinel") && is_cluster == group.is_none(),
            "{new} cannot replace {}: it must be a node with the same cluster-enabled",
            old.address
        );
        let id = if is_cluster { Some(client.text(&["CLUSTER", "MYID"])?) } else { None };
        let known = self.report.members().find(|node| match &id {
            Some(id) => node.id == *id,
            None => node.is_online() && node.has_address(new),
        });
        if known.is_some_and(|known| known.id == old.id) {
            return Ok(Vec::new());
        }
        let new_shard = known.and_then(|known| self.shard_of(known)).map(|shard| &shard.name);
        let is_in_place = new_shard.is_some() && new_shard == shard.map(|shard| &shard.name);
        if !is_in_place {
            let is_free = known.is_none_or(|known| {
                known.role.is_empty() || (is_cluster && known.role == "replica")
            });
            ensure!(is_free, "{new} serves another shard or group");
            self.check_newcomer(&mut client, new, &info, known.is_some())?;
        }
        let node = new.to_owned();
        let mut steps = Vec::new();
        match (group, known) {
            (Some(group), None) => {
                steps.push(Step::Attend { node: node.clone(), group: group.name.clone() })
            }
            (None, None) => steps.push(Step::Meet { node: node.clone() }),
            (_, Some(_)) => {}
        }
        if let Some(shard) = shard {
            let master = shard.members[0].endpoint(self.access.uses_tls());
            capacity::check_successor(self.access, &master, new, self.allow_eviction)?;
            if group.is_none() && !is_in_place {
                steps.push(Step::Follow { node: node.clone(), master: master.clone() });
            }
            steps.push(Step::Sync { node: node.clone() });
            if old.role == "master" {
                steps.push(Step::TakeOver { node, from: master });
            }
        }
        if old.has_address(new) {
            steps.push(Step::Forget { node: old.id.clone() });
        } else {
            steps.extend(leave(self.access, self.report, old));
        }
        Ok(steps)
    }
}

/// The step that makes the sentinel at this address a voter. `group` is the one that it belongs to.
pub(super) fn admit(report: &Report, address: &str, group: Option<&str>) -> anyhow::Result<Step> {
    ensure!(!report.has_embedded_sentinels(), "this cluster's sentinels run in its nodes");
    ensure!(report.id.is_some(), "the sentinels are too old for this: upgrade them first");
    ensure!(
        group.is_none() || group == report.group.as_deref(),
        "{address} belongs to another group of sentinels. Start it with an empty directory and, if its \
         peers or seeds are new as well, only after those have joined"
    );
    Ok(Step::Admit { sentinel: address.to_owned() })
}

/// The steps by which a node that is no longer a master leaves.
pub(super) fn leave(access: &Access, report: &Report, node: &NodeReport) -> Vec<Step> {
    let address = node.endpoint(access.uses_tls());
    // A running member of a group would register again.
    let is_in_group = !Member::Node(node).is_cluster_node(report);
    let stop = (is_in_group && node.is_online()).then(|| Step::Stop { node: address.clone() });
    let is_shared =
        report.nodes().any(|other| other.id != node.id && other.address == node.address);
    let forget = Step::Forget { node: if is_shared { node.id.clone() } else { address } };
    stop.into_iter()
        .chain([forget])
        .chain(retire_embedded(report, node).filter(|_| !is_shared))
        .collect()
}

/// The step that waits until the sentinel in a removed node has lost its vote, if it has one.
pub(super) fn retire_embedded(report: &Report, node: &NodeReport) -> Option<Step> {
    let voter = report.sentinels.iter().find(|one| one.voter && one.has_name(&node.address))?;
    Some(Step::Retire { sentinel: voter.address.clone() })
}

/// Plans the removal of a sentinel, or of a node of a non-clustered group.
pub(super) fn remove(
    access: &Access,
    report: &Report,
    member: Member<'_>,
) -> anyhow::Result<Vec<Step>> {
    let node = match member {
        Member::Node(node) => node,
        Member::Sentinel(sentinel) => {
            let has_others = report.sentinels.iter().any(|one| one.voter && one.id != sentinel.id);
            ensure!(has_others, "{} is the only voter", sentinel.address);
            return Ok(vec![Step::Retire { sentinel: sentinel.address.clone() }]);
        }
    };
    let mut steps = Vec::new();
    if node.role == "master" {
        let (_, successor) = super::group::choose(report, &node.id)?;
        let [node, from] = [successor, node].map(|it| it.endpoint(access.uses_tls()));
        steps.push(Step::TakeOver { node, from });
    }
    steps.extend(leave(access, report, node));
    Ok(steps)
}
