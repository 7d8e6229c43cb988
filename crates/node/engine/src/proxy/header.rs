//! `SLOTWARD RESUME`, which starts each segment with the state of its client.

use slotward_keyspace::DbIndex;
use slotward_proxy::RemoteReader;
use slotward_resp::{Args, encode_command};
use smallvec::SmallVec;

/// Bits of [`Header::flags`].
pub(super) mod flag {
    pub(crate) const RESP3: u8 = 1;
    pub(crate) const NO_TOUCH: u8 = 1 << 1;
    /// Every command is treated as if it followed `ASKING`.
    pub(crate) const ASKING: u8 = 1 << 2;
    /// The keys watched by earlier segments stay watched.
    pub(crate) const KEEP_WATCH: u8 = 1 << 3;
    /// The entry can send scripts that the owner lacks.
    pub(crate) const HAS_SCRIPTS: u8 = 1 << 4;
    /// Other clients use the link too.
    pub(crate) const SHARED: u8 = 1 << 5;
    /// The keys that the commands read are tracked for [`Header::reader`](super::Header::reader).
    pub(crate) const TRACK_READS: u8 = 1 << 6;
    /// That reader gets no invalidations for the commands' writes.
    pub(crate) const NO_LOOP: u8 = 1 << 7;
    /// The flags that need a reader.
    pub(crate) const HAS_READER: u8 = TRACK_READS | NO_LOOP;
}

/// The arguments before the scripts.
pub(super) struct Header<'a> {
    pub(super) address: &'a str,
    pub(super) name: &'a str,
    pub(super) db: DbIndex,
    pub(super) flags: u8,
    /// Present if a flag needs it.
    pub(super) reader: Option<RemoteReader>,
}

impl<'a> Header<'a> {
    pub(super) fn encode<'s>(&self, scripts: impl Iterator<Item = &'s [u8]>, out: &mut Vec<u8>) {
        let mut db = itoa::Buffer::new();
        let mut flags = itoa::Buffer::new();
        let words = [
            "SLOTWARD",
            "RESUME",
            self.address,
            self.name,
            db.format(self.db.0),
            flags.format(self.flags),
        ];
        let mut args = SmallVec::<_, 8>::from(words.map(str::as_bytes));
        let mut reader_id = itoa::Buffer::new();
        if let Some(reader) = self.reader {
            args.push(reader_id.format(reader.id()).as_bytes());
        }
        for script in scripts {
            args.push(script);
        }
        encode_command(out, args);
    }

    /// Returns the header and the scripts.
    pub(super) fn parse(argv: Args<'a>) -> Option<(Header<'a>, Args<'a>)> {
        let word = |index| printable(argv.get(index)?);
        let db = DbIndex(word(4)?.parse().ok()?);
        let flags: u8 = word(5)?.parse().ok()?;
        let reader = match flags & flag::HAS_READER {
            0 => None,
            _ => Some(RemoteReader::from_id(word(6)?.parse().ok()?)?),
        };
        let scripts = argv.from(6 + usize::from(reader.is_some()));
        Some((Header { address: word(2)?, name: word(3)?, db, flags, reader }, scripts))
    }
}

/// Accepts only text that cannot break a line of `CLIENT LIST` or of a log.
pub fn printable(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|_| bytes.iter().all(u8::is_ascii_graphic))
}
