//! The connection to the target of `MIGRATE`.

use std::time::Duration;

use slotward_client::RespClient;
use slotward_commands::CmdError;
use slotward_engine::Node;
use slotward_engine::commands::call::NodeCall;
use slotward_engine::state::fencing::Token;
use slotward_resp::{Value, encode_command};
use slotward_tls::Wire;
use tokio::time::timeout;

use super::Options;
use super::transfer::SerializedKey;
use crate::Cluster;
use crate::cached_sockets::Purpose;

const NOT_CONNECTED: CmdError = CmdError::text("IOERR error or timeout connecting to the client");
const NO_REPLY: CmdError = CmdError::text("IOERR error or timeout reading from target instance");

/// The target server.
pub(super) struct Target {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) db: i64,
    pub(super) timeout: Duration,
    /// Whether to block the worker thread, as required in a transaction or script.
    pub(super) blocking: bool,
}

/// Wraps an error reply from the target.
pub(super) fn target_error(text: &str) -> CmdError {
    CmdError::Other(format!("ERR Target instance replied with error: {text}").into())
}

impl Target {
    /// Sends keys, and returns the reply to each.
    pub(super) async fn send(
        &self,
        call: &NodeCall<'_>,
        options: &Options,
        keys: &[SerializedKey],
    ) -> Result<Vec<Value>, CmdError> {
        let node = &**call.node;
        let fencing_token = self.fencing_token(call);
        let request = self.encode_request(node, options, fencing_token, keys);
        let login_len = usize::from(options.credentials.is_some());
        let select_at = login_len + usize::from(fencing_token.is_some());
        let first_key = select_at + 1;
        let purpose = match call.check_member_permissions() {
            Ok(()) => Purpose::Migrate,
            Err(_) => Purpose::RestrictedMigrate,
        };
        // A restricted user gets neither the user of this node's certificate, nor the login of an
        // earlier `MIGRATE`. Nor do keys that follow a failed `AUTH`.
        let logs_out = purpose == Purpose::RestrictedMigrate
            || (options.credentials.is_some() && call.live.settings.tls_cluster);
        let exchange =
            || self.exchange(node, (purpose, logs_out), &request, first_key + keys.len());
        let mut replies = if self.blocking { block_on(exchange) } else { exchange().await }?;
        // Ignore the reply to the fencing token: older nodes do not support it.
        for reply in replies[..login_len].iter().chain([&replies[select_at]]) {
            if let Value::Error(text) = reply {
                return Err(target_error(text));
            }
        }
        Ok(replies.split_off(first_key))
    }

    async fn exchange(
        &self,
        node: &Node,
        (purpose, logs_out): (Purpose, bool),
        request: &[u8],
        replies: usize,
    ) -> Result<Vec<Value>, CmdError> {
        // Cached sockets belong to the runtimes of the workers.
        let cache = (!self.blocking).then_some(&node.subsystem::<Cluster>().cached_sockets);
        let mut cached = cache.and_then(|cache| cache.take(purpose, &self.host, self.port));
        loop {
            let was_cached = cached.is_some();
            let mut client = match cached.take() {
                Some(stream) => RespClient::new(stream, self.timeout),
                None => self.connect(node).await?,
            };
            let exchange = async {
                if logs_out {
                    client.log_out().await?;
                }
                client.pipeline(request, replies).await
            };
            match timeout(self.timeout, exchange).await {
                Ok(Ok(replies)) => {
                    if let Some(cache) = cache {
                        cache.put(purpose, &self.host, self.port, client.into_parts().0);
                    }
                    return Ok(replies);
                }
                // The cached connection may have been closed while idle. Retry on a new one.
                Ok(Err(_)) if was_cached => {}
                _ => {
                    node.cluster.moves.fencing.on_timeout();
                    return Err(NO_REPLY);
                }
            }
        }
    }

    async fn connect(&self, node: &Node) -> Result<RespClient<Wire>, CmdError> {
        let tls = node.network.security.cluster_tls(&node.live.load().settings);
        let address = (self.host.as_str(), self.port);
        RespClient::connect(tls.as_deref(), address, self.timeout, self.timeout)
            .await
            .map_err(|_| NOT_CONNECTED)
    }

    /// The fencing token, if the target may be a node of this cluster.
    fn fencing_token(&self, call: &NodeCall<'_>) -> Option<Token> {
        let map = call.node.cluster.slot_map.load();
        let mut ports = map
            .topology()
            .nodes
            .values()
            .flat_map(|node| [node.port_for(false), node.port_for(true)]);
        let source =
            map.me().filter(|_| call.node.is_cluster() && ports.any(|port| port == self.port))?;
        Some(Token {
            source,
            epoch: call.role.epoch(),
            attempt: call.node.cluster.moves.fencing.attempt(),
        })
    }

    fn encode_request(
        &self,
        node: &Node,
        options: &Options,
        fencing_token: Option<Token>,
        keys: &[SerializedKey],
    ) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some((user, password)) = &options.credentials {
            let argv = [Some(&b"AUTH"[..]), user.as_deref(), Some(password)];
            let argv: Vec<&[u8]> = argv.into_iter().flatten().collect();
            encode_command(&mut out, argv);
        }
        if let Some(Token { source, epoch, attempt }) = fencing_token {
            let argv = [
                "SLOTWARD",
                "FENCE",
                &source.to_string(),
                &epoch.0.to_string(),
                &attempt.to_string(),
            ];
            encode_command(&mut out, argv.map(str::as_bytes));
        }
        // After the fence, which admits a connection beyond the target's `maxclients`.
        encode_command(&mut out, [&b"SELECT"[..], self.db.to_string().as_bytes()]);
        let name: &[u8] = if node.is_cluster() { b"RESTORE-ASKING" } else { b"RESTORE" };
        for dumped in keys {
            // If the key was deleted locally, restore it with a past expiry time, which deletes the
            // target's copy.
            let ttl = dumped.ttl_ms.unwrap_or(1).to_string();
            let mut argv = vec![name, &dumped.key.name, ttl.as_bytes(), &dumped.payload];
            argv.extend((options.replace || dumped.key.was_sent).then_some(&b"REPLACE"[..]));
            argv.extend(dumped.ttl_ms.is_none().then_some(&b"ABSTTL"[..]));
            encode_command(&mut out, argv);
        }
        out
    }
}

/// Runs a future on a dedicated runtime, blocking the calling thread.
fn block_on<T: Send, F: Future<Output = Result<T, CmdError>>>(
    start: impl FnOnce() -> F + Send,
) -> Result<T, CmdError> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|_| NOT_CONNECTED)?;
        let outcome = runtime.block_on(start());
        // A name lookup may outlast the timeout.
        runtime.shutdown_background();
        outcome
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("migrate".into()).spawn_scoped(scope, run);
        thread.map_err(|_| NOT_CONNECTED)?.join().expect("the exchange does not panic")
    })
}
