//! A node's data plane: its log and data, its role as the workers see it, the link to its master and
//! the sessions of its replicas.
//!
//! Mirrors the node's I/O driver step by step, and uses the real `replication` crate for the
//! handshake and partial sync decisions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use slotward_failover::{HaltId, HighWater, LeaseAck, LeasePing, NodeEvent, Plant, planted};
use slotward_replication::{
    Handshake, HandshakeParams, Identities, Log, Member as LinkMember, Peer, Replconf, Resume,
    Retention, SyncGrant, Target, parse_psync,
};
use slotward_resp::{Args, CommandDecoder, Decoded, Limits};
use slotward_topology::Member;
use slotward_types::{Epoch, Millis, ReplId, ReplOffset};

use super::net::ConnId;
use super::{Event, MS, Proc, World};
use crate::history::{WRITE_BYTES, Write, WriteLog};
use crate::random::Random;

/// Number of chunks in a full sync.
const SNAPSHOT_CHUNKS: u32 = 4;

/// A message on a replication link.
#[derive(Debug, Clone)]
pub(super) enum LinkMessage {
    /// The replica's handshake commands.
    Commands(Vec<u8>),
    /// The master's handshake replies.
    Lines(Vec<String>),
    /// A master-local event: send this chunk of the dataset.
    SendChunk(u32, Arc<WriteLog>),
    /// A chunk of the master's snapshot.
    Chunk(u32, Arc<WriteLog>),
    /// New writes, starting at this index.
    Data(usize, Vec<Write>),
    /// The master's clock and lease.
    Ping(Millis, Millis),
    /// The replica's offset, with the echoed timestamp.
    Ack(ReplOffset, Option<Millis>),
}

/// A role change requested by the state machine. They run sequentially, and each takes time.
#[derive(Debug, Clone)]
pub(super) enum RoleChange {
    Follow { epoch: Epoch, master: Member, proc: Proc },
    BecomeMaster { epoch: Epoch },
    Detach,
    Halt(HaltId),
}

/// Role and epoch as the workers see them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct WorkerRole {
    pub(super) is_master: bool,
    pub(super) epoch: Epoch,
}

#[derive(Debug, Clone, Copy)]
struct Follow {
    epoch: Epoch,
    master: Member,
    proc: Proc,
}

enum LinkState {
    Handshaking(Box<Handshake>),
    Syncing { id: ReplId, offset: ReplOffset },
    Up,
}

/// A replica's end of a link.
struct ReplicaLink {
    conn: ConnId,
    proc: Proc,
    epoch: Epoch,
    master: Member,
    state: LinkState,
    last_received: u64,
}

/// A master's end of a link.
struct Session {
    replica: Proc,
    peer: Peer,
    /// Number of writes sent, once streaming has started.
    writes_sent: Option<usize>,
    last_received: u64,
}

pub(super) struct NodeDataPlane {
    pub(super) log: Arc<Log>,
    pub(super) history: WriteLog,
    pub(super) role: WorkerRole,
    /// The lease as the workers see it, and as the state machine granted it.
    pub(super) lease_until: Millis,
    granted_lease: Option<(Epoch, Millis)>,
    role_changes: VecDeque<RoleChange>,
    running_change: Option<u64>,
    /// The epoch in which this node was master before the current role change.
    former_epoch: Option<Epoch>,
    role_change_seq: u64,
    identity: Option<LinkMember>,
    is_following: bool,
    follow: Option<Follow>,
    link: Option<ReplicaLink>,
    retry_at: u64,
    pending_ack: Option<LeaseAck>,
    sessions: BTreeMap<ConnId, Session>,
    /// Operations whose replies wait for every replica.
    pub(super) held_replies: Vec<u64>,
    /// The offset that all replicas have acknowledged.
    pub(super) high_water: HighWater,
}

/// The epoch that a replica announces with `REPLCONF`.
fn announced_epoch(args: Args<'_>) -> Option<Epoch> {
    let name = (1..args.len()).find(|&index| &args[index] == b"slotward-epoch")?;
    String::from_utf8_lossy(&args[name + 1]).parse().ok().map(Epoch)
}

fn new_id(proc: Proc, random: &mut Random) -> ReplId {
    let mut bytes = [proc as u8; 20];
    bytes[1..].iter_mut().for_each(|byte| *byte = random.below(256) as u8);
    ReplId::from_bytes(bytes)
}

impl NodeDataPlane {
    pub(super) fn new(proc: Proc, random: &mut Random) -> NodeDataPlane {
        let log = Arc::new(Log::new(new_id(proc, random), Retention::default()));
        log.activate(new_id(proc, random));
        NodeDataPlane {
            log,
            history: WriteLog::default(),
            role: WorkerRole { is_master: true, epoch: Epoch(0) },
            lease_until: Millis(0),
            granted_lease: None,
            role_changes: VecDeque::new(),
            running_change: None,
            former_epoch: None,
            role_change_seq: 0,
            identity: None,
            is_following: false,
            follow: None,
            link: None,
            retry_at: 0,
            pending_ack: None,
            sessions: BTreeMap::new(),
            held_replies: Vec::new(),
            high_water: HighWater::default(),
        }
    }

    /// Creates the data plane after a restart, keeping the first `len` writes.
    pub(super) fn restarted(
        proc: Proc,
        random: &mut Random,
        before: &NodeDataPlane,
        len: usize,
    ) -> NodeDataPlane {
        let mut plane = NodeDataPlane::new(proc, random);
        if len > 0 {
            let id = before.log.resume_position().id;
            let mut history = before.history.clone();
            history.truncate(len);
            plane.log.restart(id, history.offset(), Some(0));
            plane.history = history;
            // Other nodes may have the lost writes under this replication id, so a promotion must
            // generate a new one.
            plane.is_following = true;
        }
        plane
    }

    pub(super) fn has_conn(&self, conn: ConnId) -> bool {
        self.sessions.contains_key(&conn)
            || self.link.as_ref().is_some_and(|link| link.conn == conn)
    }

    /// The open links, with their peers.
    pub(super) fn links(&self) -> Vec<(Proc, ConnId)> {
        let link = self.link.as_ref().map(|link| (link.proc, link.conn));
        let sessions = self.sessions.iter().map(|(conn, session)| (session.replica, *conn));
        sessions.chain(link).collect()
    }

    /// Removes all links and returns their peers.
    pub(super) fn take_links(&mut self) -> Vec<(Proc, ConnId)> {
        let links = self.links();
        self.link = None;
        self.sessions.clear();
        links
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.link.as_ref().is_some_and(|link| matches!(link.state, LinkState::Syncing { .. }))
    }

    pub(super) fn is_linked(&self) -> bool {
        self.link.as_ref().is_some_and(|link| matches!(link.state, LinkState::Up))
    }

    fn push(&mut self, write: Write) {
        let bytes = write.op.to_le_bytes();
        const _: () = assert!(WRITE_BYTES == 8);
        let end = self.log.append_verbatim(&bytes, 0, Target::Barrier);
        self.history.push(write);
        assert_eq!(end, self.history.offset(), "log and data are consistent");
    }
}

impl World {
    // --- role and lease

    pub(super) fn set_lease(&mut self, proc: Proc, lease: Option<(Epoch, Millis)>) {
        let plane = &mut self.procs[proc].plane;
        plane.granted_lease = lease;
        match lease {
            None => plane.lease_until = Millis(0),
            Some((epoch, until)) if plane.role == (WorkerRole { is_master: true, epoch }) => {
                plane.lease_until = until;
                self.check_lease(proc);
            }
            Some(_) => {}
        }
    }

    fn set_role(&mut self, proc: Proc, master: bool, epoch: Epoch) {
        let shard = self.shard_index(proc);
        self.checker.on_role(proc, shard, epoch);
        let plane = &mut self.procs[proc].plane;
        plane.lease_until = Millis(0);
        plane.role = WorkerRole { is_master: master, epoch };
        let granted_lease = plane.granted_lease;
        self.set_lease(proc, granted_lease);
    }

    /// Whether the workers would send replies as master now.
    pub(super) fn holds_lease(&self, proc: Proc) -> bool {
        let plane = &self.procs[proc].plane;
        self.is_alive(proc) && plane.role.is_master && self.local_time(proc) < plane.lease_until
    }

    // --- role changes

    pub(super) fn queue_role_change(&mut self, proc: Proc, change: RoleChange) {
        self.procs[proc].plane.role_changes.push_back(change);
        self.start_role_change(proc);
    }

    fn start_role_change(&mut self, proc: Proc) {
        let plane = &mut self.procs[proc].plane;
        if plane.running_change.is_some() {
            return;
        }
        let Some(change) = plane.role_changes.front().cloned() else { return };
        plane.role_change_seq += 1;
        let number = plane.role_change_seq;
        plane.running_change = Some(number);
        match change {
            RoleChange::Follow { epoch, .. } => {
                let before = self.procs[proc].plane.role;
                self.procs[proc].plane.former_epoch = before.is_master.then_some(before.epoch);
                self.set_role(proc, false, epoch);
            }
            RoleChange::BecomeMaster { epoch } => {
                let me = self.member(proc);
                let identity = LinkMember { node: me.node, incarnation: me.incarnation, epoch };
                self.procs[proc].plane.identity = Some(identity);
            }
            RoleChange::Detach | RoleChange::Halt(_) => {}
        }
        let delay_max = if self.random.chance(self.faults.stall * 10) { 80 * MS } else { 2 * MS };
        let delay = 50 + self.random.below(delay_max);
        self.schedule_local(delay, proc, Event::RoleChangeDone(number));
    }

    pub(super) fn role_change_done(&mut self, proc: Proc, number: u64) {
        assert_eq!(
            self.procs[proc].plane.running_change,
            Some(number),
            "role changes complete in order"
        );
        self.procs[proc].plane.running_change = None;
        let change =
            self.procs[proc].plane.role_changes.pop_front().expect("a role change is in progress");
        self.trace_line(|world| {
            format!("{} carries out {}", world.name(proc), world.describe_role_change(&change))
        });
        match change {
            RoleChange::Follow { epoch, master, proc: to } => {
                let me = self.member(proc);
                self.disconnect_replicas(proc);
                self.drop_link(proc);
                let plane = &mut self.procs[proc].plane;
                plane.identity =
                    Some(LinkMember { node: me.node, incarnation: me.incarnation, epoch });
                plane.is_following = true;
                plane.follow = Some(Follow { epoch, master, proc: to });
                plane.retry_at = 0;
                let end = plane.log.end();
                let former_epoch = plane.former_epoch.take().filter(|&epoch| epoch > Epoch(0));
                self.maintain_link(proc);
                if let Some(epoch) = former_epoch {
                    self.step_node(proc, NodeEvent::HistoryEnded { epoch, end });
                }
            }
            RoleChange::BecomeMaster { epoch } => {
                self.stop_following(proc);
                self.disconnect_replicas(proc);
                self.set_role(proc, true, epoch);
            }
            RoleChange::Detach => {
                self.procs[proc].plane.identity = None;
                self.stop_following(proc);
                self.disconnect_replicas(proc);
                self.set_role(proc, true, Epoch(0));
            }
            RoleChange::Halt(id) => {
                self.drop_lease(proc);
                self.procs[proc].plane.follow = None;
                self.drop_link(proc);
                self.step_node(proc, NodeEvent::Halted(id));
            }
        }
        self.start_role_change(proc);
    }

    /// Drops a halting master's lease. A lease granted for a later epoch is kept.
    fn drop_lease(&mut self, proc: Proc) {
        let plane = &mut self.procs[proc].plane;
        if plane.role.is_master {
            plane.lease_until = Millis(0);
            plane.granted_lease =
                plane.granted_lease.filter(|(epoch, _)| *epoch != plane.role.epoch);
        }
    }

    fn stop_following(&mut self, proc: Proc) {
        self.procs[proc].plane.follow = None;
        self.drop_link(proc);
        let id = new_id(proc, &mut self.random);
        let plane = &mut self.procs[proc].plane;
        if std::mem::replace(&mut plane.is_following, false) {
            plane.log.promote(id);
        }
    }

    fn disconnect_replicas(&mut self, proc: Proc) {
        for (conn, session) in std::mem::take(&mut self.procs[proc].plane.sessions) {
            self.send_close(proc, session.replica, conn);
        }
    }

    fn drop_link(&mut self, proc: Proc) {
        if let Some(link) = self.procs[proc].plane.link.take() {
            self.send_close(proc, link.proc, link.conn);
        }
    }

    // --- the replica's end

    /// Connects to the master if needed, and drops timed-out links on both ends.
    pub(super) fn maintain_link(&mut self, proc: Proc) {
        self.close_idle_sessions(proc);
        let timeout = self.plan.repl_timeout_us;
        let Some(follow) = self.procs[proc].plane.follow else { return };
        if let Some(link) = &self.procs[proc].plane.link {
            if self.now - link.last_received > timeout {
                self.drop_link(proc);
                self.on_link_down(proc, false);
            }
            return;
        }
        if self.now < self.procs[proc].plane.retry_at {
            return;
        }
        if !self.can_connect(proc, follow.proc) {
            self.on_link_down(proc, false);
            return;
        }
        let conn = self.net.new_conn();
        let me = self.member(proc);
        let member = |member: Member| LinkMember {
            node: member.node,
            incarnation: member.incarnation,
            epoch: follow.epoch,
        };
        let params = HandshakeParams {
            listening_port: 1,
            identities: Some(Identities { replica: member(me), master: member(follow.master) }),
            resume: Some(self.procs[proc].plane.log.resume_position()),
            ..HandshakeParams::default()
        };
        let mut out = Vec::new();
        let handshake = Handshake::begin(params, &mut out);
        self.procs[proc].plane.link = Some(ReplicaLink {
            conn,
            proc: follow.proc,
            epoch: follow.epoch,
            master: follow.master,
            state: LinkState::Handshaking(Box::new(handshake)),
            last_received: self.now,
        });
        let session = Session {
            replica: proc,
            peer: Peer::default(),
            writes_sent: None,
            last_received: self.now,
        };
        self.procs[follow.proc].plane.sessions.insert(conn, session);
        self.send_on(conn, proc, follow.proc, Event::LinkMessage(conn, LinkMessage::Commands(out)));
    }

    fn on_link_down(&mut self, proc: Proc, closed: bool) {
        let pause = 20 * MS + self.random.below(200 * MS);
        self.procs[proc].plane.retry_at = self.now + pause;
        self.step_node(proc, NodeEvent::LinkDown { closed });
    }

    /// The other end closed a link.
    pub(super) fn link_closed(&mut self, proc: Proc, conn: ConnId) {
        let plane = &mut self.procs[proc].plane;
        if plane.sessions.remove(&conn).is_some() {
            return;
        }
        if let Some(link) = plane.link.take_if(|link| link.conn == conn) {
            let closed = matches!(link.state, LinkState::Up);
            self.on_link_down(proc, closed);
        }
    }

    pub(super) fn on_link(&mut self, proc: Proc, conn: ConnId, message: LinkMessage) {
        let now = self.now;
        let plane = &mut self.procs[proc].plane;
        if let Some(session) = plane.sessions.get_mut(&conn) {
            session.last_received = now;
        } else if let Some(link) = plane.link.as_mut().filter(|link| link.conn == conn) {
            link.last_received = now;
        } else {
            return;
        }
        match message {
            LinkMessage::Commands(bytes) => self.handle_handshake(proc, conn, bytes),
            LinkMessage::Lines(lines) => self.on_lines(proc, conn, &lines),
            LinkMessage::SendChunk(part, snapshot) => self.send_chunk(proc, conn, part, snapshot),
            LinkMessage::Chunk(part, snapshot) => self.on_chunk(proc, part, &snapshot),
            LinkMessage::Data(from, writes) => {
                let plane = &mut self.procs[proc].plane;
                assert_eq!(plane.history.len(), from, "a link has no gaps");
                writes.into_iter().for_each(|write| plane.push(write));
                // Held replies may be waiting for this acknowledgement.
                self.send_ack(proc, None);
            }
            LinkMessage::Ping(sent, lease) => {
                let Some(link) = &self.procs[proc].plane.link else { return };
                let ping = LeasePing { from: link.master, epoch: link.epoch, sent, lease };
                self.step_node(proc, NodeEvent::LeasePing(ping));
            }
            LinkMessage::Ack(offset, stamp) => self.on_ack(proc, conn, offset, stamp),
        }
    }

    fn on_lines(&mut self, proc: Proc, conn: ConnId, lines: &[String]) {
        for line in lines {
            let mut out = Vec::new();
            let Some(link) = &mut self.procs[proc].plane.link else { return };
            let LinkState::Handshaking(handshake) = &mut link.state else { return };
            let epoch = link.epoch;
            let to = link.proc;
            match handshake.on_line(line.as_bytes(), &mut out) {
                Ok(None) => {}
                Ok(Some(SyncGrant::Continue { id })) => self.resume_partial_sync(proc, epoch, id),
                Ok(Some(SyncGrant::Full { id, offset, .. })) => {
                    link.state = LinkState::Syncing { id, offset };
                    if planted(Plant::FlushBeforeFullSync) {
                        let plane = &mut self.procs[proc].plane;
                        plane.history = WriteLog::default();
                        plane.log.restart(id, ReplOffset(0), Some(0));
                    }
                    self.step_node(proc, NodeEvent::LinkSyncing { epoch });
                }
                Err(_) => {
                    self.drop_link(proc);
                    self.on_link_down(proc, false);
                    return;
                }
            }
            if !out.is_empty() {
                self.send_on(conn, proc, to, Event::LinkMessage(conn, LinkMessage::Commands(out)));
            }
        }
    }

    fn resume_partial_sync(&mut self, proc: Proc, epoch: Epoch, id: Option<ReplId>) {
        let before = self.procs[proc].plane.log.resume_position().id;
        if let Some(id) = id.filter(|id| *id != before) {
            self.procs[proc].plane.log.adopt(id);
            self.disconnect_replicas(proc);
        }
        self.checker.partial_syncs += 1;
        self.link_up(proc, epoch);
    }

    fn on_chunk(&mut self, proc: Proc, part: u32, snapshot: &Arc<WriteLog>) {
        let plane = &mut self.procs[proc].plane;
        let Some(ReplicaLink { state: LinkState::Syncing { id, offset }, epoch, .. }) = &plane.link
        else {
            return;
        };
        if part < SNAPSHOT_CHUNKS {
            return;
        }
        let id = *id;
        let offset = *offset;
        let epoch = *epoch;
        assert_eq!(snapshot.offset(), offset, "the snapshot matches the announced offset");
        plane.history = WriteLog::clone(snapshot);
        plane.log.restart(id, offset, Some(0));
        self.disconnect_replicas(proc);
        self.checker.full_syncs += 1;
        self.link_up(proc, epoch);
    }

    fn link_up(&mut self, proc: Proc, epoch: Epoch) {
        if let Some(link) = &mut self.procs[proc].plane.link {
            link.state = LinkState::Up;
        }
        self.trace_line(|world| format!("{} follows again, in epoch {epoch}", world.name(proc)));
        self.step_node(proc, NodeEvent::LinkUp { epoch });
        self.send_ack(proc, None);
        self.flush_lease_ack(proc);
    }

    fn send_ack(&mut self, proc: Proc, stamp: Option<Millis>) {
        let plane = &self.procs[proc].plane;
        let Some(ReplicaLink { conn, proc: to, state: LinkState::Up, .. }) = plane.link else {
            return;
        };
        let ack = LinkMessage::Ack(plane.log.end(), stamp);
        self.send_on(conn, proc, to, Event::LinkMessage(conn, ack));
    }

    /// Acknowledges the master's lease ping, now or once the link is up.
    pub(super) fn ack_lease(&mut self, proc: Proc, ack: LeaseAck) {
        if ack.from == self.member(proc) {
            self.procs[proc].plane.pending_ack = Some(ack);
            self.flush_lease_ack(proc);
        } else if let Some(ReplicaLink { proc: to, state: LinkState::Up, .. }) =
            self.procs[proc].plane.link
        {
            // A planted bug acknowledges on behalf of another node.
            let delay = self.random.below(MS);
            self.schedule_local(delay, to, Event::Node(NodeEvent::LeaseAck(ack)));
        }
    }

    fn flush_lease_ack(&mut self, proc: Proc) {
        let plane = &mut self.procs[proc].plane;
        let up = plane
            .link
            .as_ref()
            .filter(|link| matches!(link.state, LinkState::Up))
            .map(|link| link.epoch);
        let Some(epoch) = up else { return };
        // Drop an acknowledgement meant for another epoch's master.
        if let Some(ack) = plane.pending_ack.take()
            && ack.epoch == epoch
        {
            self.send_ack(proc, Some(ack.sent));
        }
    }

    // --- the master's end

    fn close_idle_sessions(&mut self, proc: Proc) {
        let now = self.now;
        let timeout = self.plan.repl_timeout_us;
        let reset = self.random.chance(self.faults.reset * 3);
        let sessions = &mut self.procs[proc].plane.sessions;
        let mut ended: Vec<(ConnId, Proc)> = sessions
            .iter()
            .filter(|(_, session)| now - session.last_received > timeout)
            .map(|(conn, session)| (*conn, session.replica))
            .collect();
        if reset {
            ended.extend(sessions.iter().next().map(|(conn, session)| (*conn, session.replica)));
        }
        for (conn, replica) in ended {
            self.end_session(proc, conn, replica);
        }
    }

    /// Closes a link from the master's side.
    pub(super) fn end_session(&mut self, proc: Proc, conn: ConnId, replica: Proc) {
        let Some(session) = self.procs[proc].plane.sessions.remove(&conn) else { return };
        if let Some(member) = session.peer.member {
            let replica_member = Member { node: member.node, incarnation: member.incarnation };
            self.step_node(
                proc,
                NodeEvent::ReplicaGone { member: replica_member, epoch: member.epoch },
            );
        }
        self.send_close(proc, replica, conn);
    }

    fn handle_handshake(&mut self, proc: Proc, conn: ConnId, mut bytes: Vec<u8>) {
        let mut at = 0;
        let mut lines = Vec::new();
        while at < bytes.len() {
            let mut spans = Vec::new();
            let mut decoder = CommandDecoder::default();
            let decoded = decoder.decode(&mut bytes, at, &mut spans, &Limits::default());
            let Ok(Decoded::Command { end }) = decoded else { panic!("our own command is valid") };
            at = end;
            let args = Args::new(&bytes, &spans);
            let plane = &mut self.procs[proc].plane;
            let mut identity = plane.identity;
            if let (true, Some(identity)) = (planted(Plant::StaleEpochLink), &mut identity) {
                identity.epoch = announced_epoch(args).unwrap_or(identity.epoch);
            }
            let Some(session) = plane.sessions.get_mut(&conn) else { return };
            match &args[0] {
                b"PING" => lines.push("+PONG".to_owned()),
                b"REPLCONF" => match session.peer.on_replconf(args.from(1), identity.as_ref()) {
                    Replconf::Reply(line) => lines.push(line),
                    other => panic!("{other:?} in a handshake"),
                },
                b"PSYNC" => {
                    let resume = parse_psync(&args[1], &args[2]).expect("our own command is valid");
                    self.handle_psync(proc, conn, resume);
                    return;
                }
                other => panic!("{} in a handshake", String::from_utf8_lossy(other)),
            }
        }
        let Some(session) = self.procs[proc].plane.sessions.get(&conn) else { return };
        let to = session.replica;
        self.send_on(conn, proc, to, Event::LinkMessage(conn, LinkMessage::Lines(lines)));
    }

    /// Handles `PSYNC`: checks the replica's epoch, then chooses a partial or full sync.
    fn handle_psync(&mut self, proc: Proc, conn: ConnId, resume: Option<Resume>) {
        let plane = &self.procs[proc].plane;
        let session = &plane.sessions[&conn];
        let to = session.replica;
        let local_epoch = plane.identity.map(|identity| identity.epoch);
        let in_sync = plane.link.as_ref().is_some_and(|link| matches!(link.state, LinkState::Up));
        let stale = session.peer.member.is_some_and(|member| local_epoch != Some(member.epoch));
        let refusal = if plane.is_following && !in_sync {
            Some("-NOMASTERLINK no link")
        } else if stale && !planted(Plant::StaleEpochLink) {
            Some("-STALEEPOCH not ours")
        } else {
            None
        };
        if let Some(line) = refusal {
            let lines = LinkMessage::Lines(vec![line.to_owned()]);
            self.send_on(conn, proc, to, Event::LinkMessage(conn, lines));
            self.procs[proc].plane.sessions.remove(&conn);
            self.send_close(proc, to, conn);
            return;
        }
        if let (true, Some(local_epoch), Some(member)) = (stale, local_epoch, session.peer.member) {
            let text = format!(
                "{} of epoch {} takes a replica of epoch {} (rule 9)",
                self.name(proc),
                local_epoch,
                member.epoch
            );
            self.report_violation(text);
            return;
        }
        let plane = &self.procs[proc].plane;
        let attached = resume.filter(|from| {
            let by_offset_only = planted(Plant::OffsetOnlyResync) && from.next <= plane.log.end();
            by_offset_only || plane.log.attach(*from).is_some()
        });
        let id = plane.log.resume_position().id;
        let lines = match attached {
            Some(from) => {
                self.check_prefix(proc, to, from);
                let session = self.session(proc, conn);
                session.writes_sent = Some((from.next.0 / WRITE_BYTES) as usize);
                vec![format!("+CONTINUE {id}")]
            }
            None => {
                let snapshot = Arc::new(plane.history.clone());
                let offset = plane.log.end();
                let sending = Event::LinkMessage(conn, LinkMessage::SendChunk(1, snapshot));
                self.schedule_local(MS, proc, sending);
                vec![format!("+FULLRESYNC {id} {offset}"), "$8".to_owned()]
            }
        };
        self.send_on(conn, proc, to, Event::LinkMessage(conn, LinkMessage::Lines(lines)));
        self.feed_replicas(proc);
    }

    fn session(&mut self, proc: Proc, conn: ConnId) -> &mut Session {
        self.procs[proc].plane.sessions.get_mut(&conn).expect("the session exists")
    }

    fn check_prefix(&mut self, master: Proc, replica: Proc, from: Resume) {
        let source = &self.procs[master].plane;
        let target = &self.procs[replica].plane;
        let len = (from.next.0 / WRITE_BYTES) as usize;
        if target.history.len() == len && !target.history.is_prefix_of(&source.history) {
            let text = format!(
                "{} lets {} resume at {len} with a divergent history (rule 9)",
                self.name(master),
                self.name(replica)
            );
            self.report_violation(text);
        }
    }

    fn send_chunk(&mut self, proc: Proc, conn: ConnId, part: u32, snapshot: Arc<WriteLog>) {
        let to = self.session(proc, conn).replica;
        let copy = LinkMessage::Chunk(part, snapshot.clone());
        self.send_on(conn, proc, to, Event::LinkMessage(conn, copy));
        if part < SNAPSHOT_CHUNKS {
            let delay = MS + self.random.below(60 * MS);
            self.schedule_local(
                delay,
                proc,
                Event::LinkMessage(conn, LinkMessage::SendChunk(part + 1, snapshot)),
            );
        } else {
            self.session(proc, conn).writes_sent = Some(snapshot.len());
            self.feed_replicas(proc);
        }
    }

    /// Sends new writes to every replica.
    pub(super) fn feed_replicas(&mut self, proc: Proc) {
        let plane = &mut self.procs[proc].plane;
        let len = plane.history.len();
        let mut out = Vec::new();
        for (&conn, session) in &mut plane.sessions {
            if let Some(sent) = session.writes_sent.filter(|sent| *sent < len) {
                session.writes_sent = Some(len);
                out.push((conn, session.replica, sent));
            }
        }
        for (conn, to, sent) in out {
            let writes = self.procs[proc].plane.history.writes_from(sent).to_vec();
            self.send_on(conn, proc, to, Event::LinkMessage(conn, LinkMessage::Data(sent, writes)));
        }
    }

    pub(super) fn ping_replicas(&mut self, proc: Proc, ping: LeasePing) {
        let is_in_epoch = |session: &&Session| {
            session.writes_sent.is_some()
                && session.peer.member.is_some_and(|member| member.epoch == ping.epoch)
        };
        let sessions = self.procs[proc].plane.sessions.iter();
        let to: Vec<(ConnId, Proc)> = sessions
            .filter(|(_, session)| is_in_epoch(session))
            .map(|(conn, session)| (*conn, session.replica))
            .collect();
        for (conn, replica) in to {
            let stamp = LinkMessage::Ping(ping.sent, ping.lease);
            self.send_on(conn, proc, replica, Event::LinkMessage(conn, stamp));
        }
    }

    fn on_ack(&mut self, proc: Proc, conn: ConnId, offset: ReplOffset, stamp: Option<Millis>) {
        let end = self.procs[proc].plane.log.end();
        let Some(member) = self.session(proc, conn).peer.member else { return };
        let from = Member { node: member.node, incarnation: member.incarnation };
        let offset = offset.min(end);
        self.procs[proc].plane.high_water.on_ack(member.epoch, from, offset);
        if let Some(sent) = stamp {
            let ack = LeaseAck { from, epoch: member.epoch, sent, offset };
            self.step_node(proc, NodeEvent::LeaseAck(ack));
        } else {
            self.release_held_replies(proc);
        }
    }

    /// A master executes a write.
    pub(super) fn execute_write(&mut self, proc: Proc, write: Write) {
        self.procs[proc].plane.push(write);
        self.feed_replicas(proc);
    }

    /// Closes a master's links to one replica (for scenarios).
    pub(crate) fn close_link_to(&mut self, master: Proc, replica: Proc) {
        let sessions = self.procs[master].plane.sessions.iter();
        let conns: Vec<ConnId> = sessions
            .filter(|(_, session)| session.replica == replica)
            .map(|(conn, _)| *conn)
            .collect();
        for conn in conns {
            self.end_session(master, conn, replica);
        }
    }
}
