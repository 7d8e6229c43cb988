//! Finds entry boundaries without decoding, so that other threads can decode the entries.
//!
//! **Invariant:** the boundaries match the reader's. Anything incomplete, corrupt or not an entry
//! is left to the reader, which handles it or reports the error.

use crate::keydb;
use crate::modules::{DOUBLE, END, FLOAT, SIGNED, STRING, UNSIGNED};
use crate::wire::{kind, kind_for_version, op};

/// Returns the length of the leading whole entries, stopping once it reaches `target_len`, and
/// whether more input could yield more entries.
pub(crate) fn entries(bytes: &[u8], version: u32, target_len: usize) -> (usize, bool) {
    let mut cursor = Cursor { bytes, at: 0, needs_reader: false };
    let mut end = 0;
    while end < target_len && cursor.entry(version).is_some() {
        // KeyDB may continue an entry with auxiliary fields.
        if version == keydb::VERSION {
            match bytes.get(cursor.at) {
                None => return (end, true),
                Some(&op::AUX) => return (end, false),
                Some(_) => {}
            }
        }
        end = cursor.at;
    }
    (end, !cursor.needs_reader)
}

struct Cursor<'b> {
    bytes: &'b [u8],
    at: usize,
    /// Whether the cursor hit something that only the reader can handle.
    needs_reader: bool,
}

/// Whether this value type can be skipped here. Other types are rare; they and opcodes end the
/// batch.
fn is_skippable(value_kind: u8) -> bool {
    value_kind <= kind::HASH_EXPIRING_LISTPACK || value_kind == kind::HASH_VALKEY
}

/// A decoded length field.
enum Length {
    Plain(u64),
    /// Byte length of a specially encoded string.
    Special(u64),
}

impl Cursor<'_> {
    fn byte(&mut self) -> Option<u8> {
        let byte = *self.bytes.get(self.at)?;
        self.at += 1;
        Some(byte)
    }

    fn skip(&mut self, len: u64) -> Option<()> {
        let end = self.at.checked_add(usize::try_from(len).ok()?)?;
        (end <= self.bytes.len()).then(|| self.at = end)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = self.bytes.get(self.at..)?.first_chunk::<N>()?;
        self.at += N;
        Some(*bytes)
    }

    #[inline]
    fn length_or_special(&mut self) -> Option<Length> {
        let first = self.byte()?;
        Some(Length::Plain(match first >> 6 {
            0 => u64::from(first),
            1 => u64::from(first & 0x3f) << 8 | u64::from(self.byte()?),
            3 => {
                return Some(Length::Special(match first & 0x3f {
                    0 => 1,
                    1 => 2,
                    2 => 4,
                    3 => {
                        let len = self.length()?;
                        self.length()?;
                        len
                    }
                    _ => return None,
                }));
            }
            _ => match first {
                0x80 => u64::from(u32::from_be_bytes(self.array()?)),
                0x81 => u64::from_be_bytes(self.array()?),
                _ => return None,
            },
        }))
    }

    fn length(&mut self) -> Option<u64> {
        match self.length_or_special()? {
            Length::Plain(length) => Some(length),
            Length::Special(_) => None,
        }
    }

    #[inline]
    fn string(&mut self) -> Option<()> {
        match self.length_or_special()? {
            Length::Plain(len) | Length::Special(len) => self.skip(len),
        }
    }

    fn strings(&mut self, count: u64) -> Option<()> {
        (0..count).try_for_each(|_| self.string())
    }

    /// Skips one entry: its prefix opcodes, key and value.
    #[inline]
    fn entry(&mut self, version: u32) -> Option<()> {
        loop {
            match self.byte()? {
                op::EXPIRES_MS => self.skip(8)?,
                op::EXPIRES_S => self.skip(4)?,
                op::IDLE => _ = self.length()?,
                op::FREQUENCY => self.skip(1)?,
                kind::STRING => return self.strings(2),
                byte => {
                    let Some(value_kind) = kind_for_version(version, byte) else {
                        return self.leave_to_reader();
                    };
                    if !is_skippable(value_kind) {
                        return self.leave_to_reader();
                    }
                    self.string()?;
                    return self.value(value_kind);
                }
            }
        }
    }

    fn leave_to_reader(&mut self) -> Option<()> {
        self.needs_reader = true;
        None
    }

    fn value(&mut self, value_kind: u8) -> Option<()> {
        match value_kind {
            kind::LIST | kind::SET | kind::LIST_QUICKLIST => {
                let count = self.length()?;
                self.strings(count)
            }
            kind::HASH => {
                let count = self.length()?;
                self.strings(count.checked_mul(2)?)
            }
            kind::ZSET => self.skip_counted(|cursor| {
                cursor.string()?;
                cursor.skip(8)
            }),
            kind::ZSET_TEXT => self.skip_counted(|cursor| {
                cursor.string()?;
                match cursor.byte()? {
                    253.. => Some(()),
                    len => cursor.skip(len.into()),
                }
            }),
            kind::HASH_ZIPMAP
            | kind::LIST_ZIPLIST
            | kind::SET_INTSET
            | kind::ZSET_ZIPLIST
            | kind::HASH_ZIPLIST
            | kind::HASH_LISTPACK
            | kind::ZSET_LISTPACK
            | kind::SET_LISTPACK
            | kind::HASH_EXPIRING_LISTPACK_PRE_GA => self.string(),
            kind::HASH_EXPIRING_LISTPACK => {
                self.skip(8)?;
                self.string()
            }
            kind::LIST_QUICKLIST_2 => self.skip_counted(|cursor| {
                cursor.length()?;
                cursor.string()
            }),
            kind::HASH_VALKEY => self.skip_counted(|cursor| {
                cursor.strings(2)?;
                cursor.skip(8)
            }),
            kind::HASH_EXPIRING | kind::HASH_EXPIRING_PRE_GA => {
                if value_kind == kind::HASH_EXPIRING {
                    self.skip(8)?;
                }
                self.skip_counted(|cursor| {
                    cursor.length()?;
                    cursor.strings(2)
                })
            }
            kind::STREAM | kind::STREAM_2 | kind::STREAM_3 => self.stream(value_kind),
            kind::MODULE_2 => {
                self.length()?;
                self.parts()
            }
            _ => self.leave_to_reader(),
        }
    }

    fn skip_counted(&mut self, mut skip_one: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        (0..self.length()?).try_for_each(|_| skip_one(self))
    }

    fn lengths(&mut self, count: usize) -> Option<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    fn stream(&mut self, value_kind: u8) -> Option<()> {
        let is_old = value_kind == kind::STREAM;
        self.skip_counted(|cursor| cursor.strings(2))?;
        self.lengths(if is_old { 3 } else { 8 })?;
        self.skip_counted(|cursor| {
            cursor.string()?;
            cursor.lengths(if is_old { 2 } else { 3 })?;
            cursor.skip_counted(|cursor| {
                cursor.skip(24)?;
                cursor.length().map(drop)
            })?;
            cursor.skip_counted(|cursor| {
                cursor.string()?;
                cursor.skip(if value_kind == kind::STREAM_3 { 16 } else { 8 })?;
                let pending = cursor.length()?;
                cursor.skip(pending.checked_mul(16)?)
            })
        })
    }

    fn parts(&mut self) -> Option<()> {
        loop {
            match self.length()? {
                END => return Some(()),
                SIGNED | UNSIGNED => _ = self.length()?,
                FLOAT => self.skip(4)?,
                DOUBLE => self.skip(8)?,
                STRING => self.string()?,
                _ => return None,
            }
        }
    }
}
