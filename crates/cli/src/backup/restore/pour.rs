//! Keys on their way from a snapshot to those who are to have them.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use indicatif::{ProgressBar, ProgressStyle};
use slotward_keyspace::{DbIndex, EncodingLimits, EntryRef};
use slotward_persist::{Disk, Replacement};
use slotward_rdb::{
    Dialect, Entry, Event, Form, Preamble, ReadLimits, Reader, Writer, dump, restore_functions,
};
use slotward_resp::encode_command;
use slotward_system::{Folder, sync_folder};
use slotward_types::{Slot, UnixMillis, slot_of};

use crate::access::Access;
use crate::client::{Client, ClientError};
use crate::cluster::form::share;
use crate::cluster::say;
use crate::on_disk;
use crate::stop;

/// A node is sent so much before its answers are waited for.
const AHEAD_BYTES: usize = 4 << 20;
const SEND_BYTES: usize = 256 << 10;
const PIECE_BYTES: usize = 1 << 20;
/// A large value may take long.
const PATIENCE: Duration = Duration::from_secs(300);
/// Sentinels may have to elect a leader first.
const AGREEMENT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);

/// Who gets the keys.
pub(super) trait Target {
    /// Drops what it holds.
    fn begin(&mut self) -> anyhow::Result<()>;

    /// Gives it a key of a database.
    fn put(&mut self, db: u16, entry: &Entry) -> anyhow::Result<()>;

    /// Makes sure that it has all of them, on disk. Says where.
    fn finish(self: Box<Self>) -> anyhow::Result<String>;
}

/// Gives all keys of a snapshot to a target; how many there were.
pub(super) fn pour(path: &Path, index: usize, target: &mut dyn Target) -> anyhow::Result<u64> {
    let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
    let bar = ProgressBar::new(file.metadata()?.len());
    let style = "{spinner} {prefix} [{bar:30}] {bytes}/{total_bytes} {eta}";
    bar.set_style(ProgressStyle::with_template(style)?.progress_chars("=> "));
    bar.set_prefix(format!("restoring shard {}", index + 1));
    bar.enable_steady_tick(Duration::from_millis(100));
    let limits = EncodingLimits::default();
    let mut reader = Reader::new(file, &limits, ReadLimits::NONE);
    let (mut db, mut keys) = (0, 0);
    loop {
        match reader.next_event().context("a data set cannot be restored")? {
            Event::Select(number) => db = u16::try_from(number)?,
            Event::Entry(entry) => {
                target.put(db, &entry)?;
                keys += 1;
                if keys % 1024 == 0 {
                    stop::check()?;
                    bar.set_position(reader.position());
                }
            }
            Event::End => break,
            _ => {}
        }
    }
    bar.finish_and_clear();
    Ok(keys)
}

/// A cluster that runs.
pub(super) struct Cluster {
    masters: Vec<Master>,
    /// The master of each slot.
    owners: Vec<usize>,
    is_cluster: bool,
    access: Access,
    functions: Vec<u8>,
}

/// One of its masters.
struct Master {
    client: Client,
    address: String,
    /// The database that the connection is in.
    db: u16,
    outgoing: Vec<u8>,
    /// Sizes of commands whose answers have not come; those of the first do not matter any more.
    unanswered: VecDeque<usize>,
    bytes_unanswered: usize,
}

impl Cluster {
    /// Connects to all masters of a cluster that is empty, or is to be.
    pub(super) fn open(
        access: &Access,
        replace: bool,
        functions: Vec<u8>,
    ) -> anyhow::Result<Cluster> {
        let topology = access.topology()?;
        let mut owners = vec![0; usize::from(Slot::COUNT)];
        let mut masters = Vec::new();
        for (index, shard) in topology.shards.iter().enumerate() {
            for (first, last) in &shard.slots {
                owners[usize::from(*first)..=usize::from(*last)].fill(index);
            }
            let address = shard.master.clone();
            let client = access.connect_for(&address, PATIENCE)?;
            let (outgoing, unanswered) = (Vec::new(), VecDeque::new());
            masters.push(Master {
                client,
                address,
                db: 0,
                outgoing,
                unanswered,
                bytes_unanswered: 0,
            });
        }
        for Master { client, address, .. } in &mut masters {
            ensure!(replace || !holds_keys(client)?, "{address} holds keys: --replace drops them");
        }
        let (is_cluster, access) = (topology.is_cluster, access.clone());
        Ok(Cluster { masters, owners, is_cluster, access, functions })
    }
}

fn holds_keys(client: &mut Client) -> Result<bool, ClientError> {
    Ok(client.text(&["INFO", "keyspace"])?.contains("keys="))
}

/// In a cluster of ours one node tells the others, once the sentinels agree; elsewhere each has to be told.
fn restore_functions_at(client: &mut Client, functions: &[u8]) -> anyhow::Result<()> {
    let deadline = Instant::now() + AGREEMENT;
    let mut command = Vec::new();
    encode_command(&mut command, [&b"FUNCTION"[..], b"RESTORE", functions, b"FLUSH"]);
    while client.call(&["FUNCTION", "DUMP"])?.as_bytes() != Some(functions) {
        client.send(&command)?;
        match client.receive() {
            Ok(_) => break,
            Err(ClientError::Refused(..)) if Instant::now() < deadline => thread::sleep(PAUSE),
            Err(error) => return Err(error).context("the functions cannot be restored"),
        }
    }
    Ok(())
}

impl Master {
    fn add(&mut self, words: &[&[u8]]) -> anyhow::Result<()> {
        let before = self.outgoing.len();
        encode_command(&mut self.outgoing, words.iter().copied());
        let bytes = self.outgoing.len() - before;
        self.unanswered.push_back(bytes);
        self.bytes_unanswered += bytes;
        if self.outgoing.len() >= SEND_BYTES {
            self.send()?;
        }
        while self.bytes_unanswered > AHEAD_BYTES {
            self.receive()?;
        }
        Ok(())
    }

    fn send(&mut self) -> anyhow::Result<()> {
        self.client.send(&self.outgoing)?;
        self.outgoing.clear();
        Ok(())
    }

    fn receive(&mut self) -> anyhow::Result<()> {
        if !self.outgoing.is_empty() {
            self.send()?;
        }
        self.client.receive().context("a key cannot be restored")?;
        self.bytes_unanswered -= self.unanswered.pop_front().unwrap_or_default();
        Ok(())
    }
}

impl Target for Cluster {
    fn begin(&mut self) -> anyhow::Result<()> {
        for Master { client, .. } in &mut self.masters {
            if holds_keys(client)? {
                client.call(&["FLUSHALL"])?;
            }
        }
        for Master { client, .. } in self.masters.iter_mut().filter(|_| !self.functions.is_empty())
        {
            restore_functions_at(client, &self.functions)?;
        }
        Ok(())
    }

    fn put(&mut self, db: u16, entry: &Entry) -> anyhow::Result<()> {
        if self.is_cluster && db != 0 {
            bail!("a cluster has one database, and the backup has keys in database {db}");
        }
        let master = &mut self.masters[self.owners[usize::from(slot_of(&entry.key).get())]];
        if master.db != db {
            master.add(&[b"SELECT", db.to_string().as_bytes()])?;
            master.db = db;
        }
        // 0 would be no end at all.
        let ends = entry.expires_at.map_or(0, |at| at.0.max(1)).to_string();
        let value = dump(&entry.value.as_ref(), false);
        master.add(&[b"RESTORE", &entry.key, ends.as_bytes(), &value, b"REPLACE", b"ABSTTL"])
    }

    fn finish(mut self: Box<Self>) -> anyhow::Result<String> {
        for master in &mut self.masters {
            while !master.unanswered.is_empty() {
                master.receive()?;
            }
        }
        say("All keys are there. Waiting until they are on disk.")?;
        let shards = self.access.topology()?.shards;
        Ok(on_disk::write(&self.access, &shards)?.to_string())
    }
}

/// Data folders of nodes that are started later.
pub(super) struct Folders {
    folders: Vec<PathBuf>,
    snapshots: Vec<Snapshot>,
    /// The folder of each slot.
    owners: Vec<usize>,
}

struct Snapshot {
    writer: Writer,
    file: Replacement,
}

/// What a node reads at its start, if it was not told otherwise.
const SNAPSHOT: &str = "dump.rdb";
const LOG: &str = "appendonlydir";

impl Folders {
    /// Begins a snapshot in each folder, for equal shares of the slots.
    pub(super) fn open(
        folders: &[PathBuf],
        replace: bool,
        functions: &[u8],
    ) -> anyhow::Result<Folders> {
        let texts = match functions {
            [] => Vec::new(),
            dump => restore_functions(dump, ReadLimits::default())?,
        };
        let mut snapshots = Vec::new();
        let mut owners = vec![0; usize::from(Slot::COUNT)];
        for (index, folder) in folders.iter().enumerate() {
            share(index, folders.len()).for_each(|slot| owners[usize::from(slot)] = index);
            fs::create_dir_all(folder)
                .with_context(|| format!("cannot make {}", folder.display()))?;
            let holds_data = folder.join(SNAPSHOT).exists() || folder.join(LOG).exists();
            ensure!(
                replace || !holds_data,
                "{} holds data: --replace drops them",
                folder.display()
            );
            let disk: Arc<dyn Disk> = Arc::new(Folder::new(folder));
            let file = Replacement::begin(disk, &format!("{SNAPSHOT}.unfinished"))?;
            let created_at = UnixMillis(jiff::Timestamp::now().as_millisecond());
            let preamble = Preamble {
                redis_version: slotward_types::REDIS_VERSION.to_owned(),
                created_at,
                ..Preamble::default()
            };
            // Whether there are hashes with fields that end is not known yet.
            let form = Form { field_ttls: true, dialect: Dialect::Redis, ..Form::default() };
            let mut writer = Writer::new(&preamble, form);
            texts.iter().for_each(|text| writer.function(text));
            snapshots.push(Snapshot { writer, file });
        }
        Ok(Folders { folders: folders.to_vec(), snapshots, owners })
    }
}

/// A node would go on with a log and pass over the snapshot.
fn remove_log(folder: &Path) -> anyhow::Result<()> {
    let log = folder.join(LOG);
    if log.exists() {
        let removed = fs::remove_dir_all(&log).and_then(|()| sync_folder(folder));
        removed.with_context(|| format!("cannot remove {}", log.display()))?;
    }
    Ok(())
}

impl Target for Folders {
    fn begin(&mut self) -> anyhow::Result<()> {
        // What is there goes when the snapshots are whole.
        Ok(())
    }

    fn put(&mut self, db: u16, entry: &Entry) -> anyhow::Result<()> {
        let Snapshot { writer, file } =
            &mut self.snapshots[self.owners[usize::from(slot_of(&entry.key).get())]];
        let Entry { key, value, expires_at } = entry;
        let entry = EntryRef { key, value: value.as_ref(), expires_at: *expires_at };
        writer.entry(DbIndex(db), &entry);
        if writer.pending_bytes() >= PIECE_BYTES {
            file.write_all(&writer.take())?;
        }
        Ok(())
    }

    fn finish(self: Box<Self>) -> anyhow::Result<String> {
        let count = self.folders.len();
        for (folder, Snapshot { mut writer, mut file }) in self.folders.iter().zip(self.snapshots) {
            file.write_all(&writer.finish())?;
            file.commit(SNAPSHOT)?;
            remove_log(folder)?;
        }
        let folders = if count == 1 { "the folder" } else { "the folders" };
        Ok(format!("They are on disk in {folders}."))
    }
}
