//! The rules of a cluster's proxy ports: where a command goes, when it is retried, and how replies
//! are merged.
//!
//! The *entry* is the node that a client has connected to, and the *owner* is the node that has the
//! data. The server provides the links between them.
//!
//! **Invariants:** a write is sent again only if it is known not to have run. A client's commands
//! run in its [`CommandOrder`]. Replies are returned in the order of the commands.

mod feed;
mod merge;
mod order;
mod pipeline;
mod policy;
mod pop;
mod rejection;
mod sequence;
mod split;

pub use feed::{FeedId, FeedMessage, FeedRequest, Interest, Notification, RemoteReader};
pub use order::NotificationOrder;
pub use pipeline::{BEGIN_TRANSACTION, LinkFailure, Pipeline, Segment, SegmentReplies, Target};
pub use policy::{
    CROSS_SLOT, CROSS_SLOT_TRANSACTION, CURSOR_COUNTER_BITS, cursor_prefix,
    is_notification_channel, may_match_notifications, policy_of,
};
pub use pop::Pop;
pub use rejection::Rejection;
pub use sequence::CommandOrder;
pub use slotward_commands::{ProxyPolicy as Policy, ReplyMerge as Merge};
pub use split::SplitTransaction;
