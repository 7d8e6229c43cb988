//! Fault injection tests: acknowledged writes survive any disk error or crash, with and without
//! encryption, and during a change of keys.

use std::io::{self, IoSlice, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use slotward_encryption::{EncryptedDisk, KeySet, KeyStore};
use slotward_persistence::aof::{AofPart, BaseFormat, FileNames, Journal, Segment};
use slotward_persistence::{Disk, Fault, FileSource, MemoryDisk, Replacement};

const PLAINTEXT: &str = "plaintext";
const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const OTHER_KEY: &str = "BAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
/// The lines of a key file. Each rekeying moves on to the next line.
const KEY_FILES: [&[&str]; 3] = [&[PLAINTEXT], &[KEY], &[PLAINTEXT, KEY, OTHER_KEY]];

fn keys(lines: &[&str]) -> KeySet {
    KeySet::parse(lines.join("\n").as_bytes(), Path::new("keys")).unwrap()
}

/// Size of one write, which holds its sequence number.
const WRITE_BYTES: usize = 5;

fn names() -> FileNames {
    FileNames::new("log")
}

fn bytes(writes: Range<usize>) -> Vec<u8> {
    writes.flat_map(|number| format!("{number:05}").into_bytes()).collect()
}

/// A model server that writes numbers, fsyncs every write, and rewrites its AOF on request.
struct Server {
    memory: MemoryDisk,
    disk: EncryptedDisk,
    store: Arc<KeyStore>,
    key_file: Vec<&'static str>,
    journal: Journal,
    /// Writes that were executed.
    written: usize,
    /// Writes that were appended, or are covered by a snapshot that has just begun.
    appended: usize,
    /// Writes that were acknowledged to a client.
    acknowledged: usize,
}

impl Server {
    /// Recovers from the disk. Every recovered write must have been executed.
    fn start(memory: &MemoryDisk, key_file: &[&'static str]) -> Server {
        let store = KeyStore::new(keys(key_file));
        let disk = EncryptedDisk::new(Arc::new(memory.clone()), Path::new("memory"), &store)
            .except_manifests();
        let shared = Arc::new(disk.clone());
        let mut journal = Journal::open(shared, names()).expect("the manifest is whole");
        let found = load(&disk, &journal);
        let written = found.len() / WRITE_BYTES;
        assert_eq!(found, bytes(0..written), "writes are missing in the middle");
        if !journal.manifest().is_empty() {
            journal.resume(Segment::default()).expect("the disk works again");
        }
        Server {
            memory: memory.clone(),
            disk,
            store,
            key_file: key_file.to_vec(),
            journal,
            written,
            appended: written,
            acknowledged: 0,
        }
    }

    fn write(&mut self, count: usize) {
        self.written += count;
        if !self.journal.is_open() || self.journal.is_broken() {
            // After a failure, pending writes stay unacknowledged.
            let _later = self.restart_aof();
            return;
        }
        // Parts may be empty, and may end within a write.
        let bytes = bytes(self.appended..self.written);
        let parts = [&[], &bytes[..3], &[], &bytes[3..], &[]].map(IoSlice::new);
        if self.journal.append_vectored(parts.into(), count > 1).is_ok() {
            self.appended = self.written;
        }
        self.acknowledge();
    }

    fn acknowledge(&mut self) {
        let counts = self.journal.is_open() && !self.journal.is_provisional();
        if counts && self.journal.sync().is_ok() {
            self.acknowledged = self.appended;
        }
    }

    fn base(&self, content: usize) -> io::Result<AofPart> {
        let base = self.journal.next_base(BaseFormat::Rdb);
        let mut file = Replacement::begin(Arc::new(self.disk.clone()), "temp-base")?;
        file.write_all(&bytes(0..content))?;
        file.commit(&base.name)?;
        Ok(base)
    }

    fn restart_aof(&mut self) -> io::Result<()> {
        self.journal.begin_provisional(&[])?;
        self.appended = self.written;
        let base = self.base(self.written);
        self.written += 1;
        if self.journal.append(&bytes(self.appended..self.written)).is_ok() {
            self.appended = self.written;
        }
        let installed = base.and_then(|base| self.journal.install_base(base, None));
        if installed.is_err() {
            self.journal.close();
        }
        self.acknowledge();
        installed
    }

    fn rekey(&mut self) -> io::Result<()> {
        self.key_file.rotate_left(1);
        self.store.set_keys(keys(&self.key_file))?;
        self.journal.manifest().parts().try_for_each(|part| self.disk.convert(&part.name))
    }

    fn rewrite(&mut self) -> io::Result<()> {
        if !self.journal.is_open() || self.appended < self.written {
            return Ok(());
        }
        let from = self.journal.begin_increment(&[])?;
        let base = self.base(self.written);
        self.write(2);
        // If the AOF was restarted in the meantime, this snapshot is obsolete.
        if self.journal.open_sequence() == Some(from) {
            self.journal.install_base(base?, Some(from))?;
        }
        let removable = self.journal.removable_files().to_vec();
        for part in &removable {
            match self.disk.remove(&part.name) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        self.journal.prune_history(&removable)
    }
}

/// Reads the whole AOF, as at startup.
fn load(disk: &EncryptedDisk, journal: &Journal) -> Vec<u8> {
    let mut all = Vec::new();
    for part in journal.manifest().parts() {
        let mut source: Box<dyn FileSource> =
            disk.open(&part.name).expect("what is named is there");
        let mut file = Vec::new();
        io::Read::read_to_end(&mut source, &mut file).expect("it can be read");
        let mut whole = 0;
        loop {
            let rest = &file[whole..];
            if rest.starts_with(b"#") {
                let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { break };
                whole += end + 1;
            } else {
                let write = rest.get(..WRITE_BYTES).filter(|write| !write.contains(&0));
                let Some(write) = write else { break };
                all.extend_from_slice(write);
                whole += WRITE_BYTES;
            }
        }
        if whole < file.len() {
            disk.append(&part.name).unwrap().truncate(whole as u64).unwrap();
        }
    }
    all
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Write(usize),
    Rewrite,
    Rekey,
}

fn run(server: &mut Server, steps: &[Step]) {
    for step in steps {
        match step {
            Step::Write(count) => server.write(*count),
            Step::Rewrite => _ = server.rewrite(),
            Step::Rekey => _ = server.rekey(),
        }
    }
}

fn crash_and_start(server: Server, seed: u64) -> Server {
    let Server { memory, key_file, written, acknowledged, .. } = server;
    memory.crash(seed);
    let after = Server::start(&memory, &key_file);
    assert!(
        (acknowledged..=written).contains(&after.written),
        "{} writes are there of {written}, {acknowledged} of them acknowledged",
        after.written
    );
    after
}

#[test]
fn acknowledged_writes_survive_any_failed_call() {
    use Step::{Rewrite, Write};
    let steps = [Write(3), Write(1), Rewrite, Write(2), Rewrite, Write(1)];
    fail_each_call(&steps, &[PLAINTEXT]);
    fail_each_call(&steps, &[KEY]);
}

#[test]
fn acknowledged_writes_survive_any_failed_call_while_keys_change() {
    use Step::{Rekey, Write};
    let steps = [Write(3), Rekey, Write(1), Rekey, Write(2), Rekey, Write(1)];
    fail_each_call(&steps, &[PLAINTEXT, KEY, OTHER_KEY]);
}

fn fail_each_call(steps: &[Step], key_file: &[&'static str]) {
    let disk = MemoryDisk::new();
    let mut server = Server::start(&disk, key_file);
    run(&mut server, steps);
    assert_eq!(server.acknowledged, server.written, "nothing failed");
    let calls = disk.calls();
    assert!(calls > 50, "{calls}");
    let full = Fault::Error(io::ErrorKind::StorageFull);
    for (call, fault) in
        (0..calls).flat_map(|call| [full, Fault::Short, Fault::Halt].map(|fault| (call, fault)))
    {
        for seed in 0..10 {
            let disk = MemoryDisk::new();
            disk.inject_fault(call, fault);
            let mut server = Server::start(&disk, key_file);
            run(&mut server, steps);
            if fault != Fault::Halt {
                run(&mut server, &[Step::Write(1), Step::Write(1)]);
                let all = server.acknowledged == server.written;
                assert!(all, "call {call}, {fault:?}: the AOF does not recover");
            }
            crash_and_start(server, seed);
        }
    }
}

#[test]
fn a_file_whose_fsync_and_removal_failed_is_not_reused() {
    for (first, key_file) in (0..12).flat_map(|first| KEY_FILES.map(|lines| (first, lines))) {
        let disk = MemoryDisk::new();
        let mut server = Server::start(&disk, key_file);
        for call in [first, first + 1] {
            disk.inject_fault(disk.calls() + call, Fault::Error(io::ErrorKind::StorageFull));
        }
        run(&mut server, &[Step::Write(1), Step::Write(1)]);
        crash_and_start(server, 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(900))]

    #[test]
    fn no_acknowledged_write_is_ever_lost(
        key_file in prop::sample::select(&KEY_FILES[..]),
        lives in prop::collection::vec(
            (
                prop::collection::vec(
                    prop_oneof![
                        4 => (1usize..4).prop_map(Step::Write),
                        1 => Just(Step::Rewrite),
                        1 => Just(Step::Rekey),
                    ],
                    1..12,
                ),
                prop::collection::btree_map(0usize..80, 0u8..3, 0..4),
                any::<u64>(),
            ),
            1..4,
        )
    ) {
        let disk = MemoryDisk::new();
        let mut server = Server::start(&disk, key_file);
        for (steps, faults, seed) in lives {
            for (call, kind) in faults {
                let error = Fault::Error(io::ErrorKind::StorageFull);
                let fault = [error, Fault::Short, Fault::Halt][usize::from(kind)];
                disk.inject_fault(disk.calls() + call, fault);
            }
            run(&mut server, &steps);
            server = crash_and_start(server, seed);
        }
    }
}
