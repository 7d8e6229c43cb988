//! The configured HTTP port. The HTTP server is in a higher layer than the commands that change the
//! port, so it registers a callback here.

use std::sync::OnceLock;

use slotward_config::Settings;

type BindCallback = Box<dyn Fn(&Settings) -> anyhow::Result<()> + Send + Sync>;

/// Opens the configured port, replacing the previous one.
#[derive(Default)]
pub struct HttpPort(OnceLock<BindCallback>);

impl HttpPort {
    /// Registers the callback.
    pub fn set_bind_callback(
        &self,
        open: impl Fn(&Settings) -> anyhow::Result<()> + Send + Sync + 'static,
    ) {
        assert!(self.0.set(Box::new(open)).is_ok(), "bind callback is already set");
    }

    /// Binds the HTTP port in `settings`, closing the previous listener.
    ///
    /// # Errors
    /// If listening fails. No port is served then.
    pub fn open(&self, settings: &Settings) -> anyhow::Result<()> {
        self.0.get().map_or(Ok(()), |open| open(settings))
    }
}
