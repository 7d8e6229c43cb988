//! A restore into a running cluster or group.
//!
//! Keys are streamed to the masters that the preflight has checked, and a redirect is a failure. A new
//! master may lack keys that were acknowledged, so following it would report a restore with gaps.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use slotward_admin_client::access::{Access, Topology};
use slotward_admin_client::client::{Client, ClientError, has_code};
use slotward_admin_client::output::{report, warn};
use slotward_admin_client::{on_disk, stop};
use slotward_deployment::SlotOwners;
use slotward_encryption::Policy;
use slotward_rdb::{
    ACCEPTS_PIECES_FIELD, Dialect, Entry, PIECE_BYTES, dump_for, needs_pieces, split,
};
use slotward_resp::info::field;
use slotward_resp::{ErrorCode, KnownError, encode_command};
use slotward_types::slot_of;

use super::preflight::probe;
use super::{Dataset, Definitions, Scratch, TargetOptions};
use crate::backup::state::{Argv, Kind, strings};

/// Maximum number of pipelined bytes per node before waiting for replies.
const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;
const SEND_BYTES: usize = 256 << 10;
/// Long enough to restore a large value.
const REPLY_TIMEOUT: Duration = Duration::from_secs(300);
/// Sentinels may have to elect a leader first.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(30);
/// Only an active region has this field in `INFO`.
const ACTIVE_REGION_FIELD: &str = "region_metadata_bytes";

pub(crate) struct Cluster<'a> {
    pub(super) access: &'a Access,
    pub(super) topology: Topology,
    pub(super) masters: Vec<Master>,
    owners: SlotOwners,
}

pub(super) struct Master {
    pub(super) client: Client,
    pub(super) address: String,
    pub(super) dialect: Dialect,
    /// `INFO` before the restore.
    pub(super) info: String,
    /// Whether it takes a value in pieces, or `None` until the user's permissions have been tried.
    accepts_pieces: Option<bool>,
    /// The connection's selected database.
    db: u16,
    outgoing: Vec<u8>,
    /// Sizes of the commands awaiting a reply.
    in_flight: VecDeque<usize>,
    bytes_in_flight: usize,
}

impl<'a> Cluster<'a> {
    pub(crate) fn connect(access: &'a Access, may_hold_keys: bool) -> anyhow::Result<Cluster<'a>> {
        let topology = access.topology()?;
        let mut masters = Vec::new();
        let owners = SlotOwners::new(&topology);
        for shard in &topology.shards {
            let master = Master::connect(access, &shard.master)?;
            if !may_hold_keys {
                master.ensure_replaceable()?;
            }
            ensure!(
                may_hold_keys || !master.holds_keys(),
                "{} holds keys: --replace drops them",
                shard.master
            );
            masters.push(master);
        }
        Ok(Cluster { access, topology, masters, owners })
    }

    pub(crate) fn is_active_region(&self) -> bool {
        self.masters.iter().any(Master::is_active_region)
    }

    /// The current and the former replication id of the first shard. They identify the target across a failover.
    pub(super) fn repl_ids(&self) -> [String; 2] {
        ["master_replid", "master_replid2"]
            .map(|name| field(&self.masters[0].info, name).unwrap_or_default().to_owned())
    }

    pub(super) fn owner(&self, key: &[u8]) -> usize {
        owner(&self.owners, key)
    }

    /// Passes each key of the data set to its master, with that master's index. Masters work in
    /// parallel, but each has one connection, whose replies tell that it has every key.
    pub(super) fn scan(
        &mut self,
        dataset: &Dataset,
        label: &str,
        visit: impl Fn(usize, &mut Master, u16, &Entry) -> anyhow::Result<()> + Sync,
    ) -> anyhow::Result<u64> {
        let masters: Vec<_> = self.masters.iter_mut().map(Some).map(Mutex::new).collect();
        dataset.scan_in_parallel(label, |db, entry| {
            let index = owner(&self.owners, &entry.key);
            let mut usable = masters[index].lock();
            // After a failure, the connection's replies no longer match its requests. The key can
            // be left out, because that failure ends the scan.
            let Some(master) = usable.take() else { return Ok(()) };
            visit(index, master, db, entry)?;
            *usable = Some(master);
            Ok(())
        })
    }

    /// Writes everything and waits until it is on disk. Returns a summary.
    pub(super) fn restore(
        &mut self,
        dataset: &Dataset,
        definitions: &mut Definitions,
        scratch: &mut Scratch,
        options: &TargetOptions,
    ) -> anyhow::Result<String> {
        self.prepare(definitions, scratch, options)?;
        let keys = self.send_keys(dataset, definitions, options)?;
        report("All keys were sent. Waiting until they are on disk.");
        let written = on_disk::persist(self.access, &self.topology.shards)?;
        ensure!(
            self.access.topology()?.owners().eq(self.topology.owners()),
            "slots have changed their master meanwhile"
        );
        self.save_definitions(definitions)?;
        Ok(format!("{keys} keys were restored. {written}"))
    }

    /// Empties the target, and creates the definitions.
    pub(crate) fn prepare(
        &mut self,
        definitions: &mut Definitions,
        scratch: &mut Scratch,
        options: &TargetOptions,
    ) -> anyhow::Result<()> {
        scratch.keep();
        // Run the steps that may still be rejected before dropping any keys.
        self.set_settings(&definitions.settings).context("the settings cannot be restored")?;
        self.set_users(&definitions.users).context("the users cannot be restored")?;
        for Master { client, .. } in
            self.masters.iter_mut().filter(|_| !definitions.function_dump.is_empty())
        {
            // A node at `maxmemory` rejects the functions; they are retried after the flush.
            set_functions(client, definitions).or_else(|error| {
                if error.has_code(ErrorCode::Oom) { Ok(()) } else { Err(error) }
            })?;
        }
        if !scratch.has_begun() {
            self.drop_keys(definitions, options)?;
        }
        let replaces = options.replace || scratch.has_begun();
        scratch.mark_started(&self.repl_ids()[0])?;
        for master in &mut self.masters {
            master.info = master.client.text(&["INFO", "stats"])?;
            if !definitions.function_dump.is_empty() {
                set_functions(&mut master.client, definitions)
                    .context("the functions cannot be restored")?;
            }
        }
        // Before the keys, for indexes with SKIPINITIALSCAN.
        if !options.skip_indexes {
            set_indexes(&mut self.masters[0].client, definitions, replaces)
                .context("the indexes cannot be restored")?;
        }
        Ok(())
    }

    /// Returns the number of keys.
    pub(crate) fn send_keys(
        &mut self,
        dataset: &Dataset,
        definitions: &mut Definitions,
        options: &TargetOptions,
    ) -> anyhow::Result<u64> {
        let keys =
            self.scan(dataset, "restoring", |_, master, db, entry| master.restore_key(db, entry))?;
        for master in &mut self.masters {
            let evicted = master.finish()?;
            let what = format!("{evicted} keys that {} has evicted", master.address);
            ensure!(
                evicted == 0 || options.allow_eviction,
                "it lacks {what}: raise maxmemory, or use --allow-eviction"
            );
            definitions.omitted.extend((evicted > 0).then_some(what));
        }
        Ok(keys)
    }

    /// Replaces the definitions of `old` by those of `new`. Unchanged indexes are not rebuilt.
    pub(crate) fn update(
        &mut self,
        old: &Definitions,
        new: &mut Definitions,
    ) -> anyhow::Result<()> {
        self.set_users(&new.users).context("cannot copy the users (--skip-users)")?;
        for words in
            old.users.iter().filter(|words| new.users.iter().all(|user| user[2] != words[2]))
        {
            for node in self.access.live_nodes()? {
                call_with_quorum(
                    &mut self.access.connect(&node)?,
                    &[&b"ACL"[..], b"DELUSER", &words[2]],
                )?;
            }
        }
        for master in
            self.masters.iter_mut().filter(|_| old.libraries.len() + new.libraries.len() > 0)
        {
            set_functions(&mut master.client, new).context("cannot copy the functions")?;
        }
        // Unchanged indexes may have been lost in a restart of the target.
        if old.indexes.is_empty() && new.indexes.is_empty() {
            return Ok(());
        }
        let client = &mut self.masters[0].client;
        for words in old.indexes.iter().filter(|words| !new.indexes.contains(words)) {
            let (name, arguments) = match &words[0][..] {
                b"FT.DICTADD" => ("FT.DICTDEL", &words[1..]),
                b"FT.ALIASUPDATE" => ("FT.ALIASDEL", &words[1..2]),
                _ => ("FT.DROPINDEX", &words[1..2]),
            };
            match call_with_quorum(client, &[&[Vec::from(name)], arguments].concat()) {
                // It is gone already.
                Err(error) if error.is(KnownError::NoSuchDefinition) => {}
                outcome => outcome?,
            }
        }
        set_indexes(client, new, false).context("cannot copy the indexes (--skip-indexes)")
    }

    /// Has the nodes write the users and settings to their files, unless sentinels keep them.
    pub(crate) fn save_definitions(&mut self, definitions: &Definitions) -> anyhow::Result<()> {
        let has_users = !definitions.users.is_empty();
        let has_settings = !definitions.settings.is_empty();
        if !has_users && !has_settings
            || self.masters[0].client.call(&["SLOTWARD", "STATUS"]).is_ok()
        {
            return Ok(());
        }
        for node in self.access.live_nodes()? {
            let mut client = self.access.connect(&node)?;
            // Without an `aclfile`, users belong in the configuration file.
            let needs_rewrite = has_users && client.call(&["ACL", "SAVE"]).is_err() || has_settings;
            if needs_rewrite && let Err(error) = client.call(&["CONFIG", "REWRITE"]) {
                warn(&format!("a restart of {node} undoes the new users and settings: {error}"));
            }
        }
        Ok(())
    }

    /// Fails unless all masters encrypt their files.
    pub(crate) fn ensure_encrypted(&self) -> anyhow::Result<()> {
        for Master { address, info, .. } in &self.masters {
            ensure!(
                Policy::from_info(info) != Policy::Plaintext,
                "the source encrypts its files, and {address} does not: set encryption-key-file \
                 there, or accept plaintext with --allow-plaintext"
            );
        }
        Ok(())
    }

    fn drop_keys(
        &mut self,
        definitions: &mut Definitions,
        options: &TargetOptions,
    ) -> anyhow::Result<()> {
        if !options.skip_indexes && self.masters.iter().any(Master::holds_keys) {
            // If the target refuses a definition, it still has its keys. A flush may drop the indexes again.
            let tried = set_indexes(&mut self.masters[0].client, definitions, true);
            tried
                .or_else(|error| if has_code(&error, ErrorCode::Oom) { Ok(()) } else { Err(error) })
                .context("the indexes cannot be restored (--skip-indexes)")?;
        }
        for master in self.masters.iter_mut().filter(|master| master.holds_keys()) {
            master.drop_keys()?;
        }
        Ok(())
    }

    fn set_settings(&mut self, settings: &[Argv]) -> anyhow::Result<()> {
        let build_command = |head: &str| -> Argv {
            let pairs = settings.iter().flat_map(|words| words[2..].to_vec());
            head.split(' ').map(Vec::from).chain(pairs).collect()
        };
        if settings.is_empty() {
            return Ok(());
        }
        match call_with_quorum(&mut self.masters[0].client, &build_command("SLOTWARD SETTINGS SET"))
        {
            Err(error)
                if error.is(KnownError::NoSentinels) || error.is(KnownError::UnknownCommand) =>
            {
                for node in self.access.live_nodes()? {
                    self.access.connect(&node)?.call_bytes(&build_command("CONFIG SET"))?;
                }
                Ok(())
            }
            outcome => Ok(outcome?),
        }
    }

    /// Restores the users. With sentinels, the first node propagates them to the others.
    fn set_users(&self, users: &[Argv]) -> anyhow::Result<()> {
        for node in if users.is_empty() { Vec::new() } else { self.access.live_nodes()? } {
            let mut client = self.access.connect(&node)?;
            let present = Kind::Users.commands(&Kind::Users.fetch(&mut client)?)?;
            users
                .iter()
                .filter(|words| !present.contains(words))
                .try_for_each(|words| call_with_quorum(&mut client, words))?;
        }
        Ok(())
    }
}

fn owner(owners: &SlotOwners, key: &[u8]) -> usize {
    owners.shard_of(slot_of(key)).expect("the topology covers every slot")
}

/// Runs a command that may need a sentinel quorum, retrying transient errors.
fn call_with_quorum(client: &mut Client, words: &[impl AsRef<[u8]>]) -> Result<(), ClientError> {
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    let is_transient = |text: &str| {
        matches!(
            ErrorCode::of(text),
            ErrorCode::NoQuorum | ErrorCode::TryAgain | ErrorCode::ClusterDown
        )
    };
    loop {
        match client.call_bytes(words) {
            Err(ClientError::ErrorReply(_, text))
                if is_transient(&text) && Instant::now() < deadline && !stop::is_requested() =>
            {
                stop::sleep(Duration::from_millis(200));
            }
            outcome => return outcome.map(drop),
        }
    }
}

/// Whether a node's functions are those of the backup.
pub(super) fn has_functions(
    client: &mut Client,
    definitions: &Definitions,
) -> Result<bool, ClientError> {
    let present = slotward_rdb::restore_functions(
        &Kind::Functions.fetch(client)?,
        slotward_rdb::ReadLimits::default(),
    );
    Ok(present.is_ok_and(|present| present == definitions.libraries))
}

fn set_functions(client: &mut Client, definitions: &Definitions) -> Result<(), ClientError> {
    if has_functions(client, definitions)? {
        return Ok(());
    }
    call_with_quorum(client, &[&b"FUNCTION"[..], b"RESTORE", &definitions.function_dump, b"FLUSH"])
}

fn set_indexes(
    client: &mut Client,
    definitions: &mut Definitions,
    replaces: bool,
) -> anyhow::Result<()> {
    let mut present = match client.call(&["FT._LIST"]) {
        Err(ClientError::ErrorReply(..)) if definitions.indexes.is_empty() => return Ok(()),
        reply => strings(&reply?),
    };
    if replaces {
        present
            .drain(..)
            .try_for_each(|name| call_with_quorum(client, &[&b"FT.DROPINDEX"[..], &name]))?;
        // Other servers cannot list their dictionaries.
        let remaining = Kind::Indexes.commands(&Kind::Indexes.fetch(client).unwrap_or_default())?;
        for words in remaining.iter().filter(|words| words[0] == b"FT.DICTADD") {
            if words.len() > 2 && !definitions.indexes.contains(words) {
                call_with_quorum(client, &[&[b"FT.DICTDEL".to_vec()], &words[1..]].concat())?;
            }
        }
    }
    for words in definitions
        .indexes
        .extract_if(.., |words| words[0] == b"FT.CREATE" && present.contains(&words[1]))
    {
        definitions.omitted.push(format!(
            "the schema of index {} (the target has one; --replace drops it)",
            words[1].escape_ascii()
        ));
    }
    for words in &definitions.indexes {
        stop::check()?;
        call_with_quorum(client, words)?;
    }
    Ok(())
}

impl Master {
    pub(super) fn is_active_region(&self) -> bool {
        field(&self.info, ACTIVE_REGION_FIELD).is_some()
    }

    /// Fails if the master has keys that cannot be flushed.
    pub(super) fn ensure_replaceable(&self) -> anyhow::Result<()> {
        ensure!(
            !(self.is_active_region() && self.holds_keys()),
            "{} holds keys, and an active region cannot be flushed: run slotward cluster leave first, or restore into a new cluster",
            self.address
        );
        Ok(())
    }

    fn connect(access: &Access, address: &str) -> anyhow::Result<Master> {
        let mut client = access.connect_with_timeout(address, REPLY_TIMEOUT)?;
        let info = client.text(&["INFO"])?;
        let is_valkey =
            field(&info, "valkey_version").is_some() && field(&info, "slotward_version").is_none();
        let dialect = if is_valkey { Dialect::Valkey } else { Dialect::Redis };
        // An active region records a value for the others only when it is written whole.
        let knows_pieces = field(&info, ACCEPTS_PIECES_FIELD) == Some("1")
            && field(&info, ACTIVE_REGION_FIELD).is_none();
        let address = address.to_owned();
        let outgoing = Vec::new();
        let in_flight = VecDeque::new();
        Ok(Master {
            client,
            address,
            dialect,
            info,
            accepts_pieces: if knows_pieces { None } else { Some(false) },
            db: 0,
            outgoing,
            in_flight,
            bytes_in_flight: 0,
        })
    }

    pub(super) fn holds_keys(&self) -> bool {
        self.info.lines().any(|line| line.starts_with("db") && line.contains(":keys="))
    }

    /// Deletes all keys, and waits until there is room for new ones.
    fn drop_keys(&mut self) -> anyhow::Result<()> {
        if field(&self.info, "slotward_version").is_some() {
            self.client.call(&["FLUSHALL", "SYNC"])?;
            return Ok(());
        }
        // With `SYNC`, Redis and Valkey answer nobody until they have freed every key.
        self.client.call(&["FLUSHALL", "ASYNC"])?;
        let mut memory_min = u64::MAX;
        let mut progressed_at = Instant::now();
        loop {
            let info = self.client.text(&["INFO", "memory"])?;
            let number = |name| field(&info, name).and_then(|it| it.parse().ok()).unwrap_or(0);
            if number("lazyfree_pending_objects") == 0 {
                return Ok(());
            }
            if number("used_memory") < memory_min {
                memory_min = number("used_memory");
                progressed_at = Instant::now();
            }
            let address = &self.address;
            ensure!(
                progressed_at.elapsed() < REPLY_TIMEOUT,
                "{address} does not free its old keys"
            );
            stop::check()?;
            stop::sleep(Duration::from_millis(20));
        }
    }

    /// A number in `info`; 0 if it is missing.
    pub(super) fn info_number(&self, name: &str) -> u64 {
        field(&self.info, name).and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    /// Whether this key is sent in pieces, rather than by one `RESTORE`.
    pub(super) fn gets_pieces(&mut self, entry: &Entry) -> anyhow::Result<bool> {
        if !needs_pieces(&entry.value.as_ref(), PIECE_BYTES) {
            return Ok(false);
        }
        if self.accepts_pieces.is_none() {
            self.flush(0)?;
            let tried = ["RESTORE-PIECE", "PEXPIREAT"].into_iter().try_for_each(|name| {
                probe(&mut self.client, &[name.as_bytes(), &entry.key, b"invalid"])
            });
            self.accepts_pieces = match tried {
                Err(error) if error.has_code(ErrorCode::NoPerm) => Some(false),
                tried => Some(tried.map(|()| true)?),
            };
        }
        Ok(self.accepts_pieces == Some(true))
    }

    fn restore_key(&mut self, db: u16, entry: &Entry) -> anyhow::Result<()> {
        if std::mem::replace(&mut self.db, db) != db {
            self.enqueue(&[b"SELECT", db.to_string().as_bytes()])?;
        }
        let expiry = entry.expires_at.map_or(0, |at| at.0).to_string();
        if self.gets_pieces(entry)? {
            split(&entry.key, &entry.value.as_ref(), PIECE_BYTES, &mut |words| {
                stop::check()?;
                self.enqueue(words)
            })?;
            return match entry.expires_at {
                Some(_) => self.enqueue(&[b"PEXPIREAT", &entry.key, expiry.as_bytes()]),
                None => Ok(()),
            };
        }
        let value = dump_for(self.dialect, &entry.value.as_ref());
        self.enqueue(&[b"RESTORE", &entry.key, expiry.as_bytes(), &value, b"REPLACE", b"ABSTTL"])
    }

    fn enqueue(&mut self, words: &[&[u8]]) -> anyhow::Result<()> {
        let before = self.outgoing.len();
        encode_command(&mut self.outgoing, words.iter().copied());
        let bytes = self.outgoing.len() - before;
        self.in_flight.push_back(bytes);
        self.bytes_in_flight += bytes;
        if self.outgoing.len() >= SEND_BYTES { self.flush(IN_FLIGHT_BYTES_MAX) } else { Ok(()) }
    }

    /// Sends the buffered commands, then reads replies until at most `bytes_left` bytes are in
    /// flight.
    fn flush(&mut self, bytes_left: usize) -> anyhow::Result<()> {
        self.client.send(&self.outgoing)?;
        self.outgoing.clear();
        while self.bytes_in_flight > bytes_left {
            self.client.receive().context("a key cannot be restored")?;
            self.bytes_in_flight -= self.in_flight.pop_front().unwrap_or_default();
        }
        Ok(())
    }

    /// Waits for all replies. Returns how many keys were evicted meanwhile.
    fn finish(&mut self) -> anyhow::Result<u64> {
        self.flush(0)?;
        let before = self.info_number("evicted_keys");
        self.info = self.client.text(&["INFO", "stats"])?;
        Ok(self.info_number("evicted_keys").saturating_sub(before))
    }
}
