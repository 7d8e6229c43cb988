//! Routes a session's commands over connections that it borrows from the session's pool.

use std::sync::Arc;
use std::time::Duration;

use slotward_deployment::{Connector, Deployment, Error, Policy, Redirect, Request};
use slotward_resp::{ErrorCode, Value};

use crate::cluster::{Cluster, Node};
use crate::fault::ApiError;
use crate::link::{Address, KeyLink, NodeClient};
use crate::user_client::{UserClient, exchange};

/// Time for the target of a slot move to learn of it.
const ASK_DELAY: Duration = Duration::from_millis(5);

/// The route of one API request's commands.
#[derive(Clone)]
pub(crate) struct Route {
    client: UserClient,
    cluster: Arc<Cluster>,
    /// Whether the topology was fetched after the last replies.
    is_fresh: bool,
    /// The node that got the last commands, or will get the first.
    pub(crate) node: Node,
    /// Whether the last redirect was an `ASK`.
    is_asking: bool,
    /// Whether the commands leave a connection fit for the pool.
    pub(crate) reuses_links: bool,
}

impl Route {
    /// A route that starts at `node`.
    pub(crate) fn new(client: &UserClient, cluster: Arc<Cluster>, node: Node) -> Route {
        let client = client.clone();
        Route { client, cluster, is_fresh: false, node, is_asking: false, reuses_links: true }
    }

    async fn to_owner(client: &UserClient, key: &[u8]) -> Result<Route, ApiError> {
        let cluster = client.cluster().await?;
        let owner = cluster.owner(key)?.clone();
        Ok(Route::new(client, cluster, owner))
    }

    /// Runs the requests. Error replies other than redirects are returned as values.
    pub(crate) async fn run(&mut self, requests: &[Request]) -> Result<Vec<Value>, ApiError> {
        let start = self.node.address.to_string();
        let mut deployment = Deployment::new(self.clone(), Policy::default());
        let replies = deployment.run_at(&start, requests).await;
        if self.reuses_links {
            for (_, PooledLink { address, link }) in deployment.take_links() {
                self.client.return_link(&address, link);
            }
        }
        *self = deployment.connector;
        let replies = replies.map_err(|error| match error {
            Error::Connector(error) => error,
            Error::NoMaster(slot) => ApiError::Node(format!("no node serves slot {slot}")),
            Error::Select { refusal, .. } | Error::Refused(refusal) => {
                ApiError::from_reply(refusal.text)
            }
        })?;
        if replies.iter().filter_map(Value::error_code).any(ErrorCode::is_redirect) {
            return Err(ApiError::Node("the key's slot is being moved: try again".to_owned()));
        }
        Ok(replies)
    }
}

/// A connection that a route has taken from the session's pool.
pub(crate) struct PooledLink {
    address: Address,
    link: NodeClient,
}

impl Connector for Route {
    type Link = PooledLink;
    type Error = ApiError;

    async fn open(&mut self, address: &str) -> Result<PooledLink, ApiError> {
        let address = Address::parse(address)
            .ok_or_else(|| ApiError::Node(format!("{address} is not a valid address")))?;
        let link = self.client.link(&address).await?;
        Ok(PooledLink { address, link })
    }

    async fn exchange(
        &mut self,
        _: &str,
        pooled: &mut PooledLink,
        commands: &[u8],
        count: usize,
    ) -> Result<Vec<Value>, ApiError> {
        self.is_fresh = false;
        exchange(&pooled.address, &mut pooled.link, commands, count).await
    }

    /// The user's password goes only to nodes of the topology, whatever address a reply names.
    async fn follow(&mut self, redirect: &Redirect) -> Result<Option<String>, ApiError> {
        let named = Address::parse(&redirect.address);
        let find = |cluster: &Cluster| cluster.node_at(named.as_ref()?).cloned();
        if !self.is_fresh {
            if !redirect.is_ask || find(&self.cluster).is_none() {
                self.cluster = self.client.refresh_cluster().await?;
            } else {
                tokio::time::sleep(ASK_DELAY).await;
            }
            self.is_fresh = true;
        }
        let mut target = find(&self.cluster);
        if target.is_none() && !redirect.is_ask {
            // A node may announce a host name in redirects, and an IP address in the topology.
            let shard = self.cluster.shard_of(redirect.slot.get());
            target = shard.and_then(|shard| self.cluster.node(&shard.master)).cloned();
        }
        let Some(target) = target else { return Ok(None) };
        self.node = target;
        self.is_asking = redirect.is_ask;
        Ok(Some(self.node.address.to_string()))
    }
}

impl UserClient {
    /// Returns a connection to the node that holds `key`.
    pub(crate) async fn link_to_key(&self, key: &[u8]) -> Result<KeyLink, ApiError> {
        let mut route = Route::to_owner(self, key).await?;
        route.run(&[Request::new(key, &[b"TYPE", key])]).await?;
        let link = self.link(&route.node.address).await?;
        let link = link.with_max_reply_bytes(self.console.value_bytes_max);
        Ok(KeyLink { link, needs_asking: route.is_asking })
    }

    /// Pipelines reads to the master that holds `key`.
    pub(crate) async fn pipeline_to_owner(
        &self,
        key: &[u8],
        commands: &[Vec<&[u8]>],
    ) -> Result<Vec<Value>, ApiError> {
        let requests: Vec<_> = commands.iter().map(|words| Request::new(key, words)).collect();
        Route::to_owner(self, key).await?.run(&requests).await
    }
}
