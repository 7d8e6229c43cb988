//! The active TLS configuration, and outgoing TLS connections. Incoming ones are in
//! `connections::tls`.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use slotward_auth::{Connector, Keyring};
use slotward_config::Settings;
use slotward_runtime::clock;
use slotward_runtime::stream::Stream;
use slotward_tls::{Reloader, Session, Tls, TlsSocket};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

/// Minimum interval between warnings about failed handshakes.
const LOG_INTERVAL_MS: u64 = 10_000;

/// The node's certificates and keys.
#[derive(Debug)]
pub struct Security {
    /// The active TLS configuration.
    pub tls: Arc<Tls>,
    /// The handshake threads, once started, and their accept loops.
    pub accept_runtime: Mutex<Option<AcceptRuntime>>,
    /// Failed handshakes.
    pub failures: HandshakeFailures,
    reloader: Mutex<Reloader>,
    /// The expiry time of the certificates of `region-port`, or 0.
    pub region_cert_expires_at: AtomicU64,
    /// The keys for member authentication.
    pub keyring: Arc<Keyring>,
    /// Their version in the sentinels' Raft log.
    pub keys_version: AtomicU64,
}

/// The runtimes that perform TLS handshakes. The first also accepts the connections.
#[derive(Debug)]
pub struct AcceptRuntime {
    /// The runtimes.
    pub handles: Vec<Handle>,
    /// The tasks that accept connections.
    pub accept_loops: Vec<AbortHandle>,
}

/// Rate-limits the logging of failed handshakes, which any peer can cause.
#[derive(Debug, Default)]
pub struct HandshakeFailures {
    suppressed_count: AtomicU64,
    logged_at_ms: AtomicU64,
}

impl Security {
    /// The earliest certificate expiry time, in Unix seconds; `None` if no port uses TLS.
    pub fn cert_expires_at(&self) -> Option<u64> {
        let region = Some(self.region_cert_expires_at.load(Ordering::Relaxed)).filter(|at| *at > 0);
        self.tls.configs().map(|configs| configs.expires_at).into_iter().chain(region).min()
    }

    /// Loads the TLS configuration from the settings.
    ///
    /// # Errors
    /// If TLS is enabled and a file is missing or invalid.
    pub fn new(settings: &Settings) -> anyhow::Result<Security> {
        let reloader = Mutex::new(Reloader::new(settings));
        Ok(Security {
            tls: Tls::new(settings)?,
            accept_runtime: Mutex::default(),
            failures: HandshakeFailures::default(),
            reloader,
            region_cert_expires_at: AtomicU64::new(0),
            keyring: Arc::default(),
            keys_version: AtomicU64::new(0),
        })
    }

    /// The TLS configuration for connections to sentinels, if they use TLS.
    pub fn cluster_tls(&self, settings: &Settings) -> Option<Arc<Tls>> {
        settings.tls_cluster.then(|| self.tls.clone())
    }

    /// Opens connections to sentinels.
    pub fn connector(&self, settings: &Settings) -> Connector {
        Connector {
            tls: self.cluster_tls(settings),
            optional_tls: Some(Arc::clone(&self.tls)),
            keyring: Arc::clone(&self.keyring),
        }
    }

    /// Reloads changed files, if a check is due.
    pub fn tick(&self, settings: &Settings) {
        self.reloader.lock().tick(&self.tls, settings);
    }

    /// Connects to another server, over TLS if `use_tls`, from the address `source` if that is not
    /// empty.
    ///
    /// # Errors
    /// If the connection or the TLS handshake fails.
    pub async fn connect(
        &self,
        source: &str,
        use_tls: bool,
        (host, port): (&str, u16),
    ) -> io::Result<Stream> {
        let source = (!source.is_empty()).then(|| source.parse()).transpose();
        let stream = slotward_net::connect(host, port, source.map_err(io::Error::other)?).await?;
        stream.set_nodelay(true)?;
        if !use_tls {
            return Ok(Stream::Tcp(stream));
        }
        let configs = self.tls.configs().ok_or_else(|| io::Error::other("TLS is off"))?;
        let mut session =
            Session::client(configs.client.clone(), host).map_err(io::Error::other)?;
        session.handshake(&stream).await?;
        Ok(Stream::Tls(Box::new(TlsSocket::new(stream, session))))
    }
}

impl HandshakeFailures {
    /// Records a failed handshake.
    pub fn record(&self, peer: SocketAddr, error: &io::Error) {
        let count = self.suppressed_count.fetch_add(1, Ordering::Relaxed) + 1;
        let now = clock::boot_now().0;
        let logged_at_ms = self.logged_at_ms.load(Ordering::Relaxed);
        tracing::debug!(%peer, %error, "TLS handshake failed");
        if logged_at_ms == 0 || now.saturating_sub(logged_at_ms) > LOG_INTERVAL_MS {
            self.logged_at_ms.store(now.max(1), Ordering::Relaxed);
            self.suppressed_count.store(0, Ordering::Relaxed);
            tracing::warn!(
                "Error accepting a client connection: {error} (addr={peer}, {count} since the last \
                 such line)"
            );
        }
    }
}
