//! A temporary file of messages, written and read off the event loop.

use std::io::{self, Read};
use std::marker::PhantomData;
use std::sync::Arc;

use anyhow::Context;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use slotward_encryption::SpoolFile;
use slotward_engine::Node;
use slotward_regions::frame::{self, Codec};
use slotward_storage::spool::spool_file;
use slotward_tasks::spawn_blocking;

/// Write all messages, call [`Spool::rewind`], then read them.
pub(super) struct Spool<T> {
    file: Arc<SpoolFile>,
    reader: Arc<Mutex<Box<dyn Read + Send>>>,
    unread: u64,
    messages: PhantomData<T>,
}

impl<T: Serialize + DeserializeOwned + Send + 'static> Spool<T> {
    pub(super) fn new(node: &Node) -> anyhow::Result<Spool<T>> {
        let file =
            spool_file(&node.live.load().settings.dir).context("cannot create a temporary file")?;
        let reader: Box<dyn Read + Send> = Box::new(io::empty());
        let reader = Arc::new(Mutex::new(reader));
        Ok(Spool { file: Arc::new(file), reader, unread: 0, messages: PhantomData })
    }

    pub(super) async fn write(&mut self, message: T) -> anyhow::Result<()> {
        let file = self.file.clone();
        self.unread += 1;
        spawn_blocking(move || file.append(&frame::encode(&message, Codec::Lz4)))
            .await?
            .context("cannot write a temporary file")
    }

    pub(super) fn rewind(&mut self) -> io::Result<()> {
        *self.reader.lock() = self.file.reader()?;
        Ok(())
    }

    pub(super) async fn read(&mut self) -> anyhow::Result<Option<T>> {
        let Some(unread) = self.unread.checked_sub(1) else { return Ok(None) };
        let reader = Arc::clone(&self.reader);
        self.unread = unread;
        spawn_blocking(move || frame::read(&mut *reader.lock()).map(Some))
            .await?
            .context("cannot read a temporary file")
    }

    /// Reads all messages on the calling thread.
    pub(super) fn into_blocking_iter(self) -> impl Iterator<Item = io::Result<T>> {
        (0..self.unread).map(move |_| frame::read(&mut *self.reader.lock()))
    }
}
