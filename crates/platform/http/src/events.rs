//! Server-sent events: a response that streams until the client disconnects.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use crate::response::{Response, Status};

/// Maximum number of events queued for a slow client before the sender waits.
const QUEUE_CAPACITY: usize = 4;

/// Limits the number of concurrent streams. A stream ends at the request timeout;
/// browsers then reconnect.
#[derive(Debug, Clone)]
pub struct Streams(Arc<Semaphore>);

/// The sending half of an event stream.
#[derive(Debug)]
pub struct Events {
    sender: mpsc::Sender<Bytes>,
    _permit: OwnedSemaphorePermit,
}

/// The receiving half, used as the response body.
#[derive(Debug)]
pub(crate) struct Stream(mpsc::Receiver<Bytes>);

impl Streams {
    /// Allows up to `count_max` concurrent streams.
    pub fn new(count_max: usize) -> Streams {
        Streams(Arc::new(Semaphore::new(count_max)))
    }

    /// Opens a stream. Returns the sender and the streaming response.
    ///
    /// # Errors
    /// A 503 response if the limit is reached.
    pub fn open(&self) -> Result<(Events, Response), Response> {
        self.open_as("text/event-stream")
    }

    /// Opens a file download, which [`Events::send_bytes`] fills. Browsers reject it if it ends early.
    ///
    /// # Errors
    /// As [`Streams::open`].
    pub fn open_download(&self, bytes: u64) -> Result<(Events, Response), Response> {
        let (sender, response) = self.open_as("application/octet-stream")?;
        let response = response.with_header("content-disposition", "attachment");
        Ok((sender, response.with_header("content-length", &bytes.to_string())))
    }

    fn open_as(&self, content_type: &'static str) -> Result<(Events, Response), Response> {
        let Ok(permit) = Arc::clone(&self.0).try_acquire_owned() else {
            let line = "too many streams are open: close another page";
            return Err(Response::text(Status::SERVICE_UNAVAILABLE, line));
        };
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let mut response = Response::ok(content_type, "");
        response.stream = Some(Stream(receiver));
        // Disable buffering in proxies.
        Ok((Events { sender, _permit: permit }, response.with_header("x-accel-buffering", "no")))
    }
}

impl Events {
    /// Sends one line of text, such as JSON, waiting for queue capacity. Returns `false` if the
    /// client has disconnected.
    pub async fn send(&self, line: &str) -> bool {
        debug_assert!(!line.contains('\n'), "a newline would end the event");
        self.sender.send(format!("data: {line}\n\n").into()).await.is_ok()
    }

    /// Sends a part of a download. Returns `false` if the client has disconnected.
    pub async fn send_bytes(&self, bytes: Vec<u8>) -> bool {
        self.sender.send(bytes.into()).await.is_ok()
    }

    /// Sends a line without waiting. Returns whether it was queued.
    pub fn try_send(&self, line: &str) -> bool {
        self.sender.try_send(format!("data: {line}\n\n").into()).is_ok()
    }

    /// Sends a named event, which a page receives only if it listens for that name.
    pub async fn send_named(&self, name: &str, line: &str) -> bool {
        self.sender.send(format!("event: {name}\ndata: {line}\n\n").into()).await.is_ok()
    }

    /// Waits until the client disconnects.
    pub async fn closed(&self) {
        self.sender.closed().await;
    }
}

impl Body for Stream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(context).map(|event| Some(Ok(Frame::data(event?))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn streams_have_a_limit_and_end_with_their_listeners() {
        let streams = Streams::new(1);
        let (events, response) = streams.open().expect("there is capacity");
        let refusal = streams.open().expect_err("there is no more");
        assert_eq!(refusal.status, Status::SERVICE_UNAVAILABLE);
        assert!(events.send("{}").await);
        let mut stream = response.stream.expect("a stream");
        assert_eq!(stream.0.recv().await.as_deref(), Some(&b"data: {}\n\n"[..]));
        drop(stream);
        events.closed().await;
        assert!(!events.send("{}").await);
        drop(events);
        assert!(streams.open().is_ok());
    }
}
