//! A cluster client that acts as a session's user.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::Value as Json;
use slotward_deployment::discovery::probe_masters;
use slotward_resp::{ErrorCode, KnownError, Value, encode_command};
use slotward_types::slot_of;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cluster::{Cluster, Mode, Node};
use crate::commands::Commands;
use crate::console::Shared;
use crate::fault::{ApiError, checked};
use crate::info::Info;
use crate::link::{Address, NodeClient, REPLY_TIMEOUT};
use crate::session::Session;

/// TTL of the cached topology.
const TOPOLOGY_TTL: Duration = Duration::from_secs(1);
/// Probing costs one command per slot. A redirect or a failed connection repeats it earlier.
const PROBED_TOPOLOGY_TTL: Duration = Duration::from_secs(60);
/// Maximum number of nodes queried concurrently.
const FAN_OUT_CONCURRENCY: usize = 64;
/// Per-node timeout in a fan-out.
const FAN_OUT_TIMEOUT: Duration = Duration::from_secs(2);

/// A session's client for the cluster.
#[derive(Clone)]
pub(crate) struct UserClient {
    pub(crate) console: Arc<Shared>,
    pub(crate) session: Arc<Session>,
    /// The selected database.
    pub(crate) db: u32,
}

/// The per-node results of a fan-out.
pub(crate) type NodeResults<T> = Vec<(Node, Result<T, ApiError>)>;

impl UserClient {
    /// Connects to the first reachable node and returns its address.
    pub(crate) async fn connect_any(&self) -> Result<Address, ApiError> {
        let known = self.console.known_nodes();
        if !known.is_empty()
            && let Ok(address) = self.first_reachable(&known).await?
        {
            return Ok(address);
        }
        let failures = match self.first_reachable(&self.console.seeds().await).await? {
            Ok(address) => return Ok(address),
            Err(failures) => failures.join("; "),
        };
        Err(ApiError::Node(format!("no cluster node is reachable: {failures}")))
    }

    /// Returns the first reachable address, or the connection errors if none is reachable.
    async fn first_reachable(
        &self,
        nodes: &[Address],
    ) -> Result<Result<Address, Vec<String>>, ApiError> {
        let mut failures = Vec::new();
        for address in nodes {
            match self.link(address).await {
                Ok(link) => {
                    self.return_link(address, link);
                    return Ok(Ok(address.clone()));
                }
                Err(ApiError::Node(text)) => failures.push(text),
                Err(error) => return Err(error),
            }
        }
        Ok(Err(failures))
    }

    /// Returns the topology, briefly cached.
    pub(crate) async fn cluster(&self) -> Result<Arc<Cluster>, ApiError> {
        let mut cached = self.session.cluster.lock().await;
        let ttl =
            |cluster: &Cluster| if cluster.is_probed { PROBED_TOPOLOGY_TTL } else { TOPOLOGY_TTL };
        if let Some((_, cluster)) = cached.as_ref().filter(|(at, it)| at.elapsed() < ttl(it)) {
            return Ok(Arc::clone(cluster));
        }
        let address = self.connect_any().await?;
        let cluster = Arc::new(self.fetch_topology(&address).await?);
        self.console.remember_nodes(&address, &cluster);
        *cached = Some((Instant::now(), Arc::clone(&cluster)));
        Ok(cluster)
    }

    /// Returns the topology, bypassing the cache.
    pub(crate) async fn refresh_cluster(&self) -> Result<Arc<Cluster>, ApiError> {
        *self.session.cluster.lock().await = None;
        self.cluster().await
    }

    /// Fetches the topology from a node.
    async fn fetch_topology(&self, address: &Address) -> Result<Cluster, ApiError> {
        let use_tls = self.console.security.uses_tls();
        if let Value::Bulk(text) = self.reply(address, &["SLOTWARD", "STATUS"]).await? {
            let document: Json = serde_json::from_slice(&text).unwrap_or_default();
            if let Some(cluster) = Cluster::from_status(&document, use_tls) {
                return Ok(cluster);
            }
        }
        // Non-Slotward servers, standalone nodes, and nodes whose sentinels are down.
        match self.reply(address, &["CLUSTER", "NODES"]).await? {
            Value::Error(text) if KnownError::ClusterDisabled.matches(&text) => {}
            Value::Error(text) if ErrorCode::of(&text) == ErrorCode::NoPerm => {
                if !self.is_standalone(address).await? {
                    let why = format!("{text}. The console needs +cluster|nodes to locate keys");
                    let mut link = self.open_link(address).await?;
                    let masters =
                        timeout(REPLY_TIMEOUT, probe_masters(&mut link, &address.to_string()))
                            .await;
                    let masters = masters.map_err(std::io::Error::from).flatten()?;
                    return masters.map(Cluster::from_masters).ok_or(ApiError::Forbidden(why));
                }
            }
            Value::Error(text) => return Err(ApiError::from_reply(text)),
            reply => {
                return Ok(Cluster::from_cluster_nodes(
                    reply.as_str().unwrap_or_default(),
                    address,
                ));
            }
        }
        let info = match self.info_at(address, "replication").await {
            // A user without INFO can still work with the keys of this node.
            Err(ApiError::Forbidden(_)) => Info(String::new()),
            info => info?,
        };
        let master = info.get("master_host").zip(info.number("master_port"));
        if let Some((host, port)) = master.filter(|_| info.get("role") == Some("slave")) {
            let master = Address { host: host.to_owned(), port: port as u16 };
            if let Ok(info) = self.info_at(&master, "replication").await {
                return Ok(Cluster::from_master_info(&info, &master));
            }
        }
        Ok(Cluster::from_master_info(&info, address))
    }

    /// Whether a node runs without cluster mode. `HELLO` needs no permission.
    async fn is_standalone(&self, address: &Address) -> Result<bool, ApiError> {
        let Value::Map(fields) = self.reply(address, &["HELLO"]).await? else { return Ok(false) };
        let mode = fields.iter().find(|(name, _)| name.as_str() == Some("mode"));
        Ok(mode.is_some_and(|(_, mode)| mode.as_str() == Some("standalone")))
    }

    /// The servers' command table.
    pub(crate) async fn commands(&self) -> Result<Arc<Commands>, ApiError> {
        let mut cached = self.console.commands.lock().await;
        if let Some((_, table)) = cached.as_ref().filter(|(at, _)| at.elapsed().as_secs() < 600) {
            return Ok(Arc::clone(table));
        }
        let address = self.connect_any().await?;
        let table = Arc::new(Commands::parse(&self.reply(&address, &["COMMAND"]).await?));
        if !table.is_empty() {
            *cached = Some((Instant::now(), Arc::clone(&table)));
        }
        Ok(table)
    }

    /// Returns a pooled or new connection to the node.
    pub(crate) async fn link(&self, address: &Address) -> Result<NodeClient, ApiError> {
        while let Some(link) = self.session.take_link(address, self.db) {
            // No data is expected, so a readable socket means that the connection was closed.
            let mut byte = [0];
            let read = link.stream().socket().try_read(&mut byte);
            if read.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock) {
                return Ok(link);
            }
        }
        self.open_link(address).await.inspect_err(|_| {
            if let Ok(mut cached) = self.session.cluster.try_lock() {
                cached.take_if(|(_, cluster)| cluster.is_probed);
            }
        })
    }

    async fn open_link(&self, address: &Address) -> Result<NodeClient, ApiError> {
        let mut link = self.console.log_in(address, &self.session.login).await?;
        if self.db != 0 {
            checked(link.request(&["SELECT", &self.db.to_string()]).await?)?;
        }
        Ok(link)
    }

    /// Returns a connection to the pool. Its state must be unchanged.
    pub(crate) fn return_link(&self, address: &Address, link: NodeClient) {
        self.session.return_link(address, self.db, link);
    }

    /// Sends a command. An error reply is returned as a value.
    pub(crate) async fn reply<T: AsRef<[u8]>>(
        &self,
        address: &Address,
        words: &[T],
    ) -> Result<Value, ApiError> {
        let mut link = self.link(address).await?;
        let reply = link.request(words).await.map_err(|error| node_error(address, error))?;
        self.return_link(address, link);
        Ok(reply)
    }

    /// Sends a command. An error reply becomes an `Err`.
    pub(crate) async fn query<T: AsRef<[u8]>>(
        &self,
        node: &Node,
        words: &[T],
    ) -> Result<Value, ApiError> {
        checked(self.reply(&node.address, words).await?)
    }

    /// Pipelines commands and returns their replies.
    pub(crate) async fn pipeline(
        &self,
        address: &Address,
        commands: &[Vec<&[u8]>],
    ) -> Result<Vec<Value>, ApiError> {
        let mut bytes = Vec::new();
        for words in commands {
            encode_command(&mut bytes, words.iter().copied());
        }
        let mut link = self.link(address).await?;
        let replies = exchange(address, &mut link, &bytes, commands.len()).await?;
        self.return_link(address, link);
        Ok(replies)
    }

    /// Fetches a section of a node's `INFO`.
    pub(crate) async fn info(&self, node: &Node, section: &str) -> Result<Info, ApiError> {
        self.info_at(&node.address, section).await
    }

    /// Fetches a section of `INFO` by address.
    pub(crate) async fn info_at(&self, address: &Address, section: &str) -> Result<Info, ApiError> {
        match self.reply(address, &["INFO", section]).await? {
            Value::Error(text) => Err(ApiError::from_reply(text)),
            reply => Ok(Info(reply.as_str().unwrap_or_default().to_owned())),
        }
    }

    /// Queries many nodes, with bounded concurrency and a per-node timeout.
    pub(crate) async fn fan_out<T, A, F>(&self, nodes: Vec<Node>, query: F) -> NodeResults<T>
    where
        T: Send + 'static,
        A: Future<Output = Result<T, ApiError>> + Send + 'static,
        F: Fn(UserClient, Node) -> A,
    {
        let semaphore = Arc::new(Semaphore::new(FAN_OUT_CONCURRENCY));
        let mut tasks = JoinSet::new();
        for (index, node) in nodes.iter().enumerate() {
            let semaphore = Arc::clone(&semaphore);
            let request = query(self.clone(), node.clone());
            tasks.spawn(async move {
                let _permit = semaphore.acquire().await;
                let timed_out = || ApiError::Node("timed out".to_owned());
                let result = timeout(FAN_OUT_TIMEOUT, request).await;
                (index, result.unwrap_or_else(|_| Err(timed_out())))
            });
        }
        let mut result = tasks.join_all().await;
        result.sort_by_key(|(index, _)| *index);
        nodes.into_iter().zip(result).map(|(node, (_, result))| (node, result)).collect()
    }
}

impl Cluster {
    /// The master that owns a key.
    pub(crate) fn owner(&self, key: &[u8]) -> Result<&Node, ApiError> {
        let slot = slot_of(key).get();
        let shard = match self.mode {
            Mode::Cluster => self.shard_of(slot),
            Mode::Group | Mode::Single => self.shards.first(),
        };
        let owner = shard.and_then(|shard| self.node(&shard.master));
        owner.ok_or_else(|| ApiError::Node(format!("no node serves slot {slot}")))
    }
}

/// Sends encoded commands and reads `count` replies.
pub(crate) async fn exchange(
    address: &Address,
    link: &mut NodeClient,
    commands: &[u8],
    count: usize,
) -> Result<Vec<Value>, ApiError> {
    let replies = timeout(REPLY_TIMEOUT, link.pipeline(commands, count)).await;
    replies.map_err(std::io::Error::from).flatten().map_err(|error| node_error(address, error))
}

pub(crate) fn node_error(address: &Address, error: std::io::Error) -> ApiError {
    let is_too_large = error.kind() == std::io::ErrorKind::FileTooLarge;
    let text = format!("{address}: {}", ApiError::from(error).text());
    if is_too_large { ApiError::ReplyTooLarge(text) } else { ApiError::Node(text) }
}
