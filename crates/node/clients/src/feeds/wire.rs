//! The two directions of a feed's connection.

use std::io;

use parking_lot::Mutex;
use slotward_resp::{ReplyDecoder, Value};
use slotward_runtime::stream::Stream;
use slotward_runtime::working_memory::WorkingMemory;
use tokio::sync::Notify;

const READ_BYTES: usize = 64 << 10;

/// Encoded messages. No keys are evicted for them, since each eviction may add another.
#[derive(Debug, Default)]
struct Buffer {
    bytes: Vec<u8>,
    memory: WorkingMemory,
}

/// The messages that wait to be sent. Any thread may add to them.
#[derive(Debug)]
pub struct Outbox {
    /// `None` once the limit has been exceeded.
    buffer: Mutex<Option<Buffer>>,
    bytes_max: usize,
    filled: Notify,
    overflowed: Notify,
}

impl Outbox {
    /// An outbox that fails when more than `bytes_max` are waiting.
    pub fn new(bytes_max: usize) -> Outbox {
        Outbox {
            buffer: Mutex::new(Some(Buffer::default())),
            bytes_max,
            filled: Notify::new(),
            overflowed: Notify::new(),
        }
    }

    /// Adds a message.
    pub fn put(&self, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut guard = self.buffer.lock();
        let Some(Buffer { bytes, memory }) = guard.as_mut() else { return };
        if bytes.is_empty() {
            self.filled.notify_one();
        }
        encode(bytes);
        memory.set(bytes.capacity());
        if bytes.len() > self.bytes_max {
            *guard = None;
            self.overflowed.notify_one();
        }
    }

    /// The memory of the waiting messages.
    pub fn capacity(&self) -> usize {
        self.buffer.lock().as_ref().map_or(0, |buffer| buffer.bytes.capacity())
    }

    /// Sends the messages, until that fails or the limit is exceeded.
    pub async fn send_to(&self, stream: &Stream) -> io::Error {
        let sending = async {
            loop {
                self.filled.notified().await;
                let buffer = self.buffer.lock().as_mut().map(std::mem::take).unwrap_or_default();
                if let Err(error) = stream.write_all(&buffer.bytes).await {
                    return error;
                }
            }
        };
        tokio::select! {
            error = sending => error,
            () = self.overflowed.notified() => {
                io::Error::other("its unsent messages exceed cluster-link-sendbuf-limit")
            }
        }
    }
}

/// Splits the input of a feed's connection into messages.
pub struct MessageReader {
    decoder: ReplyDecoder,
    chunk: Box<[u8]>,
}

impl MessageReader {
    /// Starts with the input that was read together with the handshake.
    pub fn new(unread: &[u8]) -> MessageReader {
        // Enough for the longest key.
        const MESSAGE_BYTES_MAX: usize = 1 << 30;
        let mut decoder = ReplyDecoder::new(MESSAGE_BYTES_MAX);
        decoder.buffer_mut().extend_from_slice(unread);
        MessageReader { decoder, chunk: vec![0; READ_BYTES].into() }
    }

    /// Returns the next messages, of which there is at least one.
    ///
    /// # Errors
    /// If the connection fails or ends, or `decode` rejects a message.
    pub async fn read<T>(
        &mut self,
        stream: &Stream,
        decode: fn(&Value) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        let mut messages = Vec::new();
        loop {
            while let Some(value) = self.decoder.decode().map_err(io::Error::other)? {
                let invalid = || io::Error::other("it sent an invalid message");
                messages.push(decode(&value).ok_or_else(invalid)?);
            }
            if !messages.is_empty() {
                return Ok(messages);
            }
            stream.readable().await?;
            match stream.try_read(&mut self.chunk) {
                Ok(0) => return Err(io::Error::other("it closed the connection")),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                count => self.decoder.buffer_mut().extend_from_slice(&self.chunk[..count?]),
            }
        }
    }
}
