//! Version negotiation: which features all members of the group support.
//!
//! Members announce their features in every hello. A member that has not been seen since startup is
//! assumed to have the required features and the group's last known ones. Those are stored in a file
//! rather than the log, so that the previous release can read the log until a feature is used.
//!
//! **Invariant:** the leader appends no entry that a member is known to be unable to decode.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::MutexGuard;
use std::sync::atomic::Ordering;

use slotward_failover::{Entry, Rejected, StateEdit};
use slotward_proto::raft::{HelloReply, Sentinel};
use slotward_topology::Features;

use super::group::{Group, raft_id};
use super::{Member, RaftId, host};
use crate::disk;

const FILE: &str = "features";

/// The features that members have announced.
#[derive(Debug, Default)]
pub(super) struct AnnouncedFeatures {
    by_member: BTreeMap<RaftId, Features>,
    keys_serials: BTreeMap<RaftId, u64>,
    zones: BTreeMap<RaftId, String>,
    tls_ports: BTreeMap<RaftId, u32>,
    /// The last known features common to all members.
    common: Features,
    on_disk: Features,
}

impl AnnouncedFeatures {
    /// Loads the stored features. A missing or unreadable file means none.
    pub(super) fn read(dir: &Path) -> AnnouncedFeatures {
        let text =
            disk::read(dir, FILE).ok().flatten().and_then(|bytes| String::from_utf8(bytes).ok());
        let stored = Features(text.and_then(|text| text.trim().parse().ok()).unwrap_or(0));
        AnnouncedFeatures { common: stored, on_disk: stored, ..AnnouncedFeatures::default() }
    }

    fn for_member(&self, member: RaftId) -> Features {
        self.by_member.get(&member).copied().unwrap_or(self.common.union(Features::REQUIRED))
    }
}

impl Group {
    /// Whether the group's keys include a password of the nodes.
    pub(crate) fn nodes_have_passwords(&self) -> bool {
        self.inner.network.connector.keyring.group().has_passwords()
    }

    fn announced(&self) -> MutexGuard<'_, AnnouncedFeatures> {
        self.inner.announced.lock().expect("the lock is not poisoned")
    }

    /// This sentinel's identity, features and key serial, as sent to peers.
    pub(crate) fn local_identity(&self) -> Sentinel {
        let keys_serial = self.inner.network.connector.keyring.stored_serial();
        Sentinel {
            features: Features::ALL.0,
            keys_serial,
            is_retired: self.is_retired(),
            zone: self.inner.zone.clone(),
            tls_port: self.inner.tls_port.map_or(0, u32::from),
            ..self.me().into()
        }
    }

    /// Records a peer's announced features, key serial, zone and TLS port.
    pub(super) fn record_features(&self, sentinel: &Sentinel) {
        if let Ok(member) = Member::try_from(sentinel.clone()) {
            self.announced().by_member.insert(raft_id(&member), Features(sentinel.features));
            self.announced().keys_serials.insert(raft_id(&member), sentinel.keys_serial);
            self.announced().zones.insert(raft_id(&member), sentinel.zone.clone());
            self.announced().tls_ports.insert(raft_id(&member), sentinel.tls_port);
        }
    }

    /// The zones that the members have announced.
    pub(crate) fn zones(&self) -> BTreeMap<RaftId, String> {
        let mut zones = self.announced().zones.clone();
        zones.insert(self.raft_id(), self.inner.zone.clone());
        zones
    }

    /// The TLS ports that other members have announced.
    pub(crate) fn tls_ports(&self) -> BTreeMap<RaftId, u16> {
        let valid = |port: u32| u16::try_from(port).ok().filter(|port| *port != 0);
        let announced = self.announced();
        announced.tls_ports.iter().filter_map(|(id, port)| Some((*id, valid(*port)?))).collect()
    }

    /// Records the features and term from a hello reply.
    pub(crate) fn record_hello_reply(&self, reply: &HelloReply) {
        let Some(sentinel) = &reply.sentinel else { return };
        self.record_features(sentinel);
        self.addresses().merge(&reply.addresses);
        if self.name().is_some_and(|name| name.to_string() == reply.group) {
            self.record_term(reply.term);
            if reply.leader_id == sentinel.id {
                self.announced().common = Features(reply.group_features);
                if reply.term >= self.status().term {
                    let own_id = Sentinel::from(self.me()).id;
                    let is_listed = reply.members.iter().any(|member| member.id == own_id);
                    self.inner.is_excluded.store(!is_listed, Ordering::Relaxed);
                    if !is_listed {
                        self.retire_if_replaced(reply);
                    }
                }
            }
        }
    }

    /// The serial of the authentication keys that a member has stored, if it has announced one.
    pub(crate) fn keys_serial(&self, member: RaftId) -> Option<u64> {
        if member == self.raft_id() {
            return Some(self.local_identity().keys_serial);
        }
        self.announced().keys_serials.get(&member).copied()
    }

    /// Returns the features that all members support.
    pub(crate) fn features(&self) -> Features {
        let status = self.inner.status.borrow();
        let announced = self.announced();
        if status.members.is_empty() {
            return Features::NONE;
        }
        let others = status.members.keys().filter(|id| **id != self.raft_id());
        others.map(|id| announced.for_member(*id)).fold(Features::ALL, Features::intersection)
    }

    /// Whether each deployment has its own users, settings, functions and indexes.
    pub(crate) fn is_state_separated(&self) -> bool {
        self.inner.machine.topology().is_separated()
    }

    /// Whether the state can be separated without regard to nodes, since none has registered.
    pub(crate) fn can_start_separated(&self) -> bool {
        let topology = self.inner.machine.topology();
        !topology.is_separated()
            && topology.nodes.is_empty()
            && self.features().includes(Features::SEPARATE_STATE)
    }

    /// Converts the entry to the form to append to the log.
    ///
    /// # Errors
    /// If a member could not decode the entry.
    pub(super) fn negotiate(&self, entry: Entry) -> Result<Entry, Rejected> {
        let entry = match entry {
            // The node has checked that no other deployment shares the state.
            Entry::ChangeState { kind, version, edit: StateEdit::Replace(payload), .. }
                if !self.is_state_separated() =>
            {
                Entry::SetCommon { kind, version, payload }
            }
            Entry::SetCommon { kind, version, .. }
                if kind.is_per_deployment()
                    && version != Entry::HISTORY_VERSION
                    && self.is_state_separated() =>
            {
                return Err(Rejected::Refused(format!(
                    "this node's version is too old to change the {kind}: upgrade it, or use another node"
                )));
            }
            entry => entry,
        };
        let required = entry.required_features();
        if !self.features().includes(required) {
            let members = self.status().members;
            let announced = self.announced();
            let lacks =
                |id: RaftId| id != self.raft_id() && !announced.for_member(id).includes(required);
            let outdated = members.into_iter().filter(|(id, _)| lacks(*id));
            let outdated = outdated.map(|(_, member)| member.resp).collect::<Vec<_>>().join(", ");
            return Err(Rejected::Refused(format!(
                "this needs the feature {required}: upgrade the sentinels {outdated} first"
            )));
        }
        Ok(entry.as_delta(&self.inner.machine.topology()).unwrap_or(entry))
    }

    /// Persists the group's features and drops the state of non-members.
    pub(super) async fn store_features(&self) {
        let features = self.features();
        let members = self.status().members;
        {
            let known: Vec<RaftId> = self.known_peers().iter().map(raft_id).collect();
            let mut announced = self.announced();
            announced.by_member.retain(|id, _| members.contains_key(id) || known.contains(id));
            announced.keys_serials.retain(|id, _| members.contains_key(id));
            announced.zones.retain(|id, _| members.contains_key(id));
            announced.tls_ports.retain(|id, _| members.contains_key(id));
            if members.is_empty() {
                return;
            }
            announced.common = features;
            if announced.on_disk == features {
                return;
            }
        }
        let dir = self.inner.dir.clone();
        let write = move || disk::replace(&dir, FILE, format!("{}\n", features.0).as_bytes());
        if host::write_file(write).await.is_ok() {
            self.announced().on_disk = features;
        }
    }
}
