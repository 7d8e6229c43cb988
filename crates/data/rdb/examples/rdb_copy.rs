//! Reads an RDB stream from stdin and re-encodes it to stdout. Used to test compatibility with
//! other servers in both directions.

use std::io::{Read, Write};

use slotward_keyspace::{DbIndex, EncodingLimits, EntryRef};
use slotward_rdb::{Event, Preamble, RdbOptions, ReadLimits, Reader, Writer};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut input = Vec::new();
    std::io::stdin().read_to_end(&mut input)?;
    let limits = EncodingLimits::default();
    let mut reader = Reader::new(&input[..], &limits, ReadLimits::default());
    let compress = std::env::args().any(|arg| arg == "--compress");
    let preamble = Preamble { redis_version: "7.2.4".to_owned(), ..Preamble::default() };
    let mut writer = Writer::new(&preamble, RdbOptions { compress, ..RdbOptions::default() });
    let mut db = DbIndex(0);
    loop {
        match reader.next_event()? {
            Event::Select(number) => db = DbIndex(u16::try_from(number)?),
            Event::Entry(entry) => {
                let key = entry.key.as_slice();
                let expires_at = entry.expires_at;
                writer.entry(db, &EntryRef { key, value: entry.value.as_ref(), expires_at });
            }
            Event::End => break,
            _ => {}
        }
    }
    let mut out = std::io::stdout().lock();
    out.write_all(&writer.take())?;
    out.write_all(&writer.finish())?;
    Ok(())
}
