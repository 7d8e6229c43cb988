//! Tests for the log: appending, retention and readers.

use super::*;
use slotward_types::Slot;

fn id(byte: u8) -> ReplId {
    ReplId::from_bytes([byte; 20])
}

fn log(backlog_bytes: u64, reader_lag_bytes_max: u64) -> Arc<Log> {
    let retention = Retention { backlog_bytes, reader_lag_bytes_max: Some(reader_lag_bytes_max) };
    let log = Arc::new(Log::new(id(1), retention));
    log.activate(id(2));
    log
}

fn batch(commands: &[(u16, &str)]) -> Batch {
    let mut batch = Batch::new();
    for (db, text) in commands {
        let words: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
        batch.command(*db, Target::Slot(Slot::ZERO), words);
    }
    batch
}

fn text(reader: &mut LogReader) -> String {
    let mut out = Vec::new();
    reader.read(usize::MAX, &mut out).unwrap();
    let mut words = Vec::new();
    for line in String::from_utf8(out).unwrap().split("\r\n") {
        match line.bytes().next() {
            Some(b'*') => words.push("|"),
            Some(b'$') | None => {}
            // Leaked by a test, once.
            Some(_) => words.push(String::leak(line.to_owned())),
        }
    }
    words.join(" ")
}

#[test]
fn pings_are_not_counted_as_written() {
    let log = log(1 << 20, 1 << 20);
    let written = log.append(&batch(&[(0, "SET a 1")]));
    // A snapshot begins here: the next command selects its database again.
    log.mark_end(true);
    for _ in 0..2 {
        log.append_control(&batch(&[(0, "PING")]));
        assert_eq!(log.last_write_offset(), written);
    }
    assert!(log.end() > written);
    let next = log.append(&batch(&[(0, "SET a 2")]));
    assert_eq!(log.last_write_offset(), next);
    log.restart(id(3), ReplOffset(500), None);
    assert_eq!(log.last_write_offset(), ReplOffset(500));
}

#[test]
fn append_adds_select_multi_and_exec() {
    let log = log(1 << 20, 1 << 20);
    let (mut reader, point) = log.attach_at_end(true);
    assert_eq!((point.id, point.offset), (id(2), ReplOffset(0)));
    for (why, commands, want) in [
        ("the first selects", vec![(0, "SET a 1")], "| SELECT 0 | SET a 1"),
        ("the same database again", vec![(0, "SET a 2")], "| SET a 2"),
        ("another database", vec![(3, "SET a 3")], "| SELECT 3 | SET a 3"),
        ("several are one", vec![(3, "DEL a"), (3, "SET b 1")], "| MULTI | DEL a | SET b 1 | EXEC"),
        (
            "and may be of several databases",
            vec![(3, "DEL a"), (1, "SET a 1")],
            "| MULTI | DEL a | SELECT 1 | SET a 1 | EXEC",
        ),
        ("which is where the stream stays", vec![(1, "DEL a")], "| DEL a"),
        (
            "the first is selected inside, as Redis does",
            vec![(2, "DEL a"), (2, "SET b 1")],
            "| MULTI | SELECT 2 | DEL a | SET b 1 | EXEC",
        ),
        ("empty input appends nothing", vec![], ""),
    ] {
        let end = log.append(&batch(&commands));
        assert_eq!(text(&mut reader), want, "{why}");
        assert_eq!(reader.position(), end, "{why}");
    }
}

#[test]
fn full_sync_forces_a_select() {
    let log = log(1 << 20, 1 << 20);
    log.append(&batch(&[(5, "SET a 1")]));
    let (mut reader, point) = log.attach_at_end(true);
    assert_eq!(point.db, None);
    log.append(&batch(&[(5, "SET a 2")]));
    assert_eq!(text(&mut reader), "| SELECT 5 | SET a 2");
    let (_, point) = log.attach_at_end(false);
    assert_eq!(point.db, Some(5), "a replica adds no SELECT to its stream");
}

#[test]
fn inactive_log_records_nothing() {
    let log = Arc::new(Log::new(id(1), Retention::default()));
    assert!(!log.is_active());
    assert_eq!(log.append(&batch(&[(0, "SET a 1")])), ReplOffset(0));
    assert!(log.attach(log.resume_position()).is_none(), "what it missed has no name");
    log.activate(id(2));
    assert_eq!(log.status().history.id(), id(2));
    assert!(log.append(&batch(&[(0, "SET a 1")])) > ReplOffset(0));
    log.activate(id(3));
    assert_eq!(log.status().history.id(), id(2), "an active log keeps its name");
}

#[test]
fn resume_needs_matching_history_and_backlog() {
    let log = log(100_000, 1 << 20);
    let value = "x".repeat(1000);
    for _ in 0..500 {
        log.append(&batch(&[(0, &format!("SET a {value}"))]));
    }
    let status = log.status();
    assert!(status.first_offset.0 > 0, "the oldest went");
    assert!(status.end.0 - status.first_offset.0 >= 100_000, "a whole backlog stayed");
    for (why, id, next, want) in [
        // Check this first: blocks beyond the backlog are freed when a reader detaches.
        ("the oldest byte that is there", id(2), status.first_offset.0, true),
        ("missed nothing", id(2), status.end.0, true),
        ("a byte that is gone", id(2), status.first_offset.0 - 1, false),
        ("ahead of the master", id(2), status.end.0 + 1, false),
        ("another history", id(9), status.end.0, false),
    ] {
        let from = Resume { id, next: ReplOffset(next) };
        assert_eq!(log.attach(from).is_some(), want, "{why}");
    }
}

#[test]
fn unread_bytes_are_retained_up_to_the_lag_limit() {
    let log = log(100_000, 1_000_000);
    let (mut reader, _) = log.attach_at_end(true);
    let command = format!("SET a {}", "x".repeat(9000));
    for _ in 0..50 {
        log.append(&batch(&[(0, &command)]));
    }
    let mut out = Vec::new();
    assert_eq!(reader.read(1000, &mut out), Ok(1000), "far behind the backlog, still served");
    for _ in 0..100 {
        log.append(&batch(&[(0, &command)]));
    }
    assert!(reader.is_lost(), "beyond the limit the reader is dropped");
    assert_eq!(reader.read(1000, &mut out), Err(crate::reader::ReaderLost));
    let status = log.status();
    assert!(status.memory_bytes < 300_000, "and its bytes with it: {}", status.memory_bytes);
}

#[test]
fn slices_outlive_the_retention_of_their_blocks() {
    let log = log(1, 1 << 30);
    let (mut reader, _) = log.attach_at_end(true);
    let mut slices = Vec::new();
    for letter in 'a'..='z' {
        log.append_verbatim(&[letter as u8; 40_000], 0, Target::Barrier);
        assert_eq!(reader.read_slices(usize::MAX, |slice| slices.push(slice)), Ok(40_000));
    }
    assert!(log.status().memory_bytes > 1_000_000);
    reader.release();
    log.trim();
    assert!(log.status().memory_bytes < 200_000);
    log.restart(id(7), ReplOffset(0), None);
    log.append_verbatim(&[0; 200_000], 0, Target::Barrier);
    let bytes = slices.iter().flat_map(|slice| slice.iter().copied());
    assert!(bytes.eq((b'a'..=b'z').flat_map(|letter| [letter; 40_000])));
}

#[test]
fn restart_drops_readers() {
    let log = log(1 << 20, 1 << 20);
    log.append(&batch(&[(0, "SET a 1")]));
    let (mut reader, _) = log.attach_at_end(true);
    log.restart(id(7), ReplOffset(5000), Some(2));
    log.append_verbatim(b"*1\r\n$4\r\nPING\r\n", 2, Target::Barrier);
    assert!(reader.read(100, &mut Vec::new()).is_err());
    let mut next = log.attach(Resume { id: id(7), next: ReplOffset(5000) }).unwrap();
    assert_eq!(text(&mut next), "| PING");
}

#[test]
fn replicas_resume_with_the_old_id_after_promotion() {
    let log = log(1 << 20, 1 << 20);
    let end = log.append(&batch(&[(0, "SET a 1")]));
    log.promote(id(3));
    let mut other = log.attach(Resume { id: id(2), next: end }).unwrap();
    log.append(&batch(&[(0, "SET a 2")]));
    assert_eq!(text(&mut other), "| SELECT 0 | SET a 2", "a promotion emits SELECT again");
    let beyond = Resume { id: id(2), next: ReplOffset(end.0 + 1) };
    assert!(log.attach(beyond).is_none(), "the old master kept writing: the histories diverge");
}

#[test]
fn frames_record_offsets_and_targets() {
    let log = log(1 << 20, 1 << 20);
    log.append(&batch(&[(0, "SET a 1")]));
    let from = log.record_frames(true);
    log.append(&batch(&[(0, "SET a 1")]));
    let mut wide = Batch::new();
    wide.command(1, Target::Barrier, [&b"FLUSHDB"[..]]);
    let end = log.append(&wide);
    let mut frames = Vec::new();
    log.frames(from, 10, &mut frames);
    let targets: Vec<_> = frames.iter().map(|f| (f.db, f.target)).collect();
    assert_eq!(targets, [(0, Target::Slot(Slot::ZERO)), (1, Target::Barrier)]);
    assert_eq!(frames[0].start, from);
    assert_eq!(frames[1].start.0 + frames[1].bytes, end.0);
}

#[test]
fn append_each_equals_separate_appends() {
    let (together, one_by_one) = (log(1 << 20, 1 << 20), log(1 << 20, 1 << 20));
    let commands = [
        (4, 3, "*2\r\n$4\r\nINCR\r\n$1\r\na\r\n"),
        (4, 9, "*1\r\n$1\r\nb\r\n"),
        (2, 3, "*1\r\n$2\r\ncd\r\n"),
    ];
    let found = [&together, &one_by_one].map(|log| {
        let (mut reader, _) = log.attach_at_end(true);
        let from = log.record_frames(true);
        let mut sequence = Sequence::default();
        for (db, slot, command) in commands {
            let slot = Slot::new(slot).unwrap();
            if Arc::ptr_eq(log, &together) {
                sequence.push_encoded(db, slot, command.as_bytes());
            } else {
                log.append_one(db, Target::Slot(slot), command.as_bytes());
            }
        }
        log.append_each(&sequence);
        let mut frames = Vec::new();
        log.frames(from, 10, &mut frames);
        (text(&mut reader), frames)
    });
    assert_eq!(found[0].1.len(), 3);
    assert_eq!(found[0], found[1]);
}

#[test]
fn the_log_can_be_parsed_from_each_boundary() {
    let log = log(1, 1 << 30);
    let (mut reader, point) = log.attach_at_end(true);
    let value = "x".repeat(5000);
    for number in 0..500 {
        let db = number / 7 % 16;
        log.append(&batch(&[(db, &format!("SET {db} {value}")), (db, &format!("DEL {db}"))]));
    }
    let status = log.status();
    assert_eq!(log.memory_and_retained_bytes(), (status.memory_bytes, status.end.0));
    let boundaries = log.boundaries(point.offset, usize::MAX);
    assert!(boundaries.len() > 5, "{boundaries:?}");
    assert_eq!(log.boundaries(boundaries[1].offset, 2), boundaries[2..4]);
    let limits = crate::StreamLimits { databases: 16, annotated: false };
    let (mut start, mut units) = (Boundary { offset: point.offset, db: 0 }, 0);
    for end in boundaries {
        let (mut parser, mut bytes) =
            (crate::StreamParser::new(start.offset, start.db, limits), Vec::new());
        reader.read((end.offset.0 - start.offset.0) as usize, &mut bytes).unwrap();
        parser.feed(&bytes);
        while let Some(unit) = parser.next_unit().unwrap() {
            assert!(unit.commands().all(|(db, args)| args[1] == *db.to_string().as_bytes()));
            units += 1;
        }
        assert_eq!(parser.offset(), end.offset);
        start = end;
    }
    assert_eq!(units, 500);
    log.trim();
    assert_eq!(log.memory_and_retained_bytes().0, log.status().memory_bytes);
}

#[test]
fn readers_copy_while_writers_append() {
    const WRITERS: usize = 3;
    const COMMANDS: usize = 3000;
    let log = log(1 << 20, 1 << 30);
    let (mut reader, _) = log.attach_at_end(true);
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let log = &log;
            scope.spawn(move || {
                for count in 0..COMMANDS {
                    log.append(&batch(&[(0, &format!("SET {writer} {count}"))]));
                }
            });
        }
        let limits = crate::StreamLimits { databases: 16, annotated: false };
        let mut parser = crate::StreamParser::new(ReplOffset(0), 0, limits);
        let mut next = [0; WRITERS];
        while next.iter().sum::<usize>() < WRITERS * COMMANDS {
            let mut out = Vec::new();
            reader.read(10_000, &mut out).unwrap();
            parser.feed(&out);
            while let Some(unit) = parser.next_unit().unwrap() {
                for (_, args) in unit.commands() {
                    let number = |index: usize| -> usize {
                        std::str::from_utf8(&args[index]).unwrap().parse().unwrap()
                    };
                    assert_eq!(number(2), next[number(1)], "each writer's order is kept");
                    next[number(1)] += 1;
                }
            }
            std::thread::yield_now();
        }
    });
}

#[test]
fn waiting_reader_is_woken_by_new_data() {
    struct Flag(AtomicUsize);
    impl std::task::Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, SeqCst);
        }
    }
    let log = log(1 << 20, 1 << 20);
    let (reader, _) = log.attach_at_end(true);
    let flag = Arc::new(Flag(AtomicUsize::new(0)));
    let waker = Waker::from(flag.clone());
    let mut context = std::task::Context::from_waker(&waker);
    assert!(reader.poll_ready(&mut context).is_pending());
    log.append(&batch(&[(0, "SET a 1")]));
    log.append(&batch(&[(0, "SET a 1")]));
    assert_eq!(flag.0.load(SeqCst), 0, "an append alone wakes no reader");
    log.wake();
    log.wake();
    assert_eq!(flag.0.load(SeqCst), 1);
    assert!(reader.poll_ready(&mut context).is_ready());
}
