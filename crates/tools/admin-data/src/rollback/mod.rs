//! `slotward cluster rollback`: lists, shows, replays and deletes rollback files, which hold data that
//! nodes had to discard.

mod demand;
mod filter;
mod replay;
mod router;
mod streams;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use comfy_table::{Table, presets};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::Client;
use slotward_admin_client::output::{note, print_line};
use slotward_admin_cluster::recover::survey::{self, Unreachable, call};
use slotward_encryption::key_store;
use slotward_resp::info::field;

use crate::encryption::KeyFileOption;
use demand::Demand;
use filter::Filter;
use replay::{Format, Input, Summary};
use router::Router;

/// The part of a file's name that says that it has a region's lost writes.
const REGION_REASON: &str = "-region-";

/// The options of `rollback`.
#[derive(Debug, Clone, Args)]
pub struct Rollback {
    /// Replay files on the current masters: each a name, HOST:PORT/NAME, or a local path
    #[arg(long, value_name = "FILE", groups = ["action", "files"], num_args = 1..)]
    replay: Vec<String>,
    /// Verify files, and print the commands or keys that a replay would send
    #[arg(long, value_name = "FILE", groups = ["action", "files"], num_args = 1..)]
    #[arg(conflicts_with = "json")]
    show: Vec<String>,
    #[command(flatten)]
    filter: Filter,
    /// Replay an .aof file that has been replayed before, which repeats commands such as INCR
    #[arg(long, requires = "replay", conflicts_with_all = ["delete", "show"])]
    again: bool,
    /// Delete a file from its node: its name, or HOST:PORT/NAME
    #[arg(long, value_name = "NAME", group = "action")]
    delete: Option<String>,
    /// Overwrite existing keys with those of an .rdb file
    #[arg(long, requires = "replay", conflicts_with_all = ["delete", "show"])]
    replace: bool,
    /// Replay even if the data may not fit in maxmemory
    #[arg(long, requires = "replay", conflicts_with_all = ["delete", "show"])]
    allow_eviction: bool,
    /// Check the file and show what would be done, and change nothing
    #[arg(long, requires = "action")]
    dry_run: bool,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    keys: KeyFileOption,
}

/// An entry of `SLOTWARD ROLLBACK LIST`, and the node that has it.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct RollbackFile {
    #[serde(default)]
    node: String,
    name: String,
    bytes: u64,
    created_ms: i64,
    reason: String,
    /// When its last replay began.
    replayed_ms: Option<i64>,
}

/// The files of all nodes, oldest first.
#[derive(Debug, Default, Serialize)]
struct Listing {
    files: Vec<RollbackFile>,
    unreachable: Vec<Unreachable>,
}

/// Lists, replays or deletes.
pub fn rollback(access: &Access, options: &Rollback) -> anyhow::Result<()> {
    options.keys.load()?;
    if !options.show.is_empty() {
        return show_files(access, options);
    }
    ensure!(
        access.has_seeds(),
        "no cluster specified: pass one of its nodes with --cluster HOST:PORT"
    );
    if !options.replay.is_empty() {
        return replay_files(access, options);
    }
    let listing = Listing::fetch(access)?;
    if let Some(name) = &options.delete {
        let RollbackFile { node, name, .. } = listing.find(name)?;
        if !options.dry_run {
            call(&mut access.connect(node)?, &["SLOTWARD", "ROLLBACK", "DELETE", name])?;
        }
        return print_line(&match (options.json, options.dry_run) {
            (true, _) => {
                json!({"node": node, "name": name, "deleted": !options.dry_run}).to_string()
            }
            (_, true) => format!("{name} would be deleted from {node}."),
            (_, false) => format!("{name} was deleted from {node}."),
        });
    }
    if options.json {
        return print_line(&serde_json::to_string(&listing)?);
    }
    listing.unreachable.iter().for_each(|node| note(&format!("Warning: {}", node.error)));
    print_line(&listing.table())
}

impl Listing {
    fn fetch(access: &Access) -> anyhow::Result<Listing> {
        let addresses = survey::addresses(access);
        let replies = survey::in_parallel(&addresses, |address| list(access, address));
        let mut listing = Listing::default();
        let mut run_ids = BTreeSet::new();
        for (address, reply) in addresses.into_iter().zip(replies) {
            match reply {
                // Deduplicate by run ID: a seed address may differ from the announced one.
                Ok((run, files)) => {
                    if run_ids.insert(run) {
                        let at_node = |file| RollbackFile { node: address.clone(), ..file };
                        listing.files.extend(files.into_iter().map(at_node));
                    }
                }
                Err(error) => {
                    listing.unreachable.push(Unreachable { address, error: format!("{error:#}") });
                }
            }
        }
        ensure!(!run_ids.is_empty(), "{}", listing.errors());
        listing.files.sort_by_key(|file| file.created_ms);
        Ok(listing)
    }

    fn errors(&self) -> String {
        let errors: Vec<&str> = self.unreachable.iter().map(|node| node.error.as_str()).collect();
        errors.join("; ")
    }

    fn find(&self, name: &str) -> anyhow::Result<&RollbackFile> {
        let full_name = |file: &RollbackFile| format!("{}/{}", file.node, file.name);
        let is_named = |file: &&RollbackFile| file.name == name || full_name(file) == name;
        match self.files.iter().filter(is_named).collect::<Vec<_>>()[..] {
            [file] => Ok(file),
            [] if self.unreachable.is_empty() => bail!("there is no rollback file '{name}'"),
            [] => bail!("no reachable node has a rollback file '{name}': {}", self.errors()),
            [first, ..] => {
                bail!("several nodes have a file '{name}': specify one as {}", full_name(first))
            }
        }
    }

    fn table(&self) -> String {
        if self.files.is_empty() {
            return "No rollback files.".to_owned();
        }
        let mut table = Table::new();
        table
            .load_style(presets::NOTHING)
            .set_header(["NODE", "NAME", "BYTES", "CREATED", "REASON", "REPLAYED"]);
        for RollbackFile { node, name, bytes, created_ms, reason, replayed_ms } in &self.files {
            let created = time(*created_ms);
            let replayed = replayed_ms.map(time).unwrap_or_default();
            table.add_row([node, name, &bytes.to_string(), &created, reason, &replayed]);
        }
        table.trim_fmt()
    }
}

fn time(unix_ms: i64) -> String {
    format!("{:.0}", Timestamp::from_millisecond(unix_ms).unwrap_or_default())
}

/// A node's run id and files.
fn list(access: &Access, address: &str) -> anyhow::Result<(String, Vec<RollbackFile>)> {
    let mut client = survey::connect(access, address)?;
    let reply = call(&mut client, &["SLOTWARD", "ROLLBACK", "LIST"])?;
    let files = serde_json::from_slice(reply.as_bytes().unwrap_or_default())
        .with_context(|| format!("the list of {address} cannot be read"))?;
    let info = client.text(&["INFO", "server"])?;
    Ok((field(&info, "run_id").unwrap_or(address).to_owned(), files))
}

/// A file to replay.
struct Source<'a> {
    name: &'a str,
    /// `None` for a local path.
    remote: Option<RollbackFile>,
}

impl<'a> Source<'a> {
    fn find(access: &Access, name: &'a str) -> anyhow::Result<Source<'a>> {
        if Path::new(name).is_file() {
            return Ok(Source { name, remote: None });
        }
        let listing =
            Listing::fetch(access).with_context(|| format!("'{name}' is not a local file"))?;
        Ok(Source { name, remote: Some(listing.find(name)?.clone()) })
    }

    fn open<'f>(&self, access: &Access, filter: &'f Filter) -> anyhow::Result<Input<'f>> {
        let name = self.name;
        let source: Box<dyn Read> = match &self.remote {
            None => key_store()
                .open_complete(Path::new(name))
                .with_context(|| format!("cannot open {name}"))?,
            Some(RollbackFile { node, name, .. }) => {
                let client = access.connect(node)?;
                let name = name.clone();
                Box::new(Download { client, name, offset: 0, chunk: Cursor::default() })
            }
        };
        Ok(Input { format: Format::from_name(name)?, source, filter })
    }

    /// The same for all names of one file.
    fn location(&self) -> PathBuf {
        match &self.remote {
            Some(RollbackFile { node, name, .. }) => Path::new(node).join(name),
            None => std::fs::canonicalize(self.name).unwrap_or_else(|_| self.name.into()),
        }
    }

    /// The file that records a replay of a local file. Nodes use the same name.
    fn marker(&self) -> String {
        format!("{}.replayed", self.name)
    }

    /// When the last replay of the file began, in Unix milliseconds.
    fn replayed_ms(&self) -> Option<i64> {
        if let Some(remote) = &self.remote {
            return remote.replayed_ms;
        }
        let modified = std::fs::metadata(self.marker()).ok()?.modified().ok()?;
        Some(Timestamp::try_from(modified).ok()?.as_millisecond())
    }

    fn mark_replayed(&self, access: &Access) -> anyhow::Result<()> {
        match &self.remote {
            None => Ok(std::fs::write(self.marker(), "")?),
            Some(RollbackFile { node, name, .. }) => {
                call(&mut access.connect(node)?, &["SLOTWARD", "ROLLBACK", "MARK", name]).map(drop)
            }
        }
    }
}

/// Finds the files and verifies all of them, so that a damaged file is never partly used.
fn verified_sources<'a>(
    access: &Access,
    names: &'a [String],
    filter: &Filter,
    mut summary: Summary,
) -> anyhow::Result<(Vec<Source<'a>>, Format, Summary)> {
    let sources = names.iter().map(|name| Source::find(access, name));
    let mut sources = sources.collect::<anyhow::Result<Vec<_>>>()?;
    // A file that is named twice is used once.
    let mut locations = BTreeSet::new();
    sources.retain(|source| locations.insert(source.location()));
    let format = Format::from_name(sources[0].name)?;
    ensure!(format == Format::Aof || !filter.has_commands(), "an .rdb file has no commands");
    for source @ Source { name, .. } in &sources {
        ensure!(Format::from_name(name)? == format, "replay .aof and .rdb files separately");
        replay::check(source.open(access, filter)?, &mut summary)
            .with_context(|| format!("{name} cannot be replayed, and nothing was sent"))?;
    }
    Ok((sources, format, summary))
}

fn show_files(access: &Access, options: &Rollback) -> anyhow::Result<()> {
    let (sources, format, _) =
        verified_sources(access, &options.show, &options.filter, Summary::default())?;
    let mut summary = Summary::default();
    for source in &sources {
        replay::show(source.open(access, &options.filter)?, &mut summary)?;
    }
    note(&summary.describe(format, true));
    Ok(())
}

/// Warns about files of commands that were replayed before, and fails unless that is intended.
fn check_first_replay(sources: &[Source<'_>], options: &Rollback) -> anyhow::Result<()> {
    for source in sources {
        let Some(at) = source.replayed_ms() else { continue };
        let warning = format!(
            "{} was already replayed at {}, in whole or in part. Another replay repeats commands \
             such as INCR and RPUSH",
            source.name,
            time(at)
        );
        ensure!(
            options.again || options.dry_run,
            "{warning}. Nothing was sent: add --again to do so"
        );
        note(&format!("Warning: {warning}."));
    }
    Ok(())
}

/// The other files with a region's lost writes that were replayed before: those on the nodes for a node's
/// file, and those in the same folder for a local one.
fn replayed_neighbors(access: &Access, names: &[String]) -> anyhow::Result<BTreeSet<String>> {
    let mut candidates = BTreeSet::new();
    let mut named = BTreeSet::new();
    for name in names.iter().filter(|name| name.contains(REGION_REASON)) {
        let source = Source::find(access, name)?;
        let location = source.location();
        if source.remote.is_some() {
            let files = Listing::fetch(access)?.files.into_iter();
            candidates.extend(files.map(|file| Path::new(&file.node).join(file.name)));
        } else if let Some(folder) = location.parent() {
            for entry in std::fs::read_dir(folder)? {
                candidates.insert(entry?.path());
            }
        }
        named.insert(location);
    }
    let mut replayed = BTreeSet::new();
    for path in candidates.difference(&named) {
        let file_name = path.file_name().unwrap_or_default().to_string_lossy();
        let name = path.to_string_lossy();
        if file_name.contains(REGION_REASON)
            && matches!(Format::from_name(&file_name), Ok(Format::Aof))
            && Source::find(access, &name)?.replayed_ms().is_some()
        {
            replayed.insert(name.into_owned());
        }
    }
    Ok(replayed)
}

/// Reads the writes of those files, so that a replay skips them. Two masters may have saved the same.
fn read_replayed(
    access: &Access,
    names: &BTreeSet<String>,
    filter: &Filter,
) -> anyhow::Result<Summary> {
    let mut summary = Summary::default();
    for name in names {
        replay::check(Source::find(access, name)?.open(access, filter)?, &mut summary).with_context(|| {
            format!("cannot compare with {name}, which was replayed before: delete it, or add --again")
        })?;
    }
    Ok(summary.into_seen())
}

/// Fails unless the files fit, or that is accepted. Returns the demand on each cluster or group.
fn check_memory(
    access: &Access,
    sources: &[Source<'_>],
    options: &Rollback,
) -> anyhow::Result<Vec<Demand>> {
    let mut demands = BTreeMap::new();
    for source in sources {
        let router = Router::new(destination(access, source.remote.as_ref())?)?;
        let demand = match demands.entry(router.masters()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Demand::new(router)?),
        };
        if demand.is_limited() && !options.allow_eviction {
            replay::measure(source.open(access, &options.filter)?, demand)?;
            demand.check()?;
        }
    }
    Ok(demands.into_values().collect())
}

fn replay_files(access: &Access, options: &Rollback) -> anyhow::Result<()> {
    let replayed =
        if options.again { BTreeSet::new() } else { replayed_neighbors(access, &options.replay)? };
    let earlier = || read_replayed(access, &replayed, &options.filter);
    let (sources, format, mut summary) =
        verified_sources(access, &options.replay, &options.filter, earlier()?)?;
    if format == Format::Aof {
        check_first_replay(&sources, options)?;
    }
    let demands = check_memory(access, &sources, options)?;
    if !options.dry_run {
        let has_effect = format == Format::Rdb || summary.selected > 0;
        summary = summary.for_replay(earlier()?);
        for source in &sources {
            let mut router = Router::new(destination(access, source.remote.as_ref())?)?;
            let input = source.open(access, &options.filter)?;
            // Before the first command, so that an interrupted replay counts.
            if has_effect && let Err(error) = source.mark_replayed(access) {
                note(&format!("Warning: the replay of {} is not recorded: {error:#}", source.name));
            }
            replay::replay(input, &mut router, options.replace, &mut summary)?;
        }
        summary.evicted = demands.iter().map(Demand::evicted_keys).sum();
    }
    if summary.duplicates > 0 && !replayed.is_empty() {
        let names = Vec::from_iter(replayed).join(", ");
        note(&format!(
            "Writes that an earlier replay of {names} covers are skipped without --again."
        ));
    }
    print_line(&if options.json {
        serde_json::to_string(&summary)?
    } else {
        summary.describe(format, options.dry_run)
    })?;
    ensure!(summary.failed == 0, "{} of {} failed", summary.failed, summary.total);
    Ok(())
}

/// Sentinels may manage several plain groups: a node's file goes to that node's group.
fn destination(access: &Access, file: Option<&RollbackFile>) -> anyhow::Result<Access> {
    let Some(RollbackFile { node, .. }) = file else { return Ok(access.clone()) };
    let own = access.with_seeds(vec![node.clone()]);
    if !own.partial_topology()?.is_cluster {
        return Ok(own);
    }
    ensure!(
        access.partial_topology()?.is_cluster,
        "{node} is a cluster node, but --cluster does not point to a cluster"
    );
    Ok(access.clone())
}

/// A file of a node, read in chunks.
struct Download {
    client: Client,
    name: String,
    offset: usize,
    chunk: Cursor<Vec<u8>>,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.position() == self.chunk.get_ref().len() as u64 {
            let words = ["SLOTWARD", "ROLLBACK", "READ", &self.name, &self.offset.to_string()];
            let reply = self.client.call(&words).map_err(io::Error::other)?;
            self.chunk = Cursor::new(reply.as_bytes().unwrap_or_default().to_vec());
            self.offset += self.chunk.get_ref().len();
        }
        self.chunk.read(buffer)
    }
}
