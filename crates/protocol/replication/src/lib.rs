//! The replication log and protocol.
//!
//! Contains the [`Log`] of a node's effects with its offsets, IDs ([`History`]) and readers, and
//! both sides of the wire protocol ([`Handshake`], [`Peer`], [`Payload`], [`LinkDecoder`],
//! [`StreamParser`]). The server provides sockets, the data set and time.
//!
//! **Invariants:** a position (replication ID, offset) identifies one exact sequence of bytes; a
//! replica keeps its master's bytes verbatim, so offsets are valid across the shard; the log never
//! delays a write: a reader that falls too far behind is dropped and needs a full sync.

mod attachment;
mod batch;
mod block;
mod frames;
mod freshness;
mod handshake;
mod history;
mod log;
mod pacer;
mod payload;
mod peer;
mod reader;
mod sequence;
mod stream;
mod sync_pacer;
mod timeline;

pub use attachment::{
    attachment_command, attachment_unit, attachments, encode_transaction, is_attachment,
};
pub use batch::{Batch, Target};
pub use block::LogSlice;
pub use frames::FrameReader;
pub use freshness::Freshness;
pub use handshake::{Handshake, HandshakeError, HandshakeParams, Identities, Member, SyncGrant};
pub use history::{History, Resume};
pub use log::{Boundary, Frame, Log, LogStatus, Retention, StreamPoint};
pub use pacer::{Pacer, PacerLimits};
pub use payload::{
    BadFrame, Framing, LinkDecoder, LinkEvent, Payload, PayloadProgress, STREAM_FRAME_HEADER_BYTES,
    push_ack_request_frame, push_stamp_frame, push_stream_header,
};
pub use peer::{Peer, RdbFilter, Replconf, parse_psync};
pub use reader::{LogReader, ReaderHandle, ReaderLost};
pub use sequence::Sequence;
pub use stream::{SLOT_MOVE_MARK, StreamError, StreamLimits, StreamParser, Unit, Units};
pub use sync_pacer::{SyncPacer, SyncState};
pub use timeline::Timeline;
