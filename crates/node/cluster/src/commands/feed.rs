//! `SLOTWARD FEED`, which turns a connection into a feed of notifications and invalidations.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use slotward_clients::feeds::{Feed, MessageReader};
use slotward_clients::registry::mark;
use slotward_engine::Node;
use slotward_engine::commands::call::{CommandResult, NodeCall};
use slotward_engine::connection::DetachedConnection;
use slotward_proxy::{FeedMessage, FeedRequest, Interest};
use tokio::time::timeout;

use crate::pubsub::send_buffer_bytes_max;

/// An entry pings an idle feed every second.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Replies with the feed's number. The feed then bypasses the command pipeline, so that no pause or
/// script holds it up.
pub(crate) fn feed(call: &mut NodeCall<'_>) -> CommandResult {
    let bytes_max = usize::try_from(send_buffer_bytes_max(call.node)).unwrap_or(usize::MAX);
    let feed = call.node.pubsub.feeds.open(bytes_max);
    call.reply.integer(feed.id.get() as i64);
    let mut sender = Sender { node: call.node.clone(), feed, interests: BTreeSet::new() };
    call.caller.client.set_flag(mark::PROXY_LINK, true);
    call.session.takeover = Some(Box::new(move |connection: Rc<DetachedConnection>| {
        Box::pin(async move {
            let feed = sender.feed.clone();
            let error = tokio::select! {
                error = feed.outbox.send_to(&connection.stream) => error,
                Err(error) = sender.serve(&connection) => error,
            };
            tracing::debug!(client = connection.client.id, %error, "a feed has ended");
        })
    }));
    Ok(())
}

/// A feed and its interests, which end with it.
struct Sender {
    node: Arc<Node>,
    feed: Arc<Feed>,
    interests: BTreeSet<Interest>,
}

impl Sender {
    async fn serve(&mut self, connection: &DetachedConnection) -> io::Result<Infallible> {
        let stream = &connection.stream;
        let mut reader = MessageReader::new(&connection.unread);
        loop {
            for request in timeout(SILENCE_MAX, reader.read(stream, FeedRequest::decode)).await?? {
                match request {
                    FeedRequest::Add(interest) => self.add(interest),
                    FeedRequest::Remove(interest) => self.remove(&interest),
                    FeedRequest::Ping => self.feed.send(&FeedMessage::Pong),
                }
            }
        }
    }

    fn add(&mut self, interest: Interest) {
        if self.interests.contains(&interest) {
            return;
        }
        let tracking = &self.node.tracking;
        self.node.pubsub.feeds.add(&self.feed, &interest);
        match &interest {
            Interest::Reader(_) => tracking.add_client(),
            Interest::Prefix(reader, prefix) => {
                tracking.add_prefix(reader.on_feed(self.feed.id).id(), prefix);
            }
            Interest::Channel(_) | Interest::Pattern(_) => {}
        }
        self.interests.insert(interest);
    }

    fn remove(&mut self, interest: &Interest) {
        if !self.interests.remove(interest) {
            return;
        }
        let tracking = &self.node.tracking;
        self.node.pubsub.feeds.remove(&self.feed, interest);
        match interest {
            Interest::Reader(_) => tracking.remove_client(),
            Interest::Prefix(reader, prefix) => {
                tracking.remove_prefix(reader.on_feed(self.feed.id).id(), prefix);
            }
            Interest::Channel(_) | Interest::Pattern(_) => {}
        }
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.interests.clone().iter().for_each(|interest| self.remove(interest));
        self.node.pubsub.feeds.close(&self.feed);
    }
}
