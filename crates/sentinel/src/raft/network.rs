//! Raft RPC transport. Each peer has two lazily connected channels, for small and for large
//! messages, so that heartbeats and votes avoid head-of-line blocking.
//!
//! Only an unreachable peer makes openraft back off; it may retry other errors immediately.
//! Timeouts are enforced here, based on message size and RTT. They grow while a peer is late, as
//! with a slow disk.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::future::Future;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use openraft::OptionalSend;
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use slotward_auth::Connector;
use slotward_proto::raft::raft_client::RaftClient;
use slotward_proto::raft::{RaftMessage, SnapshotPiece};
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

use super::formation::GroupId;
use super::host::{self, Link};
use super::messages::{AppendReply, Candidacy};
use super::rtt::{RttTracker, rpc_timeout};
use super::scaled_clock;
use super::{Member, RaftId, TypeConfig};

/// Size of a snapshot chunk.
const CHUNK_BYTES: usize = 1 << 20;
/// Maximum message size on the small channel.
const SMALL_BYTES: usize = 16 << 10;
/// Timeout for installing a snapshot, excluding transfer time.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time added to the timeouts for a peer that has been late.
const GRACE_PERIOD_MAX: Duration = Duration::from_secs(10);
/// The delay before contacting an unreachable member again.
const BACKOFF: slotward_types::Backoff =
    slotward_types::Backoff::new(Duration::from_millis(50), Duration::from_millis(500));

/// Opens channels to the other members, one per address.
#[derive(Clone, Default)]
pub(crate) struct Network {
    id: RaftId,
    group: Arc<OnceLock<GroupId>>,
    pub(super) connector: Connector,
    channels: Arc<Mutex<BTreeMap<(String, SizeClass), Link>>>,
    observed_addresses: Arc<Mutex<BTreeMap<RaftId, String>>>,
    pub(super) rtts: RttTracker,
}

/// A channel's message size class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SizeClass {
    Small,
    Large,
}

impl SizeClass {
    fn of(bytes: usize) -> SizeClass {
        if bytes <= SMALL_BYTES { SizeClass::Small } else { SizeClass::Large }
    }
}

impl Network {
    /// Creates the transport for member `id`. `group` is set when the member joins a group.
    pub(crate) fn new(id: RaftId, group: Arc<OnceLock<GroupId>>, connector: Connector) -> Self {
        let (channels, observed_addresses, rtts) = Default::default();
        Network { id, group, connector, channels, observed_addresses, rtts }
    }

    /// Records the gRPC address at which a member just replied, or to which it has moved. It
    /// overrides the address in the log, since addresses change on restart and updating the log requires connectivity.
    pub(crate) fn record_address(&self, id: RaftId, grpc: &str) {
        self.observed_addresses
            .lock()
            .expect("the lock is not poisoned")
            .insert(id, grpc.to_owned());
    }

    fn address_of(&self, id: RaftId, node: &Member) -> String {
        let addresses = self.observed_addresses.lock().expect("the lock is not poisoned");
        addresses.get(&id).unwrap_or(&node.grpc).clone()
    }

    /// Returns the shared channel to this address.
    pub(super) fn channel(&self, grpc: &str) -> Result<Link, tonic::transport::Error> {
        self.channel_for(grpc, SizeClass::Small)
    }

    fn channel_for(&self, grpc: &str, size: SizeClass) -> Result<Link, tonic::transport::Error> {
        let mut channels = self.channels.lock().expect("the lock is not poisoned");
        let key = (grpc.to_owned(), size);
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let channel = host::open_link(grpc, &self.connector)?;
        channels.insert(key, channel.clone());
        Ok(channel)
    }
}

/// Creates a channel that connects lazily and reconnects automatically.
pub(crate) fn open_channel(
    grpc: &str,
    connector: &Connector,
) -> Result<Channel, tonic::transport::Error> {
    let endpoint = Endpoint::from_shared(format!("http://{grpc}"))?
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(Duration::from_secs(2))
        .keep_alive_while_idle(true);
    Ok(endpoint.connect_with_connector_lazy(connector.clone()))
}

/// Whether the call failed to connect, and so certainly had no effect.
pub(crate) fn is_connect_error(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: RaftId, node: &Member) -> Peer {
        Peer { network: self.clone(), target, node: node.clone(), grace_period: Duration::ZERO }
    }
}

/// The RPC client for one member.
pub(crate) struct Peer {
    network: Network,
    target: RaftId,
    node: Member,
    /// Added to the timeouts. It grows with each timeout, and shrinks with each prompt reply.
    grace_period: Duration,
}

type RpcError = RPCError<TypeConfig>;
type RpcResult = Result<Response<RaftMessage>, Status>;

impl Peer {
    fn message<T: Serialize>(&self, value: &T) -> Result<RaftMessage, RpcError> {
        let payload = encode(value).map_err(network_error)?;
        Ok(RaftMessage { to: self.target, payload: payload.into(), group: self.group()? })
    }

    fn client(&self, size: SizeClass) -> Result<RaftClient<Link>, RpcError> {
        let grpc = self.network.address_of(self.target, &self.node);
        let channel = self.network.channel_for(&grpc, size).map_err(|error| {
            let why = format!("{grpc} cannot be used as an address: {error}");
            RPCError::Unreachable(Unreachable::from_string(why))
        })?;
        Ok(RaftClient::new(channel))
    }

    /// Makes a unary call.
    async fn unary<R: DeserializeOwned>(
        &mut self,
        action: RPCTypes,
        value: &impl Serialize,
        call: impl AsyncFnOnce(&mut RaftClient<Link>, RaftMessage) -> RpcResult,
    ) -> Result<R, RpcError> {
        let message = self.message(value)?;
        let bytes = message.payload.len();
        let mut client = self.client(SizeClass::of(bytes))?;
        self.await_reply(action, (bytes, Duration::ZERO), call(&mut client, message)).await
    }

    fn group(&self) -> Result<String, RpcError> {
        let group =
            self.network.group.get().ok_or_else(|| network_error("not a member of a group yet"))?;
        Ok(group.to_string())
    }

    /// Awaits a reply, with the timeout for a request of `bytes` plus `extra`.
    async fn await_reply<R: DeserializeOwned>(
        &mut self,
        action: RPCTypes,
        (bytes, extra): (usize, Duration),
        call: impl Future<Output = RpcResult>,
    ) -> Result<R, RpcError> {
        let usual = rpc_timeout(bytes, self.network.rtts.get(self.target));
        // openraft creates a client per vote request, so those get no grace period.
        let factor = if action == RPCTypes::Vote { scaled_clock::backoff() } else { 1 };
        let limit = usual * factor + extra + self.grace_period;
        let started = Instant::now();
        let reply = tokio::time::timeout(limit, call).await;
        self.grace_period = match reply {
            Ok(_) => started.elapsed().max(self.grace_period * 3 / 4),
            Err(_) => limit,
        }
        .min(GRACE_PERIOD_MAX);
        match reply {
            Ok(Ok(response)) => decode(&response.get_ref().payload).map_err(network_error),
            Ok(Err(status)) if is_connect_error(&status) => {
                Err(RPCError::Unreachable(Unreachable::from_string(status.message())))
            }
            Ok(Err(status)) => Err(network_error(status.message())),
            Err(_) => Err(RPCError::Timeout(Timeout {
                action,
                id: self.network.id,
                target: self.target,
                timeout: limit,
            })),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let reply: AppendReply =
            self.unary(RPCTypes::AppendEntries, &rpc, RaftClient::append_entries).await?;
        let result = reply.into_result(rpc.prev_log_id, rpc.last_log_id());
        result.ok_or_else(|| network_error("the reply does not fit the request"))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.unary(RPCTypes::Vote, &Candidacy::from(rpc), RaftClient::vote).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.unary(RPCTypes::Vote, &Candidacy::from(rpc), RaftClient::pre_vote).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, Vec<u8>>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut client = self.client(SizeClass::Large)?;
        let timeout_params = (snapshot.snapshot.len(), INSTALL_TIMEOUT);
        let head = encode(&(vote, snapshot.meta)).map_err(network_error)?;
        let snapshot_chunks =
            snapshot_chunks(self.target, &self.group()?, head, &snapshot.snapshot);
        let call = client.install_snapshot(Request::new(tokio_stream::iter(snapshot_chunks)));
        tokio::select! {
            response = self.await_reply(RPCTypes::InstallSnapshot, timeout_params, call) => Ok(response?),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        self.unary(RPCTypes::TransferLeader, &request, RaftClient::transfer_leader).await
    }

    fn backoff(&self) -> Option<Backoff> {
        let mut backoff = BACKOFF;
        Some(Backoff::new(std::iter::repeat_with(move || backoff.next_delay())))
    }
}

fn snapshot_chunks(to: RaftId, group: &str, head: Vec<u8>, data: &[u8]) -> Vec<SnapshotPiece> {
    let chunk = |head: Vec<u8>, data: &[u8]| SnapshotPiece {
        to,
        group: group.to_owned(),
        head: head.into(),
        data: data.to_vec().into(),
    };
    let mut snapshot_chunks = vec![chunk(head, &[])];
    snapshot_chunks.extend(data.chunks(CHUNK_BYTES).map(|data| chunk(Vec::new(), data)));
    snapshot_chunks
}

fn network_error(why: impl ToString) -> RpcError {
    RPCError::Network(NetworkError::from_string(why))
}

/// Encodes a Raft message.
pub(crate) fn encode<T: Serialize>(value: &T) -> std::io::Result<Vec<u8>> {
    postcard::to_vec(value).map_err(std::io::Error::other)
}

/// Decodes a Raft message.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> std::io::Result<T> {
    postcard::from_bytes(bytes).map_err(std::io::Error::other)
}
