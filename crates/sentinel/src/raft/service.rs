//! The Raft gRPC service: handles other members' requests.

use std::sync::Arc;

use openraft::Snapshot;
use openraft::raft::AppendEntriesRequest;
use serde::Serialize;
use serde::de::DeserializeOwned;
use slotward_proto::raft::raft_server::Raft as RaftService;
use slotward_proto::raft::{
    HelloReply, HelloRequest, JoinReply, RaftMessage, Sentinel, SnapshotPiece,
};
use slotward_topology::Features;
use tonic::{Request, Response, Status, Streaming};

use super::formation::{GroupId, PaxosRequest};
use super::group::{Group, ProposeError};
use super::messages::{AppendReply, Candidacy};
use super::network::{decode, encode};
use super::{Member, RaftId, TypeConfig, raft_id};

/// Maximum size of an incoming snapshot.
const SNAPSHOT_BYTES_MAX: usize = 256 << 20;

type RpcResult<T> = Result<Response<T>, Status>;

impl Group {
    /// Rejects a message addressed to a different Raft id.
    fn check_target(&self, to: RaftId) -> Result<(), Status> {
        if to == self.raft_id() {
            return Ok(());
        }
        Err(Status::failed_precondition("this address now belongs to another sentinel"))
    }

    /// Rejects a message from another group. A sentinel without a group joins the sender's.
    async fn check_group(&self, group: &str) -> Result<(), Status> {
        let group =
            GroupId::parse(group).ok_or_else(|| Status::invalid_argument("invalid group name"))?;
        let belongs = self.bind_to_group(group).await.map_err(internal_error)?;
        if belongs {
            return Ok(());
        }
        Err(Status::failed_precondition("this sentinel belongs to another group"))
    }

    async fn request<T: DeserializeOwned>(&self, message: &RaftMessage) -> Result<T, Status> {
        self.check_target(message.to)?;
        self.check_group(&message.group).await?;
        decode(&message.payload).map_err(|error| Status::invalid_argument(error.to_string()))
    }
}

fn respond<T: Serialize>(value: &T) -> RpcResult<RaftMessage> {
    let payload = encode(value).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Response::new(RaftMessage { to: 0, payload: payload.into(), group: String::new() }))
}

fn internal_error(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

#[tonic::async_trait]
impl RaftService for Group {
    async fn append_entries(&self, request: Request<RaftMessage>) -> RpcResult<RaftMessage> {
        let request: AppendEntriesRequest<TypeConfig> = self.request(request.get_ref()).await?;
        self.check_generation(&request.vote)?;
        self.check_not_rolled_back(&request)?;
        let last = request.last_log_id();
        let result = self.raft().append_entries(request).await.map_err(internal_error)?;
        respond(&AppendReply::new(result, last))
    }

    async fn vote(&self, request: Request<RaftMessage>) -> RpcResult<RaftMessage> {
        let candidacy: Candidacy = self.request(request.get_ref()).await?;
        self.check_generation(&candidacy.vote)?;
        let request = candidacy.into_request(self.inner.log.vote());
        respond(&self.raft().vote(request).await.map_err(internal_error)?)
    }

    async fn pre_vote(&self, request: Request<RaftMessage>) -> RpcResult<RaftMessage> {
        let candidacy: Candidacy = self.request(request.get_ref()).await?;
        self.check_generation(&candidacy.vote)?;
        let request = candidacy.into_request(self.inner.log.vote());
        respond(&self.raft().pre_vote(request).await.map_err(internal_error)?)
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotPiece>>,
    ) -> RpcResult<RaftMessage> {
        let mut chunks = request.into_inner();
        let first = chunks
            .message()
            .await?
            .ok_or_else(|| Status::invalid_argument("missing snapshot header"))?;
        self.check_target(first.to)?;
        self.check_group(&first.group).await?;
        let (vote, meta) =
            decode(&first.head).map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.check_generation(&vote)?;
        let mut snapshot = first.data.to_vec();
        while let Some(chunk) = chunks.message().await? {
            if snapshot.len() + chunk.data.len() > SNAPSHOT_BYTES_MAX {
                return Err(Status::resource_exhausted("the snapshot is too large"));
            }
            snapshot.extend_from_slice(&chunk.data);
        }
        let snapshot = Snapshot { meta, snapshot };
        respond(&self.raft().install_full_snapshot(vote, snapshot).await.map_err(internal_error)?)
    }

    async fn transfer_leader(&self, request: Request<RaftMessage>) -> RpcResult<RaftMessage> {
        let request = self.request(request.get_ref()).await?;
        respond(&self.raft().handle_transfer_leader(request).await.map_err(internal_error)?)
    }

    async fn form(&self, request: Request<RaftMessage>) -> RpcResult<RaftMessage> {
        let message = request.get_ref();
        self.check_target(message.to)?;
        let paxos_request: PaxosRequest = decode(&message.payload)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if !paxos_request.is_valid() {
            return Err(Status::invalid_argument("invalid formation plan"));
        }
        respond(
            &self
                .update_formation(|formation| formation.on_request(paxos_request))
                .await
                .map_err(internal_error)?,
        )
    }

    async fn hello(&self, request: Request<HelloRequest>) -> RpcResult<HelloReply> {
        let source = request.extensions().get::<Arc<slotward_auth::Peer>>().map(|peer| peer.ip);
        let (HelloRequest { from, address, introduction, initialized }, status) =
            (request.into_inner(), self.status());
        introduction.into_iter().for_each(|introduction| self.on_introduction(introduction));
        let is_direct =
            address.zip(source).is_some_and(|(address, ip)| self.addresses().record(&address, ip));
        from.iter().for_each(|from| self.record_features(from));
        if let Some(from) = from.and_then(|from| Member::try_from(from).ok()) {
            self.greeted_by()
                .extend(Some(raft_id(&from)).filter(|id| status.members.contains_key(id)));
            if !initialized || self.heeds_greeting(&from) {
                self.record_direct_peer(from);
            }
        }
        let leader = status.leader.and_then(|leader| status.members.get(&leader));
        let group = self.name().map(|group| group.to_string()).unwrap_or_default();
        Ok(Response::new(HelloReply {
            sentinel: Some(self.local_identity()),
            group_features: self.features().0,
            term: status.term,
            voter_count: status.voters.len() as u32,
            initialized: !group.is_empty(),
            members: status.members.values().map(Sentinel::from).collect(),
            leader_id: leader.map(|member| Sentinel::from(member).id).unwrap_or_default(),
            group,
            addresses: if is_direct { self.addresses().recent() } else { Vec::new() },
            known: self.known_peers().iter().map(Sentinel::from).collect(),
        }))
    }

    async fn join(&self, request: Request<Sentinel>) -> RpcResult<JoinReply> {
        let used = self.inner.machine.topology().features_used;
        let features = Features(request.get_ref().features);
        features.check_version().map_err(|error| {
            Status::failed_precondition(format!("this sentinel cannot join: {error}"))
        })?;
        if !features.includes(used) {
            return Err(Status::failed_precondition(format!(
                "the group's log needs the features {used}: upgrade this sentinel"
            )));
        }
        self.record_features(request.get_ref());
        let is_retired = request.get_ref().is_retired;
        let member = Member::try_from(request.into_inner())
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let outcome = if is_retired { self.demote(member).await } else { self.admit(member).await };
        outcome.map_err(|error| match error {
            ProposeError::NotLeader => Status::failed_precondition(error.to_string()),
            other => Status::unavailable(other.to_string()),
        })?;
        Ok(Response::new(JoinReply {}))
    }
}
