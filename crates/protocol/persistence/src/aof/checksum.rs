//! Checksums in files of commands. They are annotations, which Redis ignores.
//!
//! ```text
//! #CRC:<start>:<bytes>:<CRC-64, in hexadecimal>
//! ```
//!
//! The line *seals* a segment: the bytes since the previous such line, or since the first command.
//! The length tells an edit, such as removing a `FLUSHALL` by hand, from damage. The start, counted
//! from the first command, reveals a segment that is missing as a whole.

use slotward_rdb::crc64;
use slotward_replication::Unit;

use crate::aof::annotation::AT_PREFIX;

const PREFIX: &str = "#CRC:";
/// The length of the longest line.
const LINE_BYTES_MAX: usize = PREFIX.len() + 20 + 1 + 20 + 1 + 16 + 2;
/// Small units are gathered up to this size, because each call of the CRC has a fixed cost.
const GATHER_BYTES: usize = 64 << 10;

/// The checksum of a segment that is not sealed yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Segment {
    start: u64,
    bytes: u64,
    crc: u64,
}

impl Segment {
    /// Adds bytes to the segment.
    pub fn update(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
        self.crc = crc64(self.crc, bytes);
    }

    /// The size of the segment.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the line that seals the segment, and starts the next one. An empty segment needs no
    /// line.
    pub fn seal(&mut self) -> String {
        let Segment { start, bytes, crc } = *self;
        if bytes == 0 {
            return String::new();
        }
        let line = format!("{PREFIX}{start}:{bytes}:{crc:016x}\r\n");
        *self = self.next(line.as_bytes());
        line
    }

    /// The empty segment after this one's `seal`.
    fn next(&self, seal: &[u8]) -> Segment {
        Segment { start: self.start + self.bytes + seal.len() as u64, bytes: 0, crc: 0 }
    }

    fn parse(line: &[u8]) -> Option<Segment> {
        let line = std::str::from_utf8(line.strip_prefix(PREFIX.as_bytes())?).ok()?;
        let (start, rest) = line.strip_suffix("\r\n")?.split_once(':')?;
        let (bytes, crc) = rest.split_once(':')?;
        let crc = u64::from_str_radix(crc, 16).ok()?;
        Some(Segment { start: start.parse().ok()?, bytes: bytes.parse().ok()?, crc })
    }
}

/// Whether this line of a file seals a segment.
pub fn is_seal(line: &[u8]) -> bool {
    line.starts_with(PREFIX.as_bytes())
}

/// Whether `bytes`, which begin `offset` after the first command, contain a seal that stands where
/// it was written. A value that holds part of another AOF has its seals elsewhere.
pub(super) fn contains_seal(bytes: &[u8], offset: u64) -> bool {
    (0..bytes.len()).filter(|&at| is_seal(&bytes[at..])).any(|at| {
        let rest = &bytes[at..bytes.len().min(at + LINE_BYTES_MAX)];
        let line = rest.split_inclusive(|byte| *byte == b'\n').next();
        let end = line.and_then(Segment::parse).and_then(|seal| seal.start.checked_add(seal.bytes));
        end == Some(offset + at as u64)
    })
}

/// A segment does not match its checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the {bytes} bytes from offset {at} do not match their checksum")]
pub struct BadChecksum {
    /// The offset of the segment.
    pub at: u64,
    /// The size of the segment.
    pub bytes: u64,
}

/// Verifies the checksums of a file, unit by unit.
#[derive(Debug, Default)]
pub struct Verifier {
    segment: Segment,
    /// Bytes of the segment that are not in its checksum yet.
    gathered: Vec<u8>,
    /// Whether the segment holds anything but an `#AT` annotation, which has a checksum of its own.
    has_unsealed_data: bool,
    edited_at: Option<u64>,
}

impl Verifier {
    /// Processes the next unit.
    ///
    /// # Errors
    /// If the unit seals a segment that is damaged.
    #[inline]
    pub fn on_unit(&mut self, unit: &Unit<'_>) -> Result<(), BadChecksum> {
        let bytes = unit.bytes();
        if is_seal(bytes) {
            return self.on_seal(bytes, unit.end.0 - bytes.len() as u64);
        }
        self.has_unsealed_data |= !bytes.starts_with(AT_PREFIX.as_bytes());
        if self.gathered.len() + bytes.len() <= GATHER_BYTES {
            self.gathered.extend_from_slice(bytes);
        } else {
            self.unsealed();
            self.segment.update(bytes);
        }
        Ok(())
    }

    fn on_seal(&mut self, line: &[u8], end: u64) -> Result<(), BadChecksum> {
        let actual = self.unsealed();
        self.segment = actual.next(line);
        self.has_unsealed_data = false;
        let at = end - actual.bytes;
        match Segment::parse(line) {
            Some(stored) if stored == actual => {}
            // Another length, or the same bytes at another place, is what removing commands by hand
            // leaves. Such a file loads, but is not verified. Other bytes of the same length are
            // damage.
            Some(stored) if stored.bytes != actual.bytes || stored.crc == actual.crc => {
                self.edited_at.get_or_insert(at);
            }
            _ => return Err(BadChecksum { at, bytes: actual.bytes }),
        }
        Ok(())
    }

    /// The segment after the last seal, which a writer can continue.
    pub fn unsealed(&mut self) -> Segment {
        self.segment.update(&self.gathered);
        self.gathered.clear();
        self.segment
    }

    /// The offset of the first segment whose length or place has changed since it was sealed.
    pub fn edited_at(&self) -> Option<u64> {
        self.edited_at
    }

    /// Whether a checksum has confirmed everything so far.
    pub fn is_verified(&self) -> bool {
        !self.has_unsealed_data && self.edited_at.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::aof::{Verdict, check};
    use crate::memory::MemoryDisk;

    const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$12\r\nsome payload\r\n";

    fn sealed(segments: &[&[u8]]) -> Vec<u8> {
        let (mut file, mut segment) = (Vec::new(), Segment::default());
        for commands in segments {
            segment.update(commands);
            file.extend([commands, segment.seal().as_bytes()].concat());
        }
        file
    }

    /// The verdict, and whether the file counts as verified.
    fn judge(bytes: &[u8]) -> (Verdict, bool) {
        let disk = MemoryDisk::new();
        disk.put("log", bytes);
        let report = check(&disk, "log", None).unwrap();
        (report.verdict, report.is_verified)
    }

    #[test]
    fn no_flipped_bit_passes_as_verified_or_as_a_torn_command() {
        let file = sealed(&[SET, &SET.repeat(2)]);
        assert_eq!(judge(&file), (Verdict::Intact, true));
        let last_seal = file.iter().rposition(|byte| *byte == b'#').unwrap();
        for (byte, bit) in (0..file.len()).flat_map(|byte| (0..8).map(move |bit| (byte, bit))) {
            let mut damaged = file.clone();
            damaged[byte] ^= 1 << bit;
            let is_case_of_digit = damaged[byte].eq_ignore_ascii_case(&file[byte])
                && file[..byte].iter().rev().take(16).any(|byte| *byte == b':');
            match judge(&damaged) {
                (Verdict::Intact, true) => assert!(is_case_of_digit, "byte {byte}, bit {bit}"),
                (Verdict::Torn { .. }, _) => assert!(byte >= last_seal, "byte {byte}, bit {bit}"),
                _ => {}
            }
        }
    }

    #[test]
    fn damage_is_reported_at_the_start_of_its_segment() {
        let mut file = sealed(&[SET, SET, SET]);
        let second = sealed(&[SET]).len();
        file[second + SET.len() - 4] ^= 1;
        assert!(matches!(judge(&file).0, Verdict::Damaged { at, .. } if at == second as u64));
    }

    #[test]
    fn edited_and_unsealed_files_load_but_are_not_verified() {
        let without_command = sealed(&[&SET.repeat(2)])[SET.len()..].to_vec();
        let without_segment = sealed(&[SET, SET])[sealed(&[SET]).len()..].to_vec();
        let unsealed_tail = [&sealed(&[SET]), SET].concat();
        for file in [without_command, without_segment, SET.to_vec(), unsealed_tail] {
            assert_eq!(judge(&file), (Verdict::Intact, false));
        }
    }

    #[test]
    fn only_the_files_own_seals_make_a_torn_command_damage() {
        let long = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$9000\r\n";
        let damaged = [&sealed(&[SET, long]), SET].concat();
        assert!(matches!(judge(&damaged).0, Verdict::Damaged { .. }));
        let value_with_seals = [&sealed(&[SET]), &long[..], &sealed(&[SET, SET]), b"*3"].concat();
        assert!(matches!(judge(&value_with_seals).0, Verdict::Torn { .. }));
    }
}
