//! Rotates a password on the sentinels, if their user of the same name shares it with the nodes.

use std::collections::BTreeSet;

use slotward_admin_client::client::{Client, has_code};
use slotward_resp::ErrorCode;

use super::{DEFAULT_USER, Rotation};
use crate::status::SentinelOptions;

/// A sentinel whose user has passwords.
struct Sentinel<'a> {
    address: &'a str,
    client: Client,
    /// The digests of the user's passwords.
    passwords: Vec<String>,
}

impl Rotation<'_> {
    /// Makes the sentinels accept the new password and, with `end_old`, no other. `shared` has the
    /// digests of the passwords that the nodes accept or accepted. Returns what could not be done.
    pub(super) fn rotate_sentinels(
        &self,
        addresses: &BTreeSet<String>,
        options: &SentinelOptions,
        shared: &[String],
        end_old: bool,
    ) -> Vec<String> {
        let mut sentinels = Vec::new();
        let mut failures = Vec::new();
        let mut refusals = 0;
        for address in addresses {
            match self.open_sentinel(options, address) {
                Ok(sentinel) => sentinels.extend(sentinel),
                // Protected mode: it has no password to share.
                Err(error) if has_code(&error, ErrorCode::Denied) => {}
                Err(error) => {
                    let codes = [ErrorCode::WrongPass, ErrorCode::NoAuth, ErrorCode::NoPerm];
                    refusals += usize::from(codes.into_iter().any(|code| has_code(&error, code)));
                    failures.push(format!("{address} ({error:#})"));
                }
            }
        }
        if !sentinels.iter().flat_map(|one| &one.passwords).any(|known| shared.contains(known)) {
            if refusals > 0 {
                self.progress.note(&format!(
                    "The sentinels have a login of their own, and are left as they are. If their \
                     user '{}' shares this password, give --sentinel-pass",
                    self.name
                ));
            }
            // Sentinels are configured alike, so one answer speaks for those that are down.
            let has_answer = refusals > 0 || failures.len() < addresses.len();
            return if has_answer { Vec::new() } else { failures };
        }
        let add_rule = format!(">{}", self.new_password);
        // All must accept the new password before one of them uses it at the others.
        let mut each = |step: &dyn Fn(&mut Sentinel<'_>) -> anyhow::Result<()>| {
            sentinels.retain_mut(|sentinel| {
                let result = step(sentinel);
                let failed = result.map_err(|error| format!("{} ({error:#})", sentinel.address));
                failed.map_err(|failure| failures.push(failure)).is_ok()
            });
        };
        each(&|one| Ok(one.client.call(&["ACL", "SETUSER", self.name, &add_rule]).map(drop)?));
        each(&|one| self.update_peer_login(one));
        each(&|one| {
            if end_old {
                one.client.call(&["ACL", "SETUSER", self.name, "resetpass", &add_rule])?;
            }
            self.save_sentinel(one, &["SENTINEL", "FLUSHCONFIG"])?;
            let what = if end_old { "no other" } else { "the new" };
            self.progress.note(&format!("The sentinel {} accepts {what} password", one.address));
            Ok(())
        });
        failures
    }

    /// Switches the sentinels that log in to the nodes as this user to the new password. With the old
    /// one, they could neither recall nor invite a node that has lost its directory.
    pub(super) fn update_auth_pass(
        &self,
        nodes: &[String],
        options: &SentinelOptions,
        addresses: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        let named = options.addresses();
        if !named.is_empty() {
            return named
                .iter()
                .try_for_each(|address| self.set_auth_pass(nodes, options, address));
        }
        if !nodes.iter().any(|node| self.has_sentinel_session(node)) {
            return Ok(());
        }
        for address in addresses {
            if let Err(error) = self.set_auth_pass(nodes, options, address) {
                self.progress.note(&format!(
                    "Warning: the sentinel {address} still logs in with the old password \
                     ({error:#}). Repeat this command with --sentinels and --sentinel-pass"
                ));
            }
        }
        Ok(())
    }

    /// Whether a sentinel is logged in to the node as this user. No sentinel reveals its `auth-user`.
    fn has_sentinel_session(&self, node: &str) -> bool {
        let Ok(mut client) = self.access.connect(node) else { return false };
        let user = format!(" user={} ", self.name);
        let list = client.text(&["CLIENT", "LIST"]).unwrap_or_default();
        list.lines().any(|line| line.contains(&user) && line.contains(" cmd=slotward|recall "))
    }

    fn set_auth_pass(
        &self,
        nodes: &[String],
        options: &SentinelOptions,
        sentinel: &str,
    ) -> anyhow::Result<()> {
        let mut client = options.connect(self.access, sentinel)?;
        let masters = client.call(&["SENTINEL", "MASTERS"])?;
        for master in masters.as_array().unwrap_or_default() {
            let value = |name: &str| {
                let mut pairs = master.as_array()?.as_chunks::<2>().0.iter();
                pairs.find(|pair| pair[0].as_str() == Some(name))?[1].as_str()
            };
            let (Some(name), Some(host), Some(port)) = (value("name"), value("ip"), value("port"))
            else {
                continue;
            };
            if nodes.contains(&format!("{host}:{port}")) {
                let login = ["auth-pass", self.new_password, "auth-user", self.name];
                client.call(&[&["SENTINEL", "SET", name], &login[..]].concat())?;
                self.progress.note(&format!("{sentinel} logs in at {name} with the new password"));
            }
        }
        Ok(())
    }

    fn open_sentinel<'a>(
        &self,
        options: &SentinelOptions,
        address: &'a str,
    ) -> anyhow::Result<Option<Sentinel<'a>>> {
        let mut client = options.connect(self.access, address)?;
        let users = client.call(&["ACL", "LIST"])?;
        let prefix = format!("user {} ", self.name);
        let mut lines =
            users.as_array().unwrap_or_default().iter().filter_map(|line| line.as_bytes());
        let rules =
            lines.find_map(|line| line.strip_prefix(&slotward_config::bytes_of(&prefix)[..]));
        let rules = String::from_utf8_lossy(rules.unwrap_or_default());
        let digests = rules.split(' ').filter_map(|rule| rule.strip_prefix('#'));
        let passwords: Vec<String> = digests.map(str::to_owned).collect();
        Ok((!passwords.is_empty()).then_some(Sentinel { address, client, passwords }))
    }

    /// Switches a sentinel that logs in to other sentinels as this user to the new password.
    fn update_peer_login(&self, sentinel: &mut Sentinel<'_>) -> anyhow::Result<()> {
        let reply = sentinel.client.call(&["SENTINEL", "CONFIG", "GET", "sentinel-user"])?;
        let user = reply.as_array().and_then(|pair| pair.get(1)?.as_str());
        if user.filter(|user| !user.is_empty()).unwrap_or(DEFAULT_USER) != self.name {
            return Ok(());
        }
        let masters = sentinel.client.call(&["SENTINEL", "MASTERS"])?;
        // The sentinels of a cluster talk only over gRPC.
        if masters.as_array().is_none_or(<[_]>::is_empty) || self.access.nodes().is_ok() {
            return Ok(());
        }
        let command = ["SENTINEL", "CONFIG", "SET", "sentinel-pass", self.new_password];
        self.save_sentinel(sentinel, &command)
    }

    /// Runs a command that saves the configuration. The sentinel keeps the passwords that it accepts
    /// in its directory too, so a read-only file is no failure.
    fn save_sentinel(&self, sentinel: &mut Sentinel<'_>, command: &[&str]) -> anyhow::Result<()> {
        match sentinel.client.call(command) {
            Err(error) if error.reply().is_some_and(|text| text.contains("Failed to save")) => {
                self.progress.note(&format!(
                    "Warning: the files of {} may still have the old password: {error}",
                    sentinel.address
                ));
                Ok(())
            }
            result => Ok(result.map(drop)?),
        }
    }
}
