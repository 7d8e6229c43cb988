//! A temporary file of messages, written and read off the event loop.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::marker::PhantomData;
use std::sync::Arc;

use anyhow::Context;
use serde::Serialize;
use serde::de::DeserializeOwned;
use slotward_regions::frame::{self, Codec};
use slotward_tasks::spawn_blocking;

use crate::node::Node;
use crate::replication::spool_file;

/// Write all messages, call [`Spool::rewind`], then read them.
pub(super) struct Spool<T> {
    file: Arc<File>,
    unread: u64,
    messages: PhantomData<T>,
}

impl<T: Serialize + DeserializeOwned + Send + 'static> Spool<T> {
    pub(super) fn new(node: &Node) -> anyhow::Result<Spool<T>> {
        let file =
            spool_file(&node.live.load().settings.dir).context("cannot create a temporary file")?;
        Ok(Spool { file: Arc::new(file), unread: 0, messages: PhantomData })
    }

    pub(super) async fn write(&mut self, message: T) -> anyhow::Result<()> {
        let mut file = self.file.clone();
        self.unread += 1;
        spawn_blocking(move || file.write_all(&frame::encode(&message, Codec::Lz4)))
            .await?
            .context("cannot write a temporary file")
    }

    pub(super) fn rewind(&mut self) -> io::Result<()> {
        self.file.rewind()
    }

    pub(super) async fn read(&mut self) -> anyhow::Result<Option<T>> {
        let (mut file, Some(unread)) = (self.file.clone(), self.unread.checked_sub(1)) else {
            return Ok(None);
        };
        self.unread = unread;
        spawn_blocking(move || frame::read(&mut file).map(Some))
            .await?
            .context("cannot read a temporary file")
    }

    /// Reads all messages on the calling thread.
    pub(super) fn into_blocking_iter(mut self) -> impl Iterator<Item = io::Result<T>> {
        (0..self.unread).map(move |_| frame::read(&mut self.file))
    }
}
