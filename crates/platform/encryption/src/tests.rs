//! The layer over a disk in memory. The crash tests of `slotward-persistence` run over it too.

use std::io::{self, IoSlice, SeekFrom};
use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use slotward_persistence::{DamagedRange, Disk, Fault, MemoryDisk, copy_with_holes};

use crate::format::{BLOCK_BYTES, Boundary, FRAME_OVERHEAD, FileCipher, HEADER_BYTES, Header};
use crate::writer::{FrameWriter, PARALLEL_BYTES_MIN};
use crate::{EncryptedDisk, KeySet, KeyStore};

const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const OTHER_KEY: &str = "BAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const BLOCK: usize = BLOCK_BYTES as usize;

fn keys(lines: &[&str]) -> KeySet {
    KeySet::parse(lines.join("\n").as_bytes(), Path::new("keys")).unwrap()
}

/// Bytes without zeros that depend on their offset.
fn content(from: usize, len: usize) -> Vec<u8> {
    (from..from + len).map(|offset| (offset % 251 + 1) as u8).collect()
}

struct Fixture {
    memory: MemoryDisk,
    store: Arc<KeyStore>,
    disk: EncryptedDisk,
}

impl Fixture {
    fn new(memory: &MemoryDisk, keys: KeySet) -> Fixture {
        let store = KeyStore::new(keys);
        let disk = EncryptedDisk::new(Arc::new(memory.clone()), Path::new("memory"), &store);
        Fixture { memory: memory.clone(), store, disk }
    }

    /// A durable, encrypted file from writes of these lengths.
    fn with_writes(lengths: &[usize]) -> Fixture {
        let it = Fixture::new(&MemoryDisk::new(), keys(&[KEY]));
        let mut file = it.disk.create("file").unwrap();
        let mut offset = 0;
        for length in lengths {
            file.write_all(&content(offset, *length)).unwrap();
            offset += length;
        }
        file.sync().unwrap();
        it.disk.sync_dir().unwrap();
        it
    }

    fn stored(&self) -> Vec<u8> {
        self.memory.get("file").unwrap()
    }

    fn read(&self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.disk.open("file")?.read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Cycles through both keys and plaintext.
    fn rekey(&self, round: usize) {
        let mut lines = [KEY, OTHER_KEY, "plaintext"];
        lines.rotate_left(round % 3);
        self.store.set_keys(keys(&lines)).unwrap();
        self.disk.convert("file").unwrap();
    }
}

#[test]
fn without_a_key_files_are_unchanged() {
    let it = Fixture::new(&MemoryDisk::new(), KeySet::default());
    it.disk.create("file").unwrap().write_all(b"one").unwrap();
    it.disk.append("file").unwrap().write_all(b"two").unwrap();
    assert_eq!(it.stored(), b"onetwo");
}

#[test]
fn a_file_of_format_1_stays_readable() {
    // Made with another implementation of HKDF and AES-GCM, from the description of the format.
    let hex = concat!(
        "5357454e010000006c4e882dfb7807db07070707070707070707070707070707",
        "0707070707070707070707070707070763f9bb34be2d64f86dc3d62a8dd8a9d8",
        "0800f7ff0000000000000000090909090909090909090909489bbb01228919c7",
        "df4e293167719995bdfdbde2440384a5"
    );
    let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16));
    let it = Fixture::with_writes(&[]);
    it.memory.put("file", &bytes.collect::<Result<Vec<u8>, _>>().unwrap());
    assert_eq!(it.read().unwrap(), b"Slotward");
}

#[test]
fn a_write_may_cross_into_an_extent_with_another_key() {
    let keys = keys(&[KEY]);
    let key = keys.current_key().unwrap();
    let cipher = FileCipher::new(key, &Header::generate(key).unwrap());
    let position = (1 << 30) - 50;
    let mut stored = Vec::new();
    let mut writer = FrameWriter::resume(cipher.clone(), Boundary { offset: 0, position });
    writer.write_all(&content(0, 30), &mut stored).unwrap();
    assert_eq!(cipher.clone().open(position, &stored, &mut [0; 30]), Some((0, 10)));
    assert_eq!(cipher.clone().open(1 << 30, &stored[50..], &mut [0; 30]), Some((10, 20)));
}

#[test]
fn helpers_write_the_same_frames_as_one_thread() {
    let plain = content(0, PARALLEL_BYTES_MIN + 70_001);
    let parts: Vec<_> =
        plain[100..].chunks(50_000).flat_map(|part| [part, &[]]).map(IoSlice::new).collect();
    let it = Fixture::with_writes(&[100]);
    let mut lengths = Vec::new();
    for helpers in 0..5 {
        let mut stored = Vec::new();
        let mut writer =
            FrameWriter::begin(it.store.keys().current_key().unwrap(), &mut stored).unwrap();
        writer.helpers = helpers;
        writer.write_all(&plain[..100], &mut stored).unwrap();
        if helpers > 0 {
            let before = writer.end;
            let mut too_small = vec![0; 3 << 20];
            assert!(writer.write(&parts, &mut &mut too_small[..]).is_err());
            assert_eq!(writer.end, before, "a failed write counts as not begun");
        }
        let written = writer.write(&parts, &mut stored).unwrap();
        assert_eq!(100 + written == plain.len(), helpers > 0);
        writer.write_all(&plain[100 + written..], &mut stored).unwrap();
        it.memory.create("file").unwrap().write_all(&stored).unwrap();
        assert!(it.read().unwrap() == plain, "{helpers} helpers");
        lengths.push(stored.len());
    }
    assert_eq!(lengths, [lengths[0]; 5]);
}

#[test]
fn a_missing_key_is_named_even_for_an_empty_file() {
    for writes in [&[][..], &[10]] {
        let written = Fixture::with_writes(writes);
        let expected = format!("memory/file is encrypted with {}", keys(&[KEY]).current());
        for wrong in [KeySet::default(), keys(&[OTHER_KEY, "plaintext"])] {
            let it = Fixture::new(&written.memory, wrong);
            for error in [it.read().err(), it.disk.append("file").err()] {
                assert!(error.unwrap().to_string().starts_with(&expected));
            }
        }
    }
}

#[test]
fn plaintext_is_refused_unless_listed() {
    let it = Fixture::with_writes(&[]);
    it.memory.put("file", b"REDIS");
    assert!(it.read().unwrap_err().to_string().contains("is not encrypted"));
    it.store.set_keys(keys(&[KEY, "plaintext"])).unwrap();
    assert_eq!(it.read().unwrap(), b"REDIS");
}

#[test]
fn appending_to_an_empty_file_encrypts_it() {
    let it = Fixture::with_writes(&[]);
    it.memory.put("file", b"");
    it.disk.append("file").unwrap().write_all(b"secret").unwrap();
    assert!(it.stored().starts_with(b"SWEN"));
    assert_eq!(it.read().unwrap(), b"secret");
}

#[test]
fn a_key_is_kept_while_a_file_needs_it() {
    let it = Fixture::with_writes(&[10]);
    let mut unfinished = it.disk.create("temp").unwrap();
    it.rekey(1);
    assert!(it.store.set_keys(keys(&[OTHER_KEY])).unwrap_err().to_string().contains("temp"));
    it.disk.rename("temp", "file").unwrap();
    assert!(it.store.set_keys(keys(&[OTHER_KEY])).is_err());
    it.rekey(1);
    it.store.set_keys(keys(&[OTHER_KEY])).unwrap();
    unfinished.write_all(b"later").unwrap();
    assert_eq!(it.read().unwrap(), b"later");
}

#[test]
fn every_flipped_bit_is_damage() {
    // A tag that ends in a zero looks like an unfinished write.
    let fixtures = std::iter::repeat_with(|| Fixture::with_writes(&[5, 9, 3]));
    let it = fixtures.take(100).find(|it| it.stored().last().unwrap().count_ones() > 1).unwrap();
    let whole = it.stored();
    it.store.set_keys(keys(&[KEY, "plaintext"])).unwrap();
    for bit in 0..whole.len() * 8 {
        let mut damaged = whole.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        it.memory.put("file", &damaged);
        assert_eq!(it.read().unwrap_err().kind(), io::ErrorKind::InvalidData, "bit {bit}");
    }
}

#[test]
fn moved_and_foreign_frames_are_damage() {
    let it = Fixture::with_writes(&[10, 10, 10]);
    let frame = 10 + FRAME_OVERHEAD;
    let first_two = HEADER_BYTES..HEADER_BYTES + 2 * frame;
    let mut swapped = it.stored();
    swapped[first_two.clone()].rotate_left(frame);
    let mut foreign = it.stored();
    let other = Fixture::with_writes(&[10, 10]).stored();
    foreign[first_two.clone()].copy_from_slice(&other[first_two]);
    for stored in [swapped, foreign] {
        it.memory.put("file", &stored);
        let range = DamagedRange::of(&it.read().unwrap_err());
        assert_eq!(range, Some(DamagedRange { start: 0, end: 20 }));
    }
}

#[test]
fn reading_continues_after_lost_blocks() {
    let it = Fixture::with_writes(&[6 * BLOCK]);
    let whole = it.stored();
    let offset = |block| block * (BLOCK - FRAME_OVERHEAD) - HEADER_BYTES;
    for (first, end) in (1..6).flat_map(|first| (first + 1..=6).map(move |end| (first, end))) {
        let mut damaged = whole.clone();
        damaged[first * BLOCK..end * BLOCK].fill(0);
        it.memory.put("file", &damaged);
        assert!(it.read().is_err());
        let mut expected = content(0, 6 * BLOCK);
        expected[offset(first)..offset(end)].fill(0);
        let mut found = Vec::new();
        copy_with_holes(&mut *it.disk.open("file").unwrap(), &mut found).unwrap();
        assert!(found == expected, "blocks {first} to {end}");
    }
}

#[test]
fn an_interrupted_write_is_a_torn_tail() {
    // The second write begins with padding.
    let first = BLOCK - HEADER_BYTES - FRAME_OVERHEAD - 7;
    let it = Fixture::with_writes(&[first, 20]);
    let whole = it.stored();
    for cut in (4..HEADER_BYTES - 8).chain(BLOCK - 6..whole.len() - 8) {
        for len in [cut, whole.len(), 3 * BLOCK] {
            let mut torn = whole[..cut].to_vec();
            torn.resize(len, 0);
            it.memory.put("file", &torn);
            let kept = if cut < HEADER_BYTES { 0 } else { first };
            assert_eq!(it.disk.open("file").unwrap().torn_at(), Some(kept as u64), "{cut}, {len}");
            let mut file = it.disk.append("file").unwrap();
            file.truncate(kept as u64).unwrap();
            file.write_all(&content(kept, 5)).unwrap();
            assert!(it.read().unwrap() == content(0, kept + 5), "{cut}, {len}");
        }
    }
}

#[test]
fn a_torn_file_stays_torn_when_it_is_converted() {
    let it = Fixture::with_writes(&[10, 50]);
    it.memory.put("file", &it.stored()[..150]);
    it.rekey(1);
    assert_eq!(it.disk.open("file").unwrap().torn_at(), Some(10));
}

#[test]
fn a_zeroed_header_does_not_make_a_file_plaintext() {
    let it = Fixture::with_writes(&[1000]);
    it.store.set_keys(keys(&[KEY, "plaintext"])).unwrap();
    for zeros in [32, HEADER_BYTES, 512] {
        let mut stored = it.stored();
        stored[..zeros].fill(0);
        it.memory.put("file", &stored);
        assert_eq!(it.read().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}

#[test]
fn a_crash_while_truncating_inside_a_frame_keeps_the_rest() {
    for (call, seed) in (0..16).flat_map(|call| (0..8).map(move |seed| (call, seed))) {
        let it = Fixture::with_writes(&[50, 50]);
        let mut file = it.disk.append("file").unwrap();
        it.memory.inject_fault(it.memory.calls() + call, Fault::Halt);
        let is_done = file.truncate(70).is_ok();
        it.memory.crash(seed);
        let found = it.read().unwrap();
        assert!(found == content(0, 70) || (!is_done && found == content(0, 100)), "call {call}");
        assert!(is_done || call < 15, "there are more calls to fail");
    }
}

#[test]
fn truncating_needs_no_room_for_a_copy() {
    let it = Fixture::with_writes(&[50, 50]);
    let mut file = it.disk.append("file").unwrap();
    it.memory.inject_fault(it.memory.calls() + 2, Fault::Error(io::ErrorKind::StorageFull));
    file.truncate(70).unwrap();
    assert_eq!(it.read().unwrap(), content(0, 70));
    assert_eq!(it.memory.names().unwrap(), ["file"]);
}

#[test]
fn no_write_is_lost_while_a_file_is_converted() {
    let it = Fixture::with_writes(&[1 << 20]);
    let mut file = it.disk.append("file").unwrap();
    let mut len = 1 << 20;
    std::thread::scope(|scope| {
        let converter = scope.spawn(|| (1..=10).for_each(|round| it.rekey(round)));
        while !converter.is_finished() && len < 3 << 20 {
            file.write_all(&content(len, 100)).unwrap();
            len += 100;
            std::thread::yield_now();
        }
    });
    it.store.set_keys(keys(&[OTHER_KEY])).unwrap();
    assert!(it.read().unwrap() == content(0, len));
}

#[test]
fn key_files_are_checked_without_being_quoted() {
    let parse = |text: &str| KeySet::parse(text.as_bytes(), Path::new("keys"));
    let decorated = parse(&format!("\u{feff}# new\r\n\r\n {KEY} \r\nplaintext")).unwrap();
    assert_eq!(*decorated.to_text(), format!("{KEY}\nplaintext\n"));
    for (text, cause) in [("", "no key"), (&KEY[4..], "line 1"), ("plaintext\nhunter2", "line 2")] {
        let error = parse(text).err().unwrap().to_string();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
    }
}

#[derive(Debug, Clone)]
enum Step {
    Write(Vec<usize>),
    Truncate(prop::sample::Index),
    Reopen,
    Rekey(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let length = prop_oneof![0..60usize, BLOCK - 200..BLOCK, 0..3 * BLOCK];
    prop_oneof![
        5 => prop::collection::vec(length, 0..4).prop_map(Step::Write),
        1 => any::<prop::sample::Index>().prop_map(Step::Truncate),
        1 => Just(Step::Reopen),
        1 => (0..3usize).prop_map(Step::Rekey),
    ]
}

proptest! {
    #[test]
    fn an_encrypted_file_behaves_like_a_plain_one(
        steps in prop::collection::vec(step(), 0..10),
        seeks in any::<[prop::sample::Index; 6]>(),
    ) {
        let it = Fixture::with_writes(&[]);
        let mut file = it.disk.append("file").unwrap();
        let mut model = Vec::new();
        for step in steps {
            match step {
                Step::Write(lengths) => {
                    let parts: Vec<_> = lengths.iter().map(|len| content(*len, *len)).collect();
                    let slices: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
                    let written = file.write_vectored(&slices).unwrap();
                    model.extend_from_slice(&parts.concat()[..written]);
                }
                Step::Truncate(at) => {
                    model.truncate(at.index(model.len() + 1));
                    file.truncate(model.len() as u64).unwrap();
                }
                Step::Reopen => file = it.disk.append("file").unwrap(),
                Step::Rekey(round) => it.rekey(round),
            }
        }
        prop_assert!(it.read().unwrap() == model);
        let mut source = it.disk.open("file").unwrap();
        prop_assert_eq!(source.len().unwrap(), model.len() as u64);
        for at in seeks.map(|at| at.index(model.len() + 1)) {
            let mut buffer = [0; 100];
            source.seek(SeekFrom::Start(at as u64)).unwrap();
            let read = source.read(&mut buffer).unwrap();
            prop_assert_eq!(&buffer[..read], &model[at..model.len().min(at + 100)]);
        }
    }
}
