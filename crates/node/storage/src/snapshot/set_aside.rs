//! Keeps writers going while a snapshot writes a large value.
//!
//! The format allows nothing between the parts of a value, so the entries that writers hand over
//! meanwhile must wait. They wait on disk if they are about to delay those writers.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use slotward_engine::node::Node;
use slotward_rdb::Writer;

use super::Sink;
use crate::spool::Spool;

/// Encoded entries that are yet to be added to the output.
pub(super) struct SetAside {
    spool: Spool,
    /// The number of keys in each chunk of the spool.
    key_counts: VecDeque<u64>,
}

impl SetAside {
    pub(super) fn new(node: &Arc<Node>) -> SetAside {
        SetAside { spool: Spool::new(node), key_counts: VecDeque::new() }
    }

    /// Moves the sink's full buffers to disk, if writers need that and the disk has room.
    pub(super) fn relieve(&mut self, sink: &Sink) -> io::Result<()> {
        while sink.pressure.is_urgent()
            && self.spool.disk_room_bytes() > 0
            && let Some(section) = sink.next_full_buffer()
        {
            let (bytes, keys) = section.into_bytes();
            self.spool.push(bytes);
            self.key_counts.push_back(keys);
            sink.pressure.record_progress();
        }
        self.spool.ensure_whole()
    }

    /// Adds the oldest entries to the output. Returns `false` if there are none.
    pub(super) fn append_next(&mut self, writer: &mut Writer) -> io::Result<bool> {
        self.spool.ensure_whole()?;
        let next = self.spool.pop()?.zip(self.key_counts.pop_front());
        Ok(next.map(|(bytes, keys)| writer.append_encoded(&bytes, keys)).is_some())
    }
}
