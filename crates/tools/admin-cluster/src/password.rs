//! `slotward cluster password`: rotates a user's password without failed logins.
//!
//! A user can have several passwords. The first run adds the new one everywhere, then switches
//! nodes and sentinels that authenticate as this user over to it. `--end-old` removes all other
//! passwords. Sentinels that accept the same password change with the nodes. Each step is
//! idempotent, so a rerun completes an interrupted run.

mod sentinels;

use std::collections::BTreeSet;
use std::io::{self, BufRead, IsTerminal, Write};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use sha2::{Digest, Sha256};
use slotward_admin_client::access::Access;
use slotward_admin_client::client::{Client, ClientError, any_bytes, save_settings};
use slotward_admin_client::progress::Progress;
use slotward_admin_client::stop;
use slotward_resp::Value;
use slotward_resp::info::field;

use super::status::{Report, SentinelOptions};

/// Interval between checks that a node has the change.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval after which the command is sent to a node again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const ENFORCEMENT_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_USER: &str = "default";

/// The options of `password`.
#[derive(Debug, Clone, Args)]
pub struct Password {
    /// The user whose password to change
    #[arg(value_name = "NAME", default_value = DEFAULT_USER, value_parser = any_bytes())]
    name: String,
    /// The new password; if omitted, it is prompted for or read from standard input
    #[arg(
        long,
        value_name = "PASSWORD",
        env = "SLOTWARD_NEW_PASS",
        hide_env_values = true,
        value_parser = any_bytes()
    )]
    new_pass: Option<String>,
    /// Revoke the user's older passwords, once every client has the new one
    #[arg(long)]
    end_old: bool,
    #[command(flatten)]
    sentinels: SentinelOptions,
    /// Timeout in seconds
    #[arg(long, default_value_t = 60)]
    timeout_s: u64,
    /// Whether a controller manages the nodes' files and the sentinels' passwords.
    #[arg(skip)]
    skips_files: bool,
}

/// Rotates a user's password.
pub fn password(access: &Access, options: &Password) -> anyhow::Result<()> {
    stop::listen()?;
    rotate(access, options)
}

/// Adds a password for the default user or, with `end_old`, revokes all others.
pub(super) fn rotate_default(access: &Access, new: &str, end_old: bool) -> anyhow::Result<()> {
    let name = DEFAULT_USER.to_owned();
    let new_pass = Some(new.to_owned());
    rotate(
        access,
        &Password {
            name,
            new_pass,
            end_old,
            sentinels: SentinelOptions::default(),
            timeout_s: 10,
            skips_files: true,
        },
    )
}

fn rotate(access: &Access, options: &Password) -> anyhow::Result<()> {
    let new = match &options.new_pass {
        Some(new) => new.clone(),
        None => prompt_password()?,
    };
    ensure!(!new.is_empty(), "the new password is empty");
    let is_own = access.credentials().0.unwrap_or(DEFAULT_USER) == options.name;
    let access = &access.with_fallback(is_own.then_some(&new));
    let nodes = access.live_nodes()?;
    let (mut first, _) = access.connect_any()?;
    let known = first.call(&["ACL", "GETUSER", &options.name])?;
    ensure!(
        known.as_array().is_some_and(|user| !user.is_empty()),
        "there is no user '{}'",
        options.name
    );
    let status = first.text(&["SLOTWARD", "STATUS"]).unwrap_or_default();
    let report: Report = serde_json::from_str(&status).unwrap_or_default();
    let rotation = Rotation {
        access,
        name: &options.name,
        new_password: &new,
        skips_files: options.skips_files,
        deadline: Instant::now() + Duration::from_secs(options.timeout_s),
        progress: &Progress::new("Password", nodes.len() * 2),
    };
    let region = super::regions::own_status(access).ok().and_then(|status| status.region);
    if let Some(region) = region.filter(|region| region.with_users && !region.role.is_follower()) {
        rotation.progress.note(&format!(
            "Warning: region {} follows these users. If its nodes log in as '{}', they change to a random password \
             when the old one ends. To add nodes there, run there: slotward cluster config masterauth=NEW-PASSWORD",
            region.peer_name, options.name
        ));
    }
    let sentinels = sentinel_addresses(options, &report, &nodes);
    let mut shared = rotation.passwords(&mut first)?;
    // In a rerun, the nodes may have forgotten a password that a sentinel still accepts.
    shared.extend(access.credentials().1.filter(|_| is_own && options.end_old).map(digest));
    let rotate_sentinels =
        || rotation.rotate_sentinels(&sentinels, &options.sentinels, &shared, options.end_old);
    if !options.end_old {
        for failure in rotate_sentinels() {
            rotation.progress.note(&format!("Warning: the sentinel {failure} is unchanged"));
        }
        return rotation.begin(&nodes, &options.sentinels, &sentinels);
    }
    let down = report.sentinels.iter().filter(|one| one.down).map(|one| &one.address);
    for address in report.dead_nodes().map(|node| &node.address).chain(down) {
        rotation.progress.note(&format!(
            "Warning: the old cluster key stays valid until {address} returns or is removed"
        ));
    }
    rotation.check_begun(&nodes)?;
    // The sentinels go first: only the nodes' old passwords show that they are shared.
    let failures = rotate_sentinels();
    rotation.revoke_old(&nodes)?;
    ensure!(
        failures.is_empty(),
        "the nodes refuse the old password, but these sentinels may still accept it: {}. Run this \
         command again when they are reachable, or remove them",
        failures.join(", ")
    );
    rotation.progress.finish(&format!("'{}' has one password.", options.name));
    Ok(())
}

/// The sentinels that have users of their own. An embedded one has its node's address.
fn sentinel_addresses(options: &Password, report: &Report, nodes: &[String]) -> BTreeSet<String> {
    if options.skips_files {
        return BTreeSet::new();
    }
    let is_node = |address: &String| {
        nodes.contains(address) || report.nodes().any(|node| node.address == *address)
    };
    let mut addresses = BTreeSet::from_iter(options.sentinels.addresses().iter().cloned());
    // A complete list may name the same sentinels differently, as behind NAT.
    if addresses.len() < report.sentinels.len() && !report.has_embedded_sentinels() {
        // One that was removed and has stopped stays in the list for a while.
        let members = report.sentinels.iter().filter(|one| one.voter || !one.down);
        addresses.extend(members.map(|one| one.address.clone()));
    }
    addresses.retain(|address| !is_node(address));
    addresses
}

/// A password's digest, as nodes and sentinels report it.
fn digest(password: &str) -> String {
    hex::encode(Sha256::digest(slotward_config::bytes_of(password)))
}

/// Reads the new password from the terminal or a pipe.
fn prompt_password() -> anyhow::Result<String> {
    let stdin = io::stdin();
    let terminal = stdin.is_terminal().then(|| tcgetattr(&stdin)).transpose()?;
    if let Some(settings) = &terminal {
        let mut silent = settings.clone();
        silent.local_modes.remove(LocalModes::ECHO);
        tcsetattr(&stdin, OptionalActions::Now, &silent).context("cannot turn off the echo")?;
        write!(io::stderr(), "New password: ")?;
    }
    let mut line = Vec::new();
    let read = stdin.lock().read_until(b'\n', &mut line);
    if let Some(settings) = &terminal {
        tcsetattr(&stdin, OptionalActions::Now, settings)?;
        writeln!(io::stderr())?;
    }
    read.context("the password cannot be read")?;
    let line = line.strip_suffix(b"\n").unwrap_or(&line);
    // As in the files that the nodes read their passwords from.
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    let line = slotward_config::strip_bom(line).unwrap_or(line);
    Ok(slotward_config::text_of(line))
}

/// One user's change of password.
struct Rotation<'c> {
    access: &'c Access,
    name: &'c str,
    new_password: &'c str,
    skips_files: bool,
    deadline: Instant,
    progress: &'c Progress,
}

impl Rotation<'_> {
    fn begin(
        &self,
        nodes: &[String],
        options: &SentinelOptions,
        sentinels: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        // A user without a password accepts the new one already, and will accept nothing else.
        let is_first = self.is_nopass(&mut self.access.connect_any()?.0)?;
        if is_first {
            self.update_logins(nodes, options, sentinels)?;
            self.add_password(nodes)?;
        } else {
            self.add_password(nodes)?;
            self.update_logins(nodes, options, sentinels)?;
        }
        for node in nodes {
            self.save_files(node, &mut self.access.connect(node)?);
        }
        self.wait_for_enforcement()?;
        self.progress.finish(&if is_first {
            format!("'{}' needs the password from now on.", self.name)
        } else {
            format!(
                "'{}' may log in with the old password and the new one. When all clients have the \
             new one, revoke the others by repeating this command with --end-old.",
                self.name
            )
        });
        Ok(())
    }

    fn is_nopass(&self, client: &mut Client) -> Result<bool, ClientError> {
        Ok(self.user_field(client, "flags")?.iter().any(|flag| flag == "nopass"))
    }

    fn add_password(&self, nodes: &[String]) -> anyhow::Result<()> {
        let add_rule = format!(">{}", self.new_password);
        for node in nodes {
            self.apply_until(node, &["ACL", "SETUSER", self.name, &add_rule], |client| {
                Ok(self.passwords(client)?.contains(&digest(self.new_password)))
            })?;
            self.progress.done(&format!("{node} accepts the new password"));
        }
        Ok(())
    }

    /// Switches nodes and sentinels that authenticate as this user to the new password.
    fn update_logins(
        &self,
        nodes: &[String],
        options: &SentinelOptions,
        sentinels: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        for node in nodes {
            let mut client = self.access.connect(node)?;
            if master_user(&mut client)? == self.name {
                // Prefer a shared setting, which the sentinels persist, so that a restart does not
                // bring back the old password.
                let shared = ["SLOTWARD", "SETTINGS", "SET", "masterauth", self.new_password];
                let own = ["CONFIG", "SET", "masterauth", self.new_password];
                let command = if client.call(&shared).is_ok() { &shared[..] } else { &own };
                self.apply_until(node, command, |client| {
                    Ok(setting(client, "masterauth")? == self.new_password)
                })?;
                self.progress.done(&format!("{node} logs in to others with the new password"));
            } else {
                self.progress.done(&format!("{node} logs in to others as another user"));
            }
        }
        // Sentinels do not log in to the nodes of a cluster.
        if self.access.nodes().is_ok() {
            Ok(())
        } else {
            self.update_auth_pass(nodes, options, sentinels)
        }
    }

    /// Waits for the sentinels' gRPC ports to require authentication, which follows shortly after
    /// the first password.
    fn wait_for_enforcement(&self) -> anyhow::Result<()> {
        let mut client = self.access.connect_any()?.0;
        let started = Instant::now();
        while self.name == DEFAULT_USER
            && let Ok(status) = client.text(&["SLOTWARD", "STATUS"])
        {
            let report: Report = serde_json::from_str(&status).unwrap_or_default();
            if report.authentication.is_empty() || report.authentication == "enforced" {
                break;
            }
            if started.elapsed() > ENFORCEMENT_TIMEOUT {
                self.progress.note("Warning: the gRPC ports are still open. `slotward cluster doctor` says what to do");
                break;
            }
            stop::check()?;
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn check_begun(&self, nodes: &[String]) -> anyhow::Result<()> {
        for node in nodes {
            let mut client = self.access.connect(node)?;
            ensure!(
                self.passwords(&mut client)?.contains(&digest(self.new_password)),
                "{node} does not accept this password for '{}': run without --end-old first",
                self.name
            );
            ensure!(
                master_user(&mut client)? != self.name
                    || setting(&mut client, "masterauth")? == self.new_password,
                "{node} still logs in to others with an older password: run without --end-old first"
            );
            self.progress.done(&format!("{node} has the new password"));
        }
        Ok(())
    }

    fn revoke_old(&self, nodes: &[String]) -> anyhow::Result<()> {
        let password_rule = format!(">{}", self.new_password);
        for node in nodes {
            self.apply_until(
                node,
                &["ACL", "SETUSER", self.name, "resetpass", &password_rule],
                |client| Ok(self.passwords(client)? == [digest(self.new_password)]),
            )?;
            self.save_files(node, &mut self.access.connect(node)?);
            self.progress.done(&format!("{node} accepts no other password"));
        }
        Ok(())
    }

    /// Sends `command` to a node, repeating it periodically, until `is_done` returns true. Sends
    /// nothing if the change has already propagated.
    fn apply_until(
        &self,
        node: &str,
        command: &[&str],
        is_done: impl Fn(&mut Client) -> Result<bool, ClientError>,
    ) -> anyhow::Result<()> {
        let mut client = self.access.connect(node)?;
        let mut sent_at: Option<Instant> = None;
        loop {
            stop::check()?;
            if is_done(&mut client)? {
                return Ok(());
            }
            if sent_at.is_none_or(|at| at.elapsed() > RETRY_INTERVAL) {
                client.call(command)?;
                sent_at = Some(Instant::now());
            }
            ensure!(
                Instant::now() < self.deadline,
                "gave up waiting for {node} to apply the change (--timeout-s). `slotward cluster doctor` says what is \
                 wrong; then run this command again"
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the digests of the user's passwords on a node; empty for a `nopass` user.
    fn passwords(&self, client: &mut Client) -> Result<Vec<String>, ClientError> {
        self.user_field(client, "passwords")
    }

    fn user_field(&self, client: &mut Client, name: &str) -> Result<Vec<String>, ClientError> {
        let user = client.call(&["ACL", "GETUSER", self.name])?;
        let mut pairs = user.as_array().unwrap_or_default().as_chunks::<2>().0.iter();
        let field = pairs.find(|pair| pair[0].as_str() == Some(name));
        let all = field.and_then(|pair| pair[1].as_array()).unwrap_or_default();
        Ok(all.iter().filter_map(|one| one.as_str().map(str::to_owned)).collect())
    }

    /// Saves a node's settings and users to its files, if it has any. Sentinels persist the shared
    /// ones.
    fn save_files(&self, node: &str, client: &mut Client) {
        let info = client.text(&["INFO", "server"]).unwrap_or_default();
        if self.skips_files {
            return;
        }
        let config_file = field(&info, "config_file").unwrap_or_default().to_owned();
        let acl_file = setting(client, "aclfile").unwrap_or_default();
        for file in [&config_file, &acl_file].into_iter().filter(|file| !file.is_empty()) {
            let saved = if *file == config_file {
                let is_login = master_user(client).is_ok_and(|user| user == self.name);
                save_settings(client, if is_login { &["user", "masterauth"] } else { &["user"] })
            } else {
                client.call(&["ACL", "SAVE"]).map(drop)
            };
            self.progress.note(&match saved {
                Ok(_) => format!("{node} has rewritten {file}"),
                Err(error) => {
                    format!("Warning: the files of {node} may still have the old password: {error}")
                }
            });
        }
        let external = field(&info, "slotward_external_secrets").unwrap_or_default();
        for name in external.split(',') {
            let is_affected = match name {
                "requirepass" => self.name == DEFAULT_USER,
                "masterauth" => master_user(client).is_ok_and(|user| user == self.name),
                _ => false,
            };
            if is_affected {
                self.progress.note(&format!(
                    "{node} reads {name} from an environment variable or its file: put the new \
                     password there before the node restarts"
                ));
            }
        }
    }
}

/// Returns the user as which a node authenticates to other nodes.
fn master_user(client: &mut Client) -> Result<String, ClientError> {
    let name = setting(client, "masteruser")?;
    Ok(if name.is_empty() { DEFAULT_USER.to_owned() } else { name })
}

fn setting(client: &mut Client, name: &str) -> Result<String, ClientError> {
    let reply = client.call(&["CONFIG", "GET", name])?;
    let value = match &reply {
        Value::Array(pair) => pair.get(1).and_then(Value::as_bytes),
        _ => None,
    };
    Ok(slotward_config::text_of(value.unwrap_or_default()))
}
