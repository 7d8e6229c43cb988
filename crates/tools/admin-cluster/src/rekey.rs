//! `slotward cluster rekey`: makes each node and sentinel in turn reload its key file and convert
//! its files. The members know which files are done, so running it again resumes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError};
use slotward_admin_client::output::print_line;
use slotward_admin_client::progress::Progress;
use slotward_admin_client::stop;
use slotward_config::Role;
use slotward_resp::ErrorCode;
use slotward_resp::info::field;

use super::doctor;
use super::status::SentinelOptions;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A member that copies nothing for this long has a hung disk.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const SETTING: &str = "encryption-key-file";

/// The options of `rekey`.
#[derive(Debug, Args)]
pub struct Rekey {
    /// First set encryption-key-file to this path on every member, and rewrite its configuration file
    #[arg(long, value_name = "PATH")]
    set_key_file: Option<String>,
    #[command(flatten)]
    sentinels: SentinelOptions,
}

/// Runs `rekey`.
pub fn rekey(access: &Access, options: &Rekey) -> anyhow::Result<()> {
    stop::listen()?;
    let (nodes, sentinels) = doctor::members(access, &options.sentinels)?;
    let nodes = nodes.into_iter().map(|address| (Role::Server, address));
    let sentinels = sentinels.into_iter().map(|address| (Role::Sentinel, address));
    let members: Vec<(Role, String)> = nodes.chain(sentinels).collect();
    let progress = Progress::new("rekey", members.len());
    let mut failed = Vec::new();
    let mut unencrypted = 0;
    let mut done = BTreeSet::new();
    let mut key_ids = BTreeSet::new();
    for (role, address) in &members {
        let attempt = || {
            let client = match role {
                Role::Server => access.connect(address)?,
                Role::Sentinel => options.sentinels.connect(access, address)?,
            };
            Member { role: *role, address, client, progress: &progress }.rekey(options, &done)
        };
        // A node that changes its role disconnects its clients.
        let outcome = attempt().or_else(|error| match error.downcast_ref() {
            Some(ClientError::Io(..)) => attempt(),
            _ => Err(error),
        });
        stop::check().context("keep all lines of the key file, and run this command again")?;
        // Members are independent of each other, so one that is down does not hold up the rest.
        match outcome {
            Ok(None) => {}
            Ok(Some(Converted { run_id, key_id })) => {
                progress.print(&match &key_id {
                    Some(id) => format!("{address}: all files use key {id}"),
                    None => format!("{address}: no file is encrypted"),
                })?;
                unencrypted += usize::from(key_id.is_none());
                key_ids.extend(key_id);
                done.insert(run_id);
            }
            Err(error) => {
                progress.note(&format!("{address} is not done: {error:#}"));
                failed.push(address.as_str());
            }
        }
    }
    if key_ids.len() > 1 {
        progress.note(&format!(
            "Warning: the members use {} different keys. Check that each has the intended key file",
            key_ids.len()
        ));
    }
    drop(progress);
    ensure!(
        failed.is_empty(),
        "not done: {}. Keep all lines of the key file, and run this command again",
        failed.join(", ")
    );
    let count = done.len();
    print_line(&format!(
        "{} of {count} members encrypt their files. Each needs only the first line of its key file now.\n\
         Keep the old key for any process that is not listed above.",
        count - unencrypted
    ))
}

struct Converted {
    run_id: String,
    /// The key of all files, if they are encrypted.
    key_id: Option<String>,
}

struct Member<'a> {
    role: Role,
    address: &'a str,
    client: Client,
    progress: &'a Progress,
}

impl Member<'_> {
    /// Returns `None` if the process is among the run IDs in `done`, under another address.
    fn rekey(
        &mut self,
        options: &Rekey,
        done: &BTreeSet<String>,
    ) -> anyhow::Result<Option<Converted>> {
        let info = self.client.text(&["INFO"])?;
        let run_id = field(&info, "run_id").unwrap_or(self.address).to_owned();
        if done.contains(&run_id) {
            return Ok(None);
        }
        ensure!(
            field(&info, "encryption_enabled").is_some(),
            "its version does not support encryption at rest: upgrade it first"
        );
        if let Some(path) = &options.set_key_file {
            self.set_key_file(path)?;
        }
        let command = match self.role {
            Role::Server => ["SLOTWARD", "REKEY"],
            Role::Sentinel => ["SENTINEL", "SLOTWARD-REKEY"],
        };
        while let Err(error) = self.client.call(&command) {
            if !error.has_code(ErrorCode::Loading) {
                return Err(error.into());
            }
            self.wait("it is loading its data")?;
        }
        let mut copied = String::new();
        let mut advanced_at = Instant::now();
        loop {
            stop::sleep(POLL_INTERVAL);
            let info = self.client.text(&["INFO", "encryption"])?;
            let value = |name| field(&info, name).unwrap_or_default();
            let pending = value("encryption_pending_files");
            if value("encryption_rekey_in_progress") == "1" {
                if value("encryption_rekeyed_bytes") != copied {
                    copied = value("encryption_rekeyed_bytes").to_owned();
                    advanced_at = Instant::now();
                }
                ensure!(advanced_at.elapsed() < STALL_TIMEOUT, "its disk does not respond");
                self.wait(&format!("files left: {pending}"))?;
                continue;
            }
            match value("encryption_last_rekey_error") {
                "" => ensure!(pending == "0", "its key has changed meanwhile"),
                error => bail!("{error}"),
            }
            let is_encrypted = value("encryption_enabled") == "1";
            let key_id = is_encrypted.then(|| value("encryption_key_id").to_owned());
            return Ok(Some(Converted { run_id, key_id }));
        }
    }

    fn wait(&self, reason: &str) -> anyhow::Result<()> {
        self.progress.waiting(&format!("{}: {reason}", self.address));
        stop::sleep(POLL_INTERVAL);
        Ok(stop::check()?)
    }

    fn key_file(&mut self) -> anyhow::Result<String> {
        let pair = match self.role {
            Role::Server => self.client.call(&["CONFIG", "GET", SETTING])?,
            Role::Sentinel => self.client.call(&["SENTINEL", "CONFIG", "GET", SETTING])?,
        };
        Ok(pair.as_array().and_then(|pair| pair.last()?.as_str()).unwrap_or_default().to_owned())
    }

    fn set_key_file(&mut self, path: &str) -> anyhow::Result<()> {
        let info = self.client.text(&["INFO", "server"])?;
        let has_file = field(&info, "config_file").is_some_and(|file| !file.is_empty());
        let previous = self.key_file()?;
        if !previous.is_empty() && previous != path {
            self.progress.note(&format!(
                "Warning: if {} has '{previous}' from an option or a variable, change it there before it restarts",
                self.address
            ));
        }
        let saved = match self.role {
            Role::Server => {
                self.client.call(&["CONFIG", "SET", SETTING, path])?;
                slotward_admin_client::client::save_settings(&mut self.client, &[SETTING])
            }
            Role::Sentinel => {
                // This also rewrites the configuration file, and takes effect even if that fails.
                let set = self.client.call(&["SENTINEL", "CONFIG", "SET", SETTING, path]);
                if self.key_file()? != path {
                    return Ok(set.map(drop)?);
                }
                set.map(drop)
            }
        };
        let problem = match saved {
            _ if !has_file => "it has no configuration file".to_owned(),
            Ok(()) => return Ok(()),
            Err(error) => error.to_string(),
        };
        self.progress.note(&format!(
            "Warning: {} has not saved the setting ({problem}). Give it {SETTING} '{path}' before it restarts",
            self.address
        ));
        Ok(())
    }
}
