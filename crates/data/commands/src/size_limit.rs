//! Limits on the memory that one command may allocate for a value or a reply.

use slotward_resp::Reply;

use crate::error::CmdError;

/// Keeps ordinary commands working under a very low `maxmemory`.
const MEMORY_BYTES_MIN: usize = 8 << 20;

/// A size limit, and the setting that it comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeLimit {
    /// The largest size allowed.
    pub bytes: usize,
    source: Source,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Maxmemory,
    Container,
    Protocol,
}

impl SizeLimit {
    /// No limit.
    pub const NONE: SizeLimit = SizeLimit { bytes: usize::MAX, source: Source::Maxmemory };

    /// The lower of `maxmemory`, unless it is 0, and half of the container's memory limit.
    pub fn for_memory(maxmemory: u64, container: Option<u64>) -> SizeLimit {
        let limits =
            [(maxmemory, Source::Maxmemory), (container.unwrap_or(0) / 2, Source::Container)];
        let lowest =
            limits.into_iter().filter(|(bytes, _)| *bytes > 0).min_by_key(|(bytes, _)| *bytes);
        lowest.map_or(SizeLimit::NONE, |(bytes, source)| {
            SizeLimit { bytes: bytes as usize, source }.at_least(MEMORY_BYTES_MIN)
        })
    }

    /// Raises the limit to `bytes`, if it is lower.
    #[must_use]
    pub fn at_least(self, bytes: usize) -> SizeLimit {
        SizeLimit { bytes: self.bytes.max(bytes), ..self }
    }

    /// Lowers the limit to `proto-max-bulk-len`, if it is higher.
    pub(crate) fn within_protocol(self, bytes: usize) -> SizeLimit {
        if bytes < self.bytes { SizeLimit { bytes, source: Source::Protocol } } else { self }
    }

    /// Checks a size.
    ///
    /// # Errors
    /// If it exceeds the limit.
    #[inline]
    pub fn check(self, bytes: usize) -> Result<(), CmdError> {
        if bytes <= self.bytes { Ok(()) } else { Err(self.error()) }
    }

    /// Checks the size of `count` items.
    pub(crate) fn check_items(self, count: u64, item_bytes: u64) -> Result<(), CmdError> {
        self.check(usize::try_from(count.saturating_mul(item_bytes)).unwrap_or(usize::MAX))
    }

    /// The error for a command that exceeds the limit.
    #[cold]
    pub fn error(self) -> CmdError {
        let source = match self.source {
            Source::Maxmemory => "'maxmemory'",
            Source::Container => "the container's memory limit",
            Source::Protocol => {
                return CmdError::text(
                    "ERR reply exceeds maximum allowed size (proto-max-bulk-len)",
                );
            }
        };
        CmdError::Other(
            format!("OOM command needs more than the {} bytes that {source} allows", self.bytes)
                .into(),
        )
    }
}

/// Checks a reply that may repeat a large value. Its full size is computed only if it gets large.
pub(crate) struct ReplyCheck {
    /// The reply's length at which to check.
    due_at: usize,
    is_checked: bool,
    limit: SizeLimit,
}

impl ReplyCheck {
    #[inline]
    pub(crate) fn new(reply: &Reply, limit: SizeLimit) -> ReplyCheck {
        ReplyCheck { due_at: reply.len() + MEMORY_BYTES_MIN / 32, is_checked: false, limit }
    }

    /// Call before each element. `sizes` returns the sizes of all elements.
    #[inline]
    pub(crate) fn check<I: Iterator<Item = usize>>(
        &mut self,
        reply: &Reply,
        sizes: impl FnOnce() -> I,
    ) -> Result<(), CmdError> {
        let is_large = reply.len() >= self.due_at || !reply.shared().is_empty();
        if self.is_checked || !is_large {
            return Ok(());
        }
        self.is_checked = true;
        self.limit.check(sizes().sum())
    }
}
