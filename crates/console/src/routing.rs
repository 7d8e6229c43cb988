//! Routes a session's commands with the common cluster client.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use slotward_deployment::{Pipeline, Redirect, Request, Transport, route};
use slotward_resp::{ErrorCode, Value};

use crate::cluster::{Cluster, Node};
use crate::fault::ApiError;
use crate::link::{Address, KeyLink};
use crate::user_client::UserClient;

/// Time for the target of a slot move to learn of it.
const ASK_DELAY: Duration = Duration::from_millis(5);

/// The route of one API request's commands.
pub(crate) struct Route<'c> {
    client: &'c UserClient,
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

impl<'c> Route<'c> {
    /// A route that starts at `node`.
    pub(crate) fn new(client: &'c UserClient, cluster: Arc<Cluster>, node: Node) -> Route<'c> {
        Route { client, cluster, is_fresh: false, node, is_asking: false, reuses_links: true }
    }

    async fn to_owner(client: &'c UserClient, key: &[u8]) -> Result<Route<'c>, ApiError> {
        let cluster = client.cluster().await?;
        let owner = cluster.owner(key)?.clone();
        Ok(Route::new(client, cluster, owner))
    }

    /// Runs the requests. Error replies other than redirects are returned as values.
    pub(crate) async fn run(&mut self, requests: &[Request]) -> Result<Vec<Value>, ApiError> {
        let replies = route(self, requests).await?;
        if replies.iter().filter_map(Value::error_code).any(ErrorCode::is_redirect) {
            return Err(ApiError::Node("the key's slot is being moved: try again".to_owned()));
        }
        Ok(replies)
    }
}

impl Transport for Route<'_> {
    type Request = Request;
    type Error = ApiError;

    fn owner(&self, _: &Request) -> Result<Cow<'_, str>, ApiError> {
        Ok(self.node.address.to_string().into())
    }

    async fn send(&mut self, pipelines: &[Pipeline<'_, Request>]) -> Result<Vec<Value>, ApiError> {
        self.is_fresh = false;
        let mut outcomes = Vec::new();
        for pipeline in pipelines {
            let address = Address::parse(&pipeline.address).ok_or_else(|| {
                ApiError::Node(format!("{} is not a valid address", pipeline.address))
            })?;
            let bytes = pipeline.encode();
            let count = pipeline.reply_count();
            let replies = self.client.exchange(&address, &bytes, count, self.reuses_links).await?;
            outcomes.extend(pipeline.outcomes(replies));
        }
        Ok(outcomes)
    }

    /// The user's password goes only to nodes of the topology, whatever address a reply names.
    async fn follow(&mut self, redirect: Redirect) -> Result<Option<String>, ApiError> {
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
