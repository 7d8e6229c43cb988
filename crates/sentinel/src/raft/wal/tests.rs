//! Truncated, torn, corrupted and missing segments: fsynced records are recovered, or startup fails
//! with an error.

use tempfile::TempDir;

use super::*;

fn entry(index: u64, payload: &[u8]) -> Record {
    Record { kind: Kind::Entry, index, payload: payload.to_vec() }
}

fn reopen(dir: &TempDir) -> Result<Vec<Record>, WalError> {
    Wal::open(dir.path()).map(|(_, records)| records)
}

#[test]
fn records_are_replayed_in_order() {
    let dir = TempDir::new().unwrap();
    let (mut wal, records) = Wal::open(dir.path()).unwrap();
    assert_eq!(records, []);
    let vote = Record { kind: Kind::Vote, index: 0, payload: b"v".to_vec() };
    wal.append(&[entry(1, b"a"), vote.clone()]).unwrap();
    wal.sync().unwrap();
    wal.append(&[entry(2, b"")]).unwrap();
    wal.sync().unwrap();
    drop(wal);
    assert_eq!(reopen(&dir).unwrap(), [entry(1, b"a"), vote, entry(2, b"")]);
}

#[test]
fn a_torn_write_loses_only_unsynced_records() {
    let dir = TempDir::new().unwrap();
    let (mut wal, _) = Wal::open(dir.path()).unwrap();
    wal.append(&[entry(1, b"kept")]).unwrap();
    wal.sync().unwrap();
    let synced = wal.bytes;
    wal.append(&[entry(2, b"torn"), entry(3, b"too")]).unwrap();
    drop(wal);
    let path = segment_path(dir.path(), 1);
    let whole = fs::read(&path).unwrap();
    for len in synced as usize..whole.len() {
        let torn = TempDir::new().unwrap();
        fs::write(segment_path(torn.path(), 1), &whole[..len]).unwrap();
        let records = reopen(&torn).unwrap();
        assert_eq!(records[0], entry(1, b"kept"), "cut at {len}");
        assert_eq!(reopen(&torn).unwrap(), records, "cut once, clean from then on");
        let valid: usize = records.iter().map(|it| RECORD_HEADER_BYTES + it.payload.len()).sum();
        let at = SEGMENT_HEADER_BYTES + valid;
        let kept = fs::read(torn.path().join(format!("{}.from-{at}", segment_name(1))));
        assert_eq!(kept.unwrap_or_default(), whole[at..len], "cut at {len}");
    }
    // Within one unsynced batch a later sector may reach the disk and an earlier one not.
    let mut holed = whole.clone();
    holed[synced as usize + 26] ^= 1;
    fs::write(&path, &holed).unwrap();
    assert_eq!(reopen(&dir).unwrap(), [entry(1, b"kept")], "a hole in what was not synced");
}

#[test]
fn corruption_of_synced_data_fails_startup() {
    let dir = TempDir::new().unwrap();
    let (mut wal, _) = Wal::open(dir.path()).unwrap();
    for index in 1..4 {
        wal.append(&[entry(index, b"abc")]).unwrap();
        wal.sync().unwrap();
    }
    drop(wal);
    let path = segment_path(dir.path(), 1);
    let whole = fs::read(&path).unwrap();
    let second = SEGMENT_HEADER_BYTES + RECORD_HEADER_BYTES + 3;
    for byte in second..second + RECORD_HEADER_BYTES + 3 {
        let mut damaged = whole.clone();
        damaged[byte] ^= 0x40;
        fs::write(&path, &damaged).unwrap();
        let offset = match reopen(&dir) {
            Err(WalError::Damaged { offset, .. }) => offset,
            other => panic!("byte {byte}: {other:?}"),
        };
        assert_eq!(offset, second as u64, "byte {byte}");
    }
}

#[test]
fn deleting_purged_segments_keeps_the_vote() {
    let dir = TempDir::new().unwrap();
    let (mut wal, _) = Wal::open(dir.path()).unwrap();
    let vote = Record { kind: Kind::Vote, index: 0, payload: b"v".to_vec() };
    wal.append(std::slice::from_ref(&vote)).unwrap();
    let big = vec![7; SEGMENT_BYTES as usize];
    for index in 1..4 {
        wal.append(&[entry(index, &big)]).unwrap();
        wal.sync().unwrap();
    }
    wal.append(&[Record { kind: Kind::Purge, index: 2, payload: b"p".to_vec() }]).unwrap();
    wal.sync().unwrap();
    wal.delete_purged().unwrap();
    drop(wal);
    let records = reopen(&dir).unwrap();
    assert_eq!(records.iter().filter(|r| r.kind == Kind::Entry).count(), 1, "3 is kept");
    assert!(records.contains(&vote));
    fs::remove_file(segment_path(dir.path(), 4)).unwrap();
    fs::write(segment_path(dir.path(), 6), segment_header(6)).unwrap();
    assert!(matches!(reopen(&dir), Err(WalError::Missing { .. })));
}

#[test]
fn a_segment_with_a_partial_header_is_recreated() {
    let dir = TempDir::new().unwrap();
    let (mut wal, _) = Wal::open(dir.path()).unwrap();
    let vote = Record { kind: Kind::Vote, index: 0, payload: b"v".to_vec() };
    wal.append(std::slice::from_ref(&vote)).unwrap();
    wal.sync().unwrap();
    drop(wal);
    fs::write(segment_path(dir.path(), 2), b"SWR").unwrap();
    assert_eq!(reopen(&dir).unwrap(), std::slice::from_ref(&vote));
    assert_eq!(reopen(&dir).unwrap(), [vote.clone(), vote], "carried over to the new one");
}

#[test]
fn a_failed_write_poisons_the_log() {
    let dir = TempDir::new().unwrap();
    let (mut wal, _) = Wal::open(dir.path()).unwrap();
    wal.file = Directory::new("/dev").append("full").unwrap();
    assert!(wal.append(&[entry(1, b"a")]).is_err());
    wal.file = disk(dir.path()).append(&segment_name(1)).unwrap();
    assert!(wal.append(&[entry(1, b"a")]).is_err(), "a failed write is never retried");
    assert!(wal.sync().is_err());
}

/// Builds a log whose last batch is not fsynced. Returns its bytes, its fsynced length and all
/// records.
fn log_with_unsynced_tail(dir: &TempDir) -> (Vec<u8>, usize, Vec<Record>) {
    let (mut wal, _) = Wal::open(dir.path()).unwrap();
    let vote = |n: u8| Record { kind: Kind::Vote, index: 0, payload: vec![n; 9] };
    let truncate = Record { kind: Kind::Truncate, index: 4, payload: Vec::new() };
    let synced = [vote(1), entry(1, b"one"), entry(2, b""), entry(4, b"four"), truncate, vote(2)];
    for batch in synced.chunks(2) {
        wal.append(batch).unwrap();
        wal.sync().unwrap();
    }
    let len = wal.bytes as usize;
    let tail = [entry(4, b"again"), Record { kind: Kind::Committed, ..vote(3) }, entry(5, b"five")];
    wal.append(&tail).unwrap();
    let all = [&synced[..], &tail].concat();
    (fs::read(segment_path(dir.path(), 1)).unwrap(), len, all)
}

fn recover_records(bytes: &[u8]) -> Result<Vec<Record>, WalError> {
    let dir = TempDir::new().unwrap();
    fs::write(segment_path(dir.path(), 1), bytes).unwrap();
    let records = reopen(&dir)?;
    let again = reopen(&dir)?;
    // The segment after a torn segment repeats the preamble records.
    assert_eq!(again[..records.len()], records, "what was read is read again");
    assert!(again[records.len()..].iter().all(|record| records.contains(record)));
    Ok(records)
}

#[test]
fn a_truncated_log_keeps_its_complete_records() {
    let dir = TempDir::new().unwrap();
    let (whole, synced, all) = log_with_unsynced_tail(&dir);
    let mut ends = Vec::new();
    let mut at = SEGMENT_HEADER_BYTES;
    for record in &all {
        at += RECORD_HEADER_BYTES + record.payload.len();
        ends.push(at);
    }
    assert_eq!(at, whole.len());
    for cut in 0..whole.len() {
        let kept = ends.iter().filter(|end| **end <= cut).count();
        assert_eq!(recover_records(&whole[..cut]).unwrap(), all[..kept], "cut at {cut}");
        if cut >= synced {
            assert!(kept >= 6, "nothing that was synced is lost, cut at {cut}");
        }
        // A file may be extended before its data is written, which leaves zeros.
        let mut zeros = whole.clone();
        zeros[cut.max(synced)..].fill(0);
        let kept = ends.iter().filter(|end| **end <= cut.max(synced)).count();
        assert_eq!(recover_records(&zeros).unwrap(), all[..kept], "zeros from {cut}");
    }
}

#[test]
fn a_flipped_byte_truncates_the_tail_or_fails_startup() {
    let dir = TempDir::new().unwrap();
    let (whole, synced, all) = log_with_unsynced_tail(&dir);
    for byte in SEGMENT_HEADER_BYTES..whole.len() {
        let mut damaged = whole.clone();
        damaged[byte] ^= 0x81;
        match recover_records(&damaged) {
            Ok(records) => {
                assert!(byte >= synced, "byte {byte} was synced");
                assert!(records.len() >= 6, "byte {byte}");
                assert_eq!(records, all[..records.len()], "byte {byte}");
            }
            Err(WalError::Damaged { offset, path }) => {
                assert!(byte < synced, "byte {byte} was never synced");
                assert!(offset <= byte as u64 && path.ends_with("log-0000000000000001"));
            }
            Err(other) => panic!("byte {byte}: {other}"),
        }
    }
    for byte in 0..SEGMENT_HEADER_BYTES {
        let mut damaged = whole.clone();
        damaged[byte] ^= 1;
        assert!(
            matches!(recover_records(&damaged), Err(WalError::NotASegment { .. })),
            "byte {byte}"
        );
    }
}

#[test]
fn bytes_that_are_missing_from_synced_data_fail_startup() {
    let dir = TempDir::new().unwrap();
    let (mut wal, _) = Wal::open(dir.path()).unwrap();
    for index in 1..4 {
        wal.append(&[entry(index, b"a\r\n")]).unwrap();
        wal.sync().unwrap();
    }
    let mut bytes = fs::read(segment_path(dir.path(), 1)).unwrap();
    bytes.remove(SEGMENT_HEADER_BYTES + RECORD_HEADER_BYTES + 1);
    assert!(matches!(recover_records(&bytes), Err(WalError::Damaged { .. })));
}

#[test]
fn an_emptied_segment_fails_startup() {
    let dir = TempDir::new().unwrap();
    three_segments(&dir);
    fs::write(segment_path(dir.path(), 3), b"").unwrap();
    assert!(matches!(reopen(&dir), Err(WalError::Emptied { .. })));
}

#[test]
fn a_corrupt_last_entry_is_detected_after_a_clean_shutdown() {
    let dir = TempDir::new().unwrap();
    let (mut wal, _) = Wal::open(dir.path()).unwrap();
    wal.append(&[Record { kind: Kind::Vote, index: 0, payload: b"v".to_vec() }]).unwrap();
    wal.append(&[entry(1, b"last")]).unwrap();
    wal.sync().unwrap();
    let end = wal.bytes as usize;
    wal.finish().unwrap();
    drop(wal);
    let whole = fs::read(segment_path(dir.path(), 1)).unwrap();
    for byte in SEGMENT_HEADER_BYTES..end {
        let mut damaged = whole.clone();
        damaged[byte] ^= 2;
        assert!(matches!(recover_records(&damaged), Err(WalError::Damaged { .. })), "byte {byte}");
    }
}

/// Builds a log with two sealed segments and a nearly empty third.
fn three_segments(dir: &TempDir) -> Vec<Record> {
    let (mut wal, _) = Wal::open(dir.path()).unwrap();
    wal.append(&[Record { kind: Kind::Vote, index: 0, payload: b"v".to_vec() }]).unwrap();
    let big = vec![7; SEGMENT_BYTES as usize];
    for index in 1..4 {
        wal.append(&[entry(index, if index < 3 { &big } else { b"small" })]).unwrap();
        wal.sync().unwrap();
    }
    drop(wal);
    assert!(segment_path(dir.path(), 3).exists() && !segment_path(dir.path(), 4).exists());
    reopen(dir).unwrap()
}

#[test]
fn any_missing_segment_is_detected() {
    let dir = TempDir::new().unwrap();
    three_segments(&dir);
    for (lost, named) in [(2, 2), (3, 3)] {
        let path = segment_path(dir.path(), lost);
        let bytes = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        match reopen(&dir) {
            Err(WalError::Missing { path }) => assert_eq!(path, segment_path(dir.path(), named)),
            other => panic!("{lost}: {:?}", other.map(|records| records.len())),
        }
        fs::write(&path, &bytes).unwrap();
    }
    // A missing first segment looks like a purge. `LogStore` detects that gap from the entries.
    fs::remove_file(segment_path(dir.path(), 1)).unwrap();
    assert_eq!(reopen(&dir).unwrap().iter().filter(|r| r.kind == Kind::Entry).count(), 2);
}

#[test]
fn a_crash_between_two_segments_loses_nothing() {
    let dir = TempDir::new().unwrap();
    let all = three_segments(&dir);
    let (second, third) = (segment_path(dir.path(), 2), segment_path(dir.path(), 3));
    let (sealed, begun) = (fs::read(&second).unwrap(), fs::read(&third).unwrap());
    // The next segment exists, and the seal record is truncated or zeroed.
    for cut in 0..RECORD_HEADER_BYTES {
        let end = sealed.len() - RECORD_HEADER_BYTES + cut;
        fs::write(&second, &sealed[..end]).unwrap();
        assert!(reopen(&dir).unwrap() == all, "cut at {cut}");
        let mut zeros = sealed.clone();
        zeros[end..].fill(0);
        fs::write(&second, &zeros).unwrap();
        assert!(reopen(&dir).unwrap() == all, "zeros from {cut}");
    }
    // A corrupt byte in the durable part is not a torn seal.
    let mut damaged = sealed.clone();
    let last = sealed.len() - RECORD_HEADER_BYTES - 1;
    damaged[last] ^= 1;
    fs::write(&second, &damaged).unwrap();
    assert!(matches!(reopen(&dir), Err(WalError::Damaged { .. })));
    fs::write(&second, &sealed[..sealed.len() - RECORD_HEADER_BYTES]).unwrap();
    // The next segment is incomplete: the crash happened while creating it.
    let first_entries: Vec<&Record> = all.iter().filter(|r| r.index < 3).collect();
    let whole = SEGMENT_HEADER_BYTES + RECORD_HEADER_BYTES + 1;
    for cut in 0..=whole {
        fs::write(&third, &begun[..cut]).unwrap();
        let records = reopen(&dir).unwrap();
        assert!(first_entries.iter().all(|record| records.contains(record)), "cut at {cut}");
        assert_eq!(records.iter().filter(|r| r.kind == Kind::Entry).count(), 2, "cut at {cut}");
        for number in 4.. {
            let Ok(()) = fs::remove_file(segment_path(dir.path(), number)) else { break };
        }
    }
}
