//! An entry's shape byte, and the field offsets and allocation size derived from it.

use std::alloc::Layout;

use bytes::Bytes;
use slotward_json::Document;
use slotward_tier::Record;

use super::{ARRAY, BUFFER, INLINE, JSON, OFFLOADED, SHARED};
use crate::collections::Array;

pub(super) const SHAPE_KIND: u8 = 0b1111;
pub(super) const SHAPE_EXPIRY: u8 = 0b1_0000;
pub(super) const SHAPE_LONG_KEY: u8 = 0b10_0000;
/// As in Redis, `OBJECT ENCODING` depends on how a string was written. With this flag, inline bytes
/// report `raw` (they were edited) and an integer reports `embstr` (it was computed as text).
pub(super) const SHAPE_ENCODING_OVERRIDE: u8 = 0b100_0000;
pub(super) const SHAPE_COMPACT: u8 = 0b1000_0000;

pub(super) const HEADER: usize = 8;
pub(super) const ALIGN: usize = 8;
const COMPACT_HEADER: usize = 6;
const COMPACT_ALIGN: usize = 2;
/// Up to this size, the allocator's size classes are one alignment unit apart.
const FINE_BYTES_MAX: usize = 128;

/// Rounds up to the allocator's class: steps of 8 up to 128, then four for each doubling.
pub(crate) const fn round_up(bytes: usize) -> usize {
    let step = if bytes <= FINE_BYTES_MAX { 8 } else { 1 << ((bytes - 1).ilog2() - 2) };
    bytes.div_ceil(step) * step
}

/// Sets the compact and long-key flags according to the lengths.
#[inline]
pub(super) fn with_length_flags(shape: u8, key_len: usize, inline_len: usize) -> u8 {
    let (shape, compact) = (shape & !SHAPE_COMPACT, shape | SHAPE_COMPACT);
    if key_len > usize::from(u16::MAX) {
        shape | SHAPE_LONG_KEY
    } else if shape & SHAPE_KIND == INLINE
        && key_offset(compact) + key_len + inline_len <= FINE_BYTES_MAX
    {
        compact
    } else {
        shape
    }
}

/// The allocation layout of an entry with this shape.
#[inline]
pub(super) fn layout(shape: u8, key_len: usize, inline_len: usize) -> Layout {
    let bytes = key_offset(shape) + key_len + inline_len;
    let layout = if shape & SHAPE_COMPACT != 0 {
        Layout::from_size_align(bytes.next_multiple_of(COMPACT_ALIGN), COMPACT_ALIGN)
    } else {
        Layout::from_size_align(round_up(bytes), ALIGN)
    };
    layout.expect("entry size fits in isize")
}

#[inline]
pub(super) const fn expiry_offset(shape: u8) -> usize {
    if shape & SHAPE_COMPACT != 0 {
        COMPACT_HEADER
    } else {
        HEADER + if shape & SHAPE_LONG_KEY != 0 { 8 } else { 0 }
    }
}

#[inline]
pub(super) const fn payload_offset(shape: u8) -> usize {
    expiry_offset(shape) + if shape & SHAPE_EXPIRY != 0 { 8 } else { 0 }
}

#[inline]
pub(super) fn key_offset(shape: u8) -> usize {
    const OFFSETS: [u8; 256] = {
        let mut offsets = [0; 256];
        let mut shape = 0;
        while shape < offsets.len() {
            let payload = match shape as u8 & SHAPE_KIND {
                INLINE => 0,
                BUFFER => size_of::<Vec<u8>>(),
                SHARED => size_of::<Bytes>(),
                ARRAY => size_of::<Array>(),
                JSON => size_of::<Document>(),
                OFFLOADED => size_of::<Record>(),
                _ => 8,
            };
            offsets[shape] = (payload_offset(shape as u8) + payload) as u8;
            shape += 1;
        }
        offsets
    };
    usize::from(OFFSETS[usize::from(shape)])
}
