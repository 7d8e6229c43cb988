//! A cluster client that acts as a session's user.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::Value as Json;
use slotward_resp::{Value, encode_command};
use slotward_types::slot_of;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cluster::{Cluster, Mode, Node};
use crate::commands::Commands;
use crate::console::Shared;
use crate::fault::Fault;
use crate::info::Info;
use crate::link::{Address, NodeClient, PATIENCE};
use crate::session::Session;

/// TTL of the cached topology.
const CLUSTER_AGE_MAX: Duration = Duration::from_secs(1);
/// Maximum number of nodes queried concurrently.
const AT_ONCE: usize = 64;
/// Per-node timeout in a fan-out.
const EACH_PATIENCE: Duration = Duration::from_secs(2);

/// A session's client for the cluster.
#[derive(Clone)]
pub(crate) struct Visitor {
    pub(crate) console: Arc<Shared>,
    pub(crate) session: Arc<Session>,
}

/// The per-node results of a fan-out.
pub(crate) type Answers<T> = Vec<(Node, Result<T, Fault>)>;

impl Visitor {
    /// Connects to the first reachable node and returns its address.
    pub(crate) async fn greet(&self) -> Result<Address, Fault> {
        let known = self.console.known();
        if !known.is_empty()
            && let Ok(address) = self.first(&known).await?
        {
            return Ok(address);
        }
        let failures = match self.first(&self.console.seeds().await).await? {
            Ok(address) => return Ok(address),
            Err(failures) => failures.join("; "),
        };
        Err(Fault::Node(format!("no cluster node is reachable: {failures}")))
    }

    /// Returns the first reachable address, or the errors of all.
    async fn first(&self, nodes: &[Address]) -> Result<Result<Address, Vec<String>>, Fault> {
        let mut failures = Vec::new();
        for address in nodes {
            match self.link(address).await {
                Ok(link) => {
                    self.session.keep_link(address, link);
                    return Ok(Ok(address.clone()));
                }
                Err(Fault::Node(text)) => failures.push(text),
                Err(fault) => return Err(fault),
            }
        }
        Ok(Err(failures))
    }

    /// Returns the topology, briefly cached.
    pub(crate) async fn cluster(&self) -> Result<Arc<Cluster>, Fault> {
        let mut known = self.session.cluster.lock().await;
        if let Some((_, cluster)) = known.as_ref().filter(|(at, _)| at.elapsed() < CLUSTER_AGE_MAX)
        {
            return Ok(Arc::clone(cluster));
        }
        let address = self.greet().await?;
        let cluster = Arc::new(self.look(&address).await?);
        self.console.remember(&address, &cluster);
        *known = Some((Instant::now(), Arc::clone(&cluster)));
        Ok(cluster)
    }

    /// Returns the topology, bypassing the cache.
    pub(crate) async fn cluster_now(&self) -> Result<Arc<Cluster>, Fault> {
        *self.session.cluster.lock().await = None;
        self.cluster().await
    }

    /// Fetches the topology from a node.
    async fn look(&self, address: &Address) -> Result<Cluster, Fault> {
        let secured = self.console.security.is_on();
        if let Value::Bulk(text) = self.reply(address, &["SLOTWARD", "STATUS"]).await? {
            let document: Json = serde_json::from_slice(&text).unwrap_or_default();
            if let Some(cluster) = Cluster::of_status(&document, secured) {
                return Ok(cluster);
            }
        }
        // Non-Slotward servers, standalone nodes, and nodes whose sentinels are down.
        match self.reply(address, &["CLUSTER", "NODES"]).await? {
            Value::Error(text) if text.contains("cluster support disabled") => {}
            Value::Error(text) => return Err(Fault::of_reply(text)),
            reply => return Ok(Cluster::of_nodes(reply.as_str().unwrap_or_default(), address)),
        }
        let info = match self.info_at(address, "replication").await {
            // A user without INFO can still work with the keys of this node.
            Err(Fault::Forbidden(_)) => Info(String::new()),
            info => info?,
        };
        let master = info.get("master_host").zip(info.number("master_port"));
        if let Some((host, port)) = master.filter(|_| info.get("role") == Some("slave")) {
            let master = Address { host: host.to_owned(), port: port as u16 };
            if let Ok(info) = self.info_at(&master, "replication").await {
                return Ok(Cluster::of_master(&info, &master));
            }
        }
        Ok(Cluster::of_master(&info, address))
    }

    /// The servers' command table.
    pub(crate) async fn commands(&self) -> Result<Arc<Commands>, Fault> {
        let mut known = self.console.commands.lock().await;
        if let Some((_, table)) = known.as_ref().filter(|(at, _)| at.elapsed().as_secs() < 600) {
            return Ok(Arc::clone(table));
        }
        let address = self.greet().await?;
        let table = Arc::new(Commands::parse(&self.reply(&address, &["COMMAND"]).await?));
        if !table.is_empty() {
            *known = Some((Instant::now(), Arc::clone(&table)));
        }
        Ok(table)
    }

    /// A connection to this node.
    pub(crate) async fn link(&self, address: &Address) -> Result<NodeClient, Fault> {
        while let Some(link) = self.session.take_link(address) {
            // No data is expected, so a readable socket means that the connection was closed.
            let mut byte = [0];
            let read = link.stream().socket().try_read(&mut byte);
            if read.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock) {
                return Ok(link);
            }
        }
        self.console.security.log_in(address, self.session.login.as_ref()).await
    }

    /// Sends a command. An error reply is returned as a value.
    pub(crate) async fn reply<T: AsRef<[u8]>>(
        &self,
        address: &Address,
        words: &[T],
    ) -> Result<Value, Fault> {
        let mut link = self.link(address).await?;
        let reply = link.ask(words).await.map_err(|error| of_node(address, error))?;
        self.session.keep_link(address, link);
        Ok(reply)
    }

    /// Sends a command. An error reply becomes an `Err`.
    pub(crate) async fn ask<T: AsRef<[u8]>>(
        &self,
        node: &Node,
        words: &[T],
    ) -> Result<Value, Fault> {
        match self.reply(&node.address, words).await? {
            Value::Error(text) => Err(Fault::of_reply(text)),
            reply => Ok(reply),
        }
    }

    /// Pipelines commands and returns their replies.
    pub(crate) async fn pipeline(
        &self,
        address: &Address,
        commands: &[Vec<&[u8]>],
    ) -> Result<Vec<Value>, Fault> {
        let mut bytes = Vec::new();
        for words in commands {
            encode_command(&mut bytes, words.iter().copied());
        }
        let mut link = self.link(address).await?;
        let exchange = timeout(PATIENCE, link.exchange(&bytes, commands.len())).await;
        let replies = exchange.map_err(std::io::Error::from).flatten();
        let replies = replies.map_err(|error| of_node(address, error))?;
        self.session.keep_link(address, link);
        Ok(replies)
    }

    /// Pipelines commands to the master that owns `key`.
    pub(crate) async fn pipeline_at(
        &self,
        key: &[u8],
        commands: &[Vec<&[u8]>],
    ) -> Result<Vec<Value>, Fault> {
        let mut cluster = self.cluster().await?;
        for _ in 0..2 {
            let replies = self.pipeline(&cluster.owner(key)?.address, commands).await?;
            let has_moved =
                |reply: &Value| matches!(reply, Value::Error(text) if text.starts_with("MOVED "));
            if !replies.iter().any(has_moved) {
                return Ok(replies);
            }
            cluster = self.cluster_now().await?;
        }
        Err(Fault::Node("the key's slot is being moved: try again".to_owned()))
    }

    /// Fetches a section of a node's `INFO`.
    pub(crate) async fn info(&self, node: &Node, section: &str) -> Result<Info, Fault> {
        self.info_at(&node.address, section).await
    }

    /// Fetches a section of `INFO` by address.
    pub(crate) async fn info_at(&self, address: &Address, section: &str) -> Result<Info, Fault> {
        match self.reply(address, &["INFO", section]).await? {
            Value::Error(text) => Err(Fault::of_reply(text)),
            reply => Ok(Info(reply.as_str().unwrap_or_default().to_owned())),
        }
    }

    /// Queries many nodes, with bounded concurrency and a per-node timeout.
    pub(crate) async fn of_each<T, A, F>(&self, nodes: Vec<Node>, ask: F) -> Answers<T>
    where
        T: Send + 'static,
        A: Future<Output = Result<T, Fault>> + Send + 'static,
        F: Fn(Visitor, Node) -> A,
    {
        let (room, mut asking) = (Arc::new(Semaphore::new(AT_ONCE)), JoinSet::new());
        for (index, node) in nodes.iter().enumerate() {
            let (room, asked) = (Arc::clone(&room), ask(self.clone(), node.clone()));
            asking.spawn(async move {
                let _place = room.acquire().await;
                let silent = || Fault::Node("timed out".to_owned());
                let told = timeout(EACH_PATIENCE, asked).await;
                (index, told.unwrap_or_else(|_| Err(silent())))
            });
        }
        let mut told = asking.join_all().await;
        told.sort_by_key(|(index, _)| *index);
        nodes.into_iter().zip(told).map(|(node, (_, told))| (node, told)).collect()
    }
}

impl Cluster {
    /// The master that owns a key.
    pub(crate) fn owner(&self, key: &[u8]) -> Result<&Node, Fault> {
        let slot = slot_of(key).get();
        let shard = match self.mode {
            Mode::Cluster => self.shard_of(slot),
            Mode::Group | Mode::Single => self.shards.first(),
        };
        let owner = shard.and_then(|shard| self.node(&shard.master));
        owner.ok_or_else(|| Fault::Node(format!("no node serves slot {slot}")))
    }
}

fn of_node(address: &Address, error: std::io::Error) -> Fault {
    Fault::Node(format!("{address}: {}", Fault::from(error).text()))
}
