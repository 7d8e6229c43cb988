//! `slotward cluster rollback`: lists, replays and deletes rollback files, which hold data that
//! nodes had to discard.

mod replay;
mod router;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use clap::Args;
use comfy_table::{Table, presets};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;
use slotward_resp::info::field;

use super::print_line;
use super::recover::note;
use super::recover::survey::{self, Unreachable, call};
use crate::access::Access;
use crate::client::Client;
use replay::{Format, Summary};
use router::Router;

/// The options of `rollback`.
#[derive(Debug, Clone, Args)]
pub(crate) struct Rollback {
    /// Replay files on the current masters: each a name, HOST:PORT/NAME, or a local path
    #[arg(long, value_name = "FILE", group = "action", num_args = 1..)]
    replay: Vec<String>,
    /// Delete a file from its node: its name, or HOST:PORT/NAME
    #[arg(long, value_name = "NAME", group = "action")]
    delete: Option<String>,
    /// Overwrite existing keys with those of an .rdb file
    #[arg(long, requires = "replay", conflicts_with = "delete")]
    replace: bool,
    /// Check the file and show what would be done, and change nothing
    #[arg(long, requires = "action")]
    dry_run: bool,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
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
}

/// The files of all nodes, oldest first.
#[derive(Debug, Default, Serialize)]
struct Listing {
    files: Vec<RollbackFile>,
    unreachable: Vec<Unreachable>,
}

/// Lists, replays or deletes.
pub(crate) fn rollback(access: &Access, options: &Rollback) -> anyhow::Result<()> {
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
        let (mut listing, mut run_ids) = (Listing::default(), BTreeSet::new());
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
            .set_header(["NODE", "NAME", "BYTES", "CREATED", "REASON"]);
        for RollbackFile { node, name, bytes, created_ms, reason } in &self.files {
            let created = Timestamp::from_millisecond(*created_ms).unwrap_or_default();
            table.add_row([node, name, &bytes.to_string(), &format!("{created:.0}"), reason]);
        }
        table.trim_fmt()
    }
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

    fn open(&self, access: &Access) -> anyhow::Result<Box<dyn Read>> {
        let name = self.name;
        Ok(match &self.remote {
            None => Box::new(File::open(name).with_context(|| format!("cannot open {name}"))?),
            Some(RollbackFile { node, name, .. }) => {
                let (client, name) = (access.connect(node)?, name.clone());
                Box::new(Download { client, name, offset: 0, chunk: Cursor::default() })
            }
        })
    }
}

fn replay_files(access: &Access, options: &Rollback) -> anyhow::Result<()> {
    let sources = options.replay.iter().map(|name| Source::find(access, name));
    let sources = sources.collect::<anyhow::Result<Vec<_>>>()?;
    let (format, mut summary) = (Format::from_name(sources[0].name)?, Summary::default());
    // Check first, so that a damaged file is never partly applied.
    for source @ Source { name, .. } in &sources {
        ensure!(Format::from_name(name)? == format, "replay .aof and .rdb files separately");
        replay::check(format, source.open(access)?, &mut summary)
            .with_context(|| format!("{name} cannot be replayed, and nothing was sent"))?;
    }
    if !options.dry_run {
        summary = Summary::default();
        for source in &sources {
            let mut router = Router::new(destination(access, source.remote.as_ref())?)?;
            let file = source.open(access)?;
            replay::replay(format, file, &mut router, options.replace, &mut summary)?;
        }
    }
    print_line(&match options.json {
        true => serde_json::to_string(&summary)?,
        false => summary.describe(format, options.dry_run),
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
