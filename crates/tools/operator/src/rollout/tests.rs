//! Runs the rollout against a model of Kubernetes, with three sentinels and two shards of two nodes.

use proptest::prelude::*;
use serde_json::json;

use super::*;

const NODES: usize = 4;
const PODS: usize = NODES + 3;
/// A revision's name starts with its effect on a pod.
const EFFECTS: [&str; 4] = ["good", "bad-image", "bad-sidecar", "isolated"];

#[derive(Debug, Clone)]
enum Event {
    Change(Vec<Component>, &'static str),
    Revert,
    Crash(usize),
    Evict(usize),
    /// The pod takes the next step of stopping or starting.
    Advance(usize),
    AdvanceAll,
    /// The pod has not been ready for a long time.
    Linger(usize),
    ToggleWindow,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
enum Stage {
    Terminating,
    Missing,
    Stopped,
    Started,
    Settled,
}

#[derive(Debug, Clone)]
struct Member {
    revision: String,
    stage: Stage,
    has_lingered: bool,
    /// The sentinels notice a failure only at the pod's next step.
    is_reported_up: bool,
}

impl Member {
    fn is_running(&self) -> bool {
        self.stage >= Stage::Started && !self.revision.starts_with("bad-image")
    }

    fn serves(&self) -> bool {
        self.is_running() && !self.revision.starts_with("isolated")
    }
}

struct World {
    members: Vec<Member>,
    sets: BTreeMap<Component, SetState>,
    masters: [usize; 2],
    is_window_open: bool,
    changes: usize,
    replaced: Vec<usize>,
}

fn component_of(index: usize) -> Component {
    if index < NODES { Component::Node } else { Component::Sentinel }
}

fn address(index: usize) -> String {
    format!("pod{index}:1")
}

impl World {
    fn new() -> World {
        let good = "good".to_owned();
        let member = Member {
            revision: good.clone(),
            stage: Stage::Settled,
            has_lingered: false,
            is_reported_up: true,
        };
        let set = |replicas| SetState {
            replicas,
            desired: good.clone(),
            last_good: Some(good.clone()),
            offered: good.clone(),
            reserved_for: None,
        };
        World {
            members: vec![member; PODS],
            sets: [(Component::Node, set(NODES)), (Component::Sentinel, set(3))].into(),
            masters: [0, 2],
            is_window_open: true,
            changes: 0,
            replaced: Vec::new(),
        }
    }

    fn voters(&self) -> usize {
        self.members[NODES..].iter().filter(|member| member.serves()).count()
    }

    fn pod(&self, index: usize) -> Pod {
        let member = &self.members[index];
        let fails = member.revision.starts_with("bad");
        let is_ready = member.serves() && !fails && (index < NODES || self.voters() >= 2);
        Pod {
            component: component_of(index),
            address: address(index),
            revision: member.revision.clone(),
            is_running: member.is_running(),
            is_stable: member.stage == Stage::Settled && !fails,
            is_ready,
            is_stuck: member.has_lingered && !is_ready,
            is_terminating: member.stage == Stage::Terminating,
            needs_restart: false,
            is_losing_volume: false,
            failure: (fails && member.stage >= Stage::Started).then(|| "ErrImagePull".to_owned()),
            object: json!({"metadata": {"name": index.to_string()}}),
        }
    }

    fn snapshot(&self) -> Snapshot {
        let is_up = |index: usize| self.members[index].is_reported_up;
        let node = |index, role| {
            json!({
                "id": address(index), "address": address(index), "role": role, "link": "up",
                "state": if is_up(index) { "online" } else { "failed" },
                "serving": true, "lease_ms_left": 0, "promotable": true,
            })
        };
        let shards = self.masters.map(|master| {
            json!({
                "name": "shard", "state": if is_up(master) { "ok" } else { "down" }, "epoch": 1,
                "slots": [], "members": [node(master, "master"), node(master ^ 1, "replica")],
            })
        });
        let sentinels =
            (NODES..PODS).map(|index| json!({"address": address(index), "down": !is_up(index)}));
        let status = json!({
            "leader": (NODES..PODS).find(|index| is_up(*index)).map(address),
            "term": 1, "version": 1, "slots_assigned": 0, "unassigned": [],
            "sentinels": Vec::from_iter(sentinels), "shards": shards,
        });
        Snapshot::from_json(status).unwrap()
    }

    fn set_offer(&mut self, component: Component, offer: Offer) {
        let set = self.sets.get_mut(&component).unwrap();
        (set.offered, set.reserved_for) = match offer {
            Offer::LastGood => (set.last_good.clone().unwrap(), None),
            Offer::Desired => (set.desired.clone(), None),
            Offer::Reserved(pod) => (set.desired.clone(), Some(pod)),
        };
    }

    fn reconcile(&mut self) {
        let existing = (0..PODS).filter(|index| self.members[*index].stage != Stage::Missing);
        let pods = Vec::from_iter(existing.map(|index| self.pod(index)));
        let snapshot = self.snapshot();
        let rollout = Rollout {
            pods: &pods,
            sets: self.sets.clone(),
            snapshot: Some(&snapshot),
            updates: Updates::Automatic,
            is_window_open: self.is_window_open,
        };
        for component in Component::ALL {
            if rollout.is_complete(component) {
                let set = self.sets.get_mut(&component).unwrap();
                set.last_good = Some(set.desired.clone());
            }
            self.set_offer(component, rollout.offer(component));
        }
        let repair = rollout.repair().map(|(pod, offer)| Step::Replace(pod, offer));
        match repair.or_else(|| rollout.next_step(&snapshot)) {
            Some(Step::Replace(pod, offer)) => {
                assert!(self.is_window_open || !pod.works(), "restart outside the window");
                let observed = self.sets[&pod.component].offered.clone();
                self.set_offer(pod.component, offer);
                if self.sets[&pod.component].offered == observed {
                    self.replace(pod.name().parse().unwrap());
                }
            }
            Some(Step::HandOver { to, .. }) => {
                let index: usize = to.name().parse().unwrap();
                assert!(self.members[index].serves(), "handover to a failed replica");
                self.masters[index / 2] = index;
            }
            Some(Step::Wait(..)) | None => {}
        }
    }

    fn replace(&mut self, index: usize) {
        let has_served = self.members[index].serves();
        self.members[index].stage = Stage::Terminating;
        self.replaced.push(index);
        if has_served && index < NODES {
            assert!(self.members[index ^ 1].serves(), "the last healthy copy was stopped");
        } else if has_served {
            assert!(self.voters() >= 2, "the majority was stopped");
        }
    }

    fn advance(&mut self, index: usize) {
        let set = &self.sets[&component_of(index)];
        let member = &mut self.members[index];
        member.stage = match member.stage {
            Stage::Terminating => Stage::Missing,
            Stage::Missing => {
                let is_chosen = set.reserved_for == Some(index.to_string());
                assert!(is_chosen || set.offered.starts_with("good"), "a bad revision spread");
                member.revision.clone_from(&set.offered);
                member.has_lingered = false;
                Stage::Stopped
            }
            Stage::Stopped => Stage::Started,
            Stage::Started | Stage::Settled => Stage::Settled,
        };
        member.is_reported_up = member.serves();
        let has_quorum = self.voters() >= 2;
        for master in self.masters.iter_mut().filter(|_| has_quorum) {
            if !self.members[*master].is_reported_up && self.members[*master ^ 1].serves() {
                *master ^= 1;
            }
        }
    }

    /// Applies the event, and the reconciliation that it triggers.
    fn run(&mut self, event: Event) {
        match event {
            Event::Change(components, effect) => {
                self.changes += 1;
                for component in components {
                    let revision = format!("{effect}-{}", self.changes);
                    self.sets.get_mut(&component).unwrap().desired = revision;
                }
            }
            Event::Revert => {
                for set in self.sets.values_mut() {
                    set.desired = set.last_good.clone().unwrap();
                }
            }
            Event::Crash(index) | Event::Evict(index)
                if self.members[index].stage < Stage::Stopped => {}
            Event::Crash(index) => {
                self.members[index].has_lingered = self.pod(index).is_stuck;
                self.members[index].stage = Stage::Stopped;
            }
            Event::Evict(index) => self.members[index].stage = Stage::Terminating,
            Event::Advance(index) => self.advance(index),
            Event::AdvanceAll => (0..PODS).for_each(|index| self.advance(index)),
            Event::Linger(index) => self.members[index].has_lingered = true,
            Event::ToggleWindow => self.is_window_open = !self.is_window_open,
        }
        self.reconcile();
    }

    /// Lets time pass without failures. Returns whether the update has completed.
    fn settle(&mut self) -> bool {
        (0..80).any(|_| {
            for member in &mut self.members {
                member.has_lingered |= member.stage == Stage::Settled;
            }
            self.run(Event::AdvanceAll);
            let is_done =
                |pod: Pod| pod.works() && pod.revision == self.sets[&pod.component].desired;
            (0..PODS).map(|index| self.pod(index)).all(is_done)
        })
    }

    fn change(&mut self, effect: &'static str) {
        self.run(Event::Change(Component::ALL.to_vec(), effect));
    }

    fn bad_pods(&self) -> usize {
        self.members.iter().filter(|member| !member.revision.starts_with("good")).count()
    }
}

fn event() -> impl Strategy<Value = Event> {
    let components = prop::sample::subsequence(Component::ALL.to_vec(), 1..=2);
    let change = (components, prop::sample::select(EFFECTS.to_vec()));
    prop_oneof![
        3 => change.prop_map(|(components, effect)| Event::Change(components, effect)),
        1 => Just(Event::Revert),
        2 => (0..PODS).prop_map(Event::Crash),
        2 => (0..PODS).prop_map(Event::Evict),
        6 => (0..PODS).prop_map(Event::Advance),
        12 => Just(Event::AdvanceAll),
        4 => (0..PODS).prop_map(Event::Linger),
        1 => Just(Event::ToggleWindow),
    ]
}

proptest! {
    #[test]
    fn any_history_is_safe_and_can_be_reverted_or_fixed(
        events in prop::collection::vec(event(), 0..80),
        reverts: bool,
    ) {
        let mut world = World::new();
        events.into_iter().for_each(|event| world.run(event));
        world.is_window_open = true;
        if reverts { world.run(Event::Revert) } else { world.change("good") }
        prop_assert!(world.settle(), "{:?}", world.members);
    }
}

#[test]
fn sentinels_go_first_and_masters_last() {
    let mut world = World::new();
    world.change("good");
    assert!(world.settle());
    assert_eq!(world.replaced, [5, 6, 4, 1, 3, 0, 2]);
}

#[test]
fn a_failed_update_stays_in_one_pod() {
    for effect in &EFFECTS[1..] {
        for component in Component::ALL {
            let mut world = World::new();
            world.run(Event::Change(vec![component], effect));
            for event in (0..PODS).flat_map(|index| [Event::Crash(index), Event::Evict(index)]) {
                world.run(event);
                (0..10).for_each(|_| world.run(Event::AdvanceAll));
                assert_eq!(world.bad_pods(), 1, "{effect}");
            }
        }
    }
}

#[test]
fn a_pod_that_took_a_reserved_template_is_rolled_back() {
    let mut world = World::new();
    world.change("bad-image");
    world.members[6].revision = "bad-image-1".to_owned();
    assert!(!world.settle());
    assert_eq!((world.bad_pods(), world.voters()), (1, 2));
}

#[test]
fn a_change_fixes_a_revision_that_has_stopped_working_everywhere() {
    for revision in ["bad-image", "bad-sidecar"] {
        let mut world = World::new();
        world.members.iter_mut().for_each(|member| member.revision = revision.to_owned());
        world.sets.values_mut().for_each(|set| set.last_good = Some(revision.to_owned()));
        world.is_window_open = false;
        world.change("good");
        assert!(world.settle(), "{revision}");
    }
}
