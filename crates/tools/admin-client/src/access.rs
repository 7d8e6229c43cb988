//! Cluster access for admin commands: the shared connection options, shard discovery, and the
//! choice of a source node per shard.

use std::ffi::OsStr;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use parking_lot::Mutex;
use slotward_config::{bytes_of, text_of};
pub use slotward_deployment::{Shard, Topology};
use slotward_deployment::{has_host_names, use_preferred_endpoints};
use slotward_resp::info::field;
use slotward_resp::{ErrorCode, KnownError};
use slotward_topology::cluster_nodes::{self, NodeLine};
use slotward_types::host_port;

use crate::client::{AllFailed, Client, ClientError, TlsOptions, any_bytes, connect_tcp};
use crate::profile::{self, Profile, Target};

/// Default timeout for one reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for each connection that diagnoses a failure.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// The `--help` heading for these options.
pub const HEADING: &str = "Connection";

/// Connection options shared by all commands.
#[derive(Debug, Clone, Default, Args)]
pub struct Access {
    /// Use the connection settings of this profile; see `slotward profile`
    #[arg(long, global = true, value_name = "NAME", help_heading = HEADING)]
    profile: Option<String>,
    /// Seed nodes, also as redis:// or rediss:// URLs; the rest of the cluster is discovered from the
    /// first that replies
    #[arg(
        long,
        short = 'u',
        alias = "url",
        global = true,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        help_heading = HEADING
    )]
    cluster: Vec<String>,
    /// The user to log in as; `default` if omitted
    #[arg(long, global = true, value_name = "NAME", value_parser = any_bytes(), help_heading = HEADING)]
    user: Option<String>,
    /// The user's password; defaults to the variable REDISCLI_AUTH
    #[arg(
        long = "pass",
        global = true,
        value_name = "PASSWORD",
        value_parser = any_bytes(),
        help_heading = HEADING
    )]
    password: Option<String>,
    /// Tried if `password` is missing or rejected.
    #[arg(skip)]
    fallback: Option<String>,
    /// Read the user's password from this file, at each login
    #[arg(long = "pass-file", global = true, value_name = "FILE", help_heading = HEADING)]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    tls: TlsOptions,
    /// The database of the URL or profile.
    #[arg(skip)]
    db: u32,
    /// All nodes from the last discovery, in case the seed nodes go away.
    #[arg(skip)]
    known: Arc<Mutex<Vec<String>>>,
    /// The nodes with slots at the last [`Access::set_members`].
    #[arg(skip)]
    members: Arc<Mutex<Vec<String>>>,
    /// The seeds that the user has given, whatever [`Access::with_seeds`] has set since.
    #[arg(skip)]
    first_seeds: Vec<String>,
}

/// Reads a file that holds only a secret.
pub fn read_secret(path: &Path) -> anyhow::Result<String> {
    let read = || anyhow::Ok(text_of(slotward_config::parse_secret_file(&std::fs::read(path)?)?));
    let secret = read().with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(!secret.is_empty(), "{} is empty", path.display());
    Ok(secret)
}

impl Access {
    /// The settings for a list of addresses or URLs, or for the name of a profile.
    pub fn for_deployment(name: &str, tls: &TlsOptions) -> anyhow::Result<Access> {
        let mut access = Access::default().with_tls(tls.clone());
        if name.contains(':') {
            access.cluster = name.split(',').map(str::to_owned).collect();
        } else {
            access.profile = Some(name.to_owned());
        }
        access.resolve(Target::Explicit)?.load()
    }

    /// Whether a cluster was specified.
    pub fn has_seeds(&self) -> bool {
        !self.cluster.is_empty()
    }

    /// The settings given on the command line.
    pub(crate) fn options(&self) -> Profile {
        Profile {
            cluster: self.cluster.clone(),
            user: self.user.clone(),
            pass: self.password.clone(),
            pass_file: self.password_file.as_ref().map(|path| text_of(path.as_os_str().as_bytes())),
            ..self.tls.options()
        }
    }

    /// Returns a copy that includes the environment and the profile.
    pub fn resolve(&self, target: Target) -> anyhow::Result<Access> {
        let (settings, name) = profile::resolve(self.profile.as_deref(), self.options(), target)?;
        if let (Some(name), None) = (name, &self.profile) {
            let _ = writeln!(std::io::stderr(), "Using profile {name:?}.");
        }
        Ok(Access {
            tls: TlsOptions::from_profile(&settings),
            cluster: settings.cluster,
            user: settings.user,
            password: settings.pass,
            password_file: settings
                .pass_file
                .map(|path| OsStr::from_bytes(&bytes_of(&path)).into()),
            db: settings.db.unwrap_or(0),
            ..Access::default()
        })
    }

    /// The database of the URL or profile.
    pub fn db(&self) -> u32 {
        self.db
    }

    /// Prints advice if the TLS options do not fit the first reachable seed.
    pub fn report_tls_mismatch(&self) {
        let is_reachable = |address: &&String| connect_tcp(address, PROBE_TIMEOUT).is_ok();
        let Some(address) = self.cluster.iter().take(3).find(is_reachable) else { return };
        if let Some(advice) = self.tls.diagnose(address, PROBE_TIMEOUT) {
            let _ = writeln!(std::io::stderr(), "{address} {advice}.");
        }
    }

    /// Fails if this is a cluster's proxy port. Any other problem is left to the caller's retries.
    pub fn refuse_proxy_port(&self, address: &str) -> Result<(), ClientError> {
        let client = self.connect_with_timeout(address, PROBE_TIMEOUT);
        match client.and_then(|mut client| client.call(&["CLUSTER", "MYID"])) {
            Err(error) if error.is(KnownError::ProxyPort) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns a copy that has read the certificates and the password file. Call once.
    pub fn load(&self) -> anyhow::Result<Access> {
        self.tls.apply()?;
        if let Some(tls) = self.tls.verifying_client() {
            self.cluster.iter().for_each(|seed| tls.accept_name(host_port::host(seed)));
        }
        let password = self.password_file.as_deref().map(read_secret).transpose()?;
        Ok(Access { first_seeds: self.cluster.clone(), ..self.with_password(password.as_deref()) })
    }

    /// The TLS options, for connections without a login.
    pub fn tls(&self) -> &TlsOptions {
        &self.tls
    }

    /// Returns a copy with these TLS options.
    pub fn with_tls(&self, tls: TlsOptions) -> Access {
        Access { tls, ..self.clone() }
    }

    /// Whether connections use TLS.
    pub fn uses_tls(&self) -> bool {
        self.tls.is_enabled()
    }

    /// The TLS settings for async clients. May block, to ask a seed for the nodes' host names.
    pub fn security(&self) -> slotward_client::Security {
        self.learn_host_names(REPLY_TIMEOUT);
        self.tls.security()
    }

    /// The seed nodes from `--cluster`.
    pub fn seeds(&self) -> &[String] {
        &self.cluster
    }

    /// The user name and password, if configured.
    pub fn credentials(&self) -> (Option<&str>, Option<&str>) {
        // As in redis-cli, an empty variable counts as unset.
        (self.user.as_deref(), self.password.as_deref().filter(|password| !password.is_empty()))
    }

    /// Returns a copy with these seed nodes.
    pub fn with_seeds(&self, nodes: Vec<String>) -> Access {
        Access { cluster: nodes, known: Arc::default(), members: Arc::default(), ..self.clone() }
    }

    /// Returns a copy that uses `password`, if given.
    pub fn with_password(&self, password: Option<&str>) -> Access {
        let password = password.map(str::to_owned).or_else(|| self.password.clone());
        Access { password, ..self.clone() }
    }

    /// Returns a copy with a fallback password, for use during password rotation.
    pub fn with_fallback(&self, password: Option<&str>) -> Access {
        Access { fallback: password.map(str::to_owned), ..self.clone() }
    }

    /// Returns a copy with the password file's current contents.
    pub fn refreshed(&self) -> Access {
        self.with_password(
            self.password_file.as_deref().and_then(|path| read_secret(path).ok()).as_deref(),
        )
    }

    /// Connects to a node.
    pub fn connect(&self, address: &str) -> Result<Client, ClientError> {
        self.connect_with_timeout(address, REPLY_TIMEOUT)
    }

    /// Connects to a node with a custom reply timeout.
    pub fn connect_with_timeout(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<Client, ClientError> {
        let mut client = self.connect_without_login(address, timeout)?;
        self.log_in(&mut client)?;
        match client.call(slotward_client::NAME_TOOL) {
            Ok(_) | Err(ClientError::ErrorReply(..)) => Ok(client),
            Err(error) => Err(error),
        }
    }

    /// Connects to a node or a sentinel.
    pub fn connect_without_login(
        &self,
        address: &str,
        timeout: Duration,
    ) -> Result<Client, ClientError> {
        let client = match self.tls.connect(address, timeout) {
            Err(ClientError::Unreachable(_, error)) if slotward_tls::is_name_mismatch(&error) => {
                self.learn_host_names(timeout);
                self.tls.connect(address, timeout)
            }
            outcome => outcome,
        }?;
        // The other nodes may list this one by its IP address.
        if let Some(tls) = self.tls.verifying_client() {
            tls.accept_name(host_port::host(address));
        }
        Ok(client)
    }

    /// Asks a seed for the names in the other nodes' certificates, if those are verified. A failure
    /// shows when such a node is connected to.
    fn learn_host_names(&self, timeout: Duration) {
        let ask = |seed: &String| {
            let mut client = self.tls.connect(seed, timeout).ok()?;
            self.log_in(&mut client).ok()?;
            client.text(&["CLUSTER", "NODES"]).ok()
        };
        if self.tls.verifying_client().is_some()
            && let Some(text) = self.first_seeds.iter().chain(&self.cluster).find_map(ask)
        {
            self.parse_nodes_from("", &text);
        }
    }

    /// Like [`parse_nodes_from`], and accepts the announced host names in certificates.
    fn parse_nodes_from(&self, address: &str, text: &str) -> Vec<NodeLine> {
        let lines = parse_nodes_from(address, text);
        if let Some(tls) = self.tls.verifying_client() {
            lines.iter().for_each(|line| tls.accept_name(&line.hostname));
        }
        lines
    }

    /// Authenticates if credentials are configured.
    pub fn log_in(&self, client: &mut Client) -> Result<(), ClientError> {
        let outcome = self.refreshed().send_password(client);
        let Some(fallback) = &self.fallback else { return outcome };
        match outcome.and_then(|()| client.call(&["PING"])) {
            Err(ClientError::ErrorReply(_, text)) if ErrorCode::of(&text) == ErrorCode::NoPerm => {
                Ok(())
            }
            Err(refusal @ ClientError::ErrorReply(..)) => {
                self.with_password(Some(fallback)).send_password(client).or(Err(refusal))
            }
            outcome => outcome.map(drop),
        }
    }

    fn send_password(&self, client: &mut Client) -> Result<(), ClientError> {
        match self.credentials() {
            (None, None) => Ok(()),
            (user, password) => {
                client.log_in_if_required(user.unwrap_or_default(), password.unwrap_or_default())
            }
        }
    }

    /// Connects to the first reachable node.
    pub fn connect_any(&self) -> anyhow::Result<(Client, String)> {
        let mut failures = Vec::new();
        let known = self.known.lock().clone();
        for address in self.cluster.iter().chain(&known) {
            match self.connect(address) {
                Ok(client) => return Ok((client, address.clone())),
                Err(error) => failures.push(error),
            }
        }
        ensure!(
            !failures.is_empty(),
            "no cluster specified: pass one of its nodes with --cluster HOST:PORT"
        );
        let texts: Vec<String> = failures.iter().map(ToString::to_string).collect();
        let summary = format!("cannot connect to the cluster: {}", texts.join("; "));
        Err(AllFailed { summary, causes: failures.into_iter().map(Into::into).collect() }.into())
    }

    /// Fails if the only seed is a sentinel that reports no cluster nodes.
    pub fn reject_sentinel_of_group(&self) -> anyhow::Result<()> {
        let [seed] = &self.cluster[..] else { return Ok(()) };
        let reply = self
            .connect_with_timeout(seed, PROBE_TIMEOUT)
            .and_then(|mut it| it.text(&["CLUSTER", "NODES"]));
        ensure!(
            !reply.is_ok_and(|text| text.trim().is_empty()),
            "{seed} is a sentinel that knows no cluster; for a group without slots, specify a data node"
        );
        Ok(())
    }

    /// Puts these nodes first in [`Access::candidates`], because a seed node may leave the cluster.
    pub fn set_members(&self, members: Vec<String>) {
        *self.members.lock() = members;
    }

    /// The nodes to query for the topology, in order.
    pub fn candidates(&self) -> Vec<String> {
        let members = self.members.lock();
        members
            .iter()
            .chain(self.cluster.iter().filter(|node| !members.contains(node)))
            .cloned()
            .collect()
    }

    /// The nodes of the last discovery, other than the seeds.
    pub fn known_nodes(&self) -> Vec<String> {
        self.known.lock().iter().filter(|node| !self.cluster.contains(node)).cloned().collect()
    }

    /// Returns the cluster's nodes as reported by the first reachable node that knows them.
    pub fn nodes(&self) -> anyhow::Result<Vec<NodeLine>> {
        let (mut client, address) = self.connect_any()?;
        let mut lines = self.parse_nodes_from(&address, &client.text(&["CLUSTER", "NODES"])?);
        // A node that is starting lists only itself, without slots.
        let is_informed =
            |lines: &[NodeLine]| lines.len() > 1 || lines.iter().any(|it| !it.slots.is_empty());
        if !is_informed(&lines) {
            let known = self.known_nodes();
            let informed =
                self.cluster.iter().chain(&known).filter(|it| **it != address).find_map(|other| {
                    let text = self.connect(other).ok()?.text(&["CLUSTER", "NODES"]).ok()?;
                    Some(self.parse_nodes_from(other, &text)).filter(|lines| is_informed(lines))
                });
            let Some(informed) = informed else {
                // This fails while the node is loading.
                return match client.call(&["PING"]) {
                    Err(error) if error.has_code(ErrorCode::Loading) => Err(error.into()),
                    _ => Ok(lines),
                };
            };
            lines = informed;
        }
        *self.known.lock() = lines.iter().map(|line| line.address.clone()).collect();
        Ok(lines)
    }

    /// Returns the addresses of all live nodes.
    pub fn live_nodes(&self) -> anyhow::Result<Vec<String>> {
        let mut topology = self.partial_topology()?;
        if !topology.is_cluster {
            // A replica does not know the others.
            let master = topology.shards[0].master.clone();
            topology = self.with_seeds(vec![master]).partial_topology()?;
        }
        let shards = topology.shards.into_iter();
        Ok(shards.flat_map(|shard| [vec![shard.master], shard.replicas].concat()).collect())
    }

    /// Returns the current topology. Fails unless every slot has a master.
    pub fn topology(&self) -> anyhow::Result<Topology> {
        let found = self.partial_topology()?;
        found.check_full_coverage()?;
        Ok(found)
    }

    /// Returns the current topology, even if some slots have no master.
    pub fn partial_topology(&self) -> anyhow::Result<Topology> {
        let (mut client, address) = self.connect_any()?;
        let mut found = self.topology_at(&mut client, address)?;
        found.shards.retain(|shard| !shard.slots.is_empty());
        Ok(found)
    }

    /// The topology as this node reports it. Masters without slots come last.
    pub fn topology_at(&self, client: &mut Client, address: String) -> anyhow::Result<Topology> {
        let found = match client.text(&["CLUSTER", "NODES"]) {
            Ok(text) => {
                let mut lines = self.parse_nodes_from(&address, &text);
                if has_host_names(&lines) {
                    match client.call(&["CLUSTER", "SLOTS"]) {
                        Err(ClientError::ErrorReply(..)) => {}
                        slots => use_preferred_endpoints(&mut lines, &slots?),
                    }
                }
                let mut cluster = Topology::of_cluster(&lines);
                let empty = lines.iter().filter(|line| {
                    line.has_flag("master") && !line.has_flag("fail") && line.slots.is_empty()
                });
                cluster.shards.extend(empty.map(|line| Shard {
                    slots: Vec::new(),
                    master: line.address.clone(),
                    replicas: Vec::new(),
                }));
                Ok(cluster)
            }
            Err(ClientError::ErrorReply(_, text)) if KnownError::ClusterDisabled.matches(&text) => {
                let info = client.text(&["INFO", "replication"])?;
                if field(&info, "slotward_proxied").is_some() {
                    report_relay(&address);
                }
                let mut group = Topology::of_group(&address, &info)?;
                // A node that starts while its group has no master either has no upstream or no
                // epoch yet.
                let has_no_epoch = field(&info, "role") == Some("master")
                    && field(&info, "slotward_repl_log_memory").is_some()
                    && field(&info, "slotward_shard_epoch").is_none();
                if has_no_epoch || field(&info, "master_port") == Some("0") {
                    let shard = &mut group.shards[0];
                    shard.master = last_master(client, &address).unwrap_or(address.clone());
                    if has_no_epoch {
                        shard.replicas.push(address);
                    }
                    shard.replicas.retain(|replica| *replica != shard.master);
                }
                anyhow::Ok(group)
            }
            Err(error) => Err(error.into()),
        }?;
        let nodes =
            found.shards.iter().flat_map(|shard| shard.replicas.iter().chain([&shard.master]));
        *self.known.lock() = nodes.cloned().collect();
        Ok(found)
    }

    /// Returns the replica with the highest offset, or the master if no replica is connected.
    pub fn best_source(&self, shard: &Shard) -> String {
        let mut best = None;
        for address in &shard.replicas {
            let reply =
                self.connect(address).and_then(|mut client| client.text(&["INFO", "replication"]));
            let Ok(info) = reply else { continue };
            let offset =
                field(&info, "slave_repl_offset").and_then(|text| text.parse::<u64>().ok());
            if field(&info, "master_link_status") == Some("up") {
                best = best.max(Some((offset, address)));
            }
        }
        best.map_or_else(|| shard.master.clone(), |(_, address)| address.clone())
    }
}

/// A group's proxy port relays every command, so tools work through it.
fn report_relay(address: &str) {
    static REPORTED: Once = Once::new();
    REPORTED.call_once(|| {
        let _ = writeln!(
            std::io::stderr(),
            "{address} is a proxy port, and stands for the node that it leads to."
        );
    });
}

/// Parses `CLUSTER NODES` from the node at `address`. A node without peers does not know its own
/// address, so it is filled in.
fn parse_nodes_from(address: &str, text: &str) -> Vec<NodeLine> {
    let mut lines = cluster_nodes::parse(text);
    for line in lines.iter_mut().filter(|line| host_port::host(&line.address).is_empty()) {
        line.address = address.to_owned();
    }
    lines
}

/// The master that the sentinels have on record for the group of the node at this address.
fn last_master(client: &mut Client, address: &str) -> Option<String> {
    let status: serde_json::Value =
        serde_json::from_str(&client.text(&["SLOTWARD", "STATUS"]).ok()?).ok()?;
    let mut groups =
        status["shards"].as_array()?.iter().filter_map(|shard| shard["members"].as_array());
    let members = groups.find(|members| members.iter().any(|node| node["address"] == address))?;
    members[0]["address"].as_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_host_is_replaced_by_the_seed() {
        let lines = parse_nodes_from("h:1", "a :1@2 myself,master -\nb ::1:7001@2 master -");
        assert_eq!([&lines[0].address, &lines[1].address], ["h:1", "::1:7001"]);
    }

    #[test]
    fn shards_of_a_cluster_and_of_a_group() {
        let text = "bb h:7001@1 master - 0 0 1 connected 8192-16383\n\
                    cc h:7002@1 slave aa 0 0 1 connected\n\
                    dd h:7003@1 slave,fail bb 0 0 1 connected\n\
                    aa :7000@1 myself,master - 0 0 1 connected 0-8191\n";
        let shard = |slots, master: &str, replicas: &[&str]| Shard {
            slots: vec![slots],
            master: master.to_owned(),
            replicas: replicas.iter().map(|&text| text.to_owned()).collect(),
        };
        let found = Topology::of_cluster(&parse_nodes_from("x:7000", text));
        assert_eq!(
            found.shards,
            [shard((0, 8191), "x:7000", &["h:7002"]), shard((8192, 16383), "h:7001", &[])]
        );
        let info = "role:master\r\nslave0:ip=h,port=7001,state=online,offset=1,lag=0\r\n\
                    slave1:ip=h,port=7002,state=send_bulk,offset=1,lag=0\r\n";
        let found = Topology::of_group("x:1", info).unwrap();
        assert_eq!(found.shards, [shard((0, 16383), "x:1", &["h:7001"])]);
        let info = "role:slave\r\nmaster_host:h\r\nmaster_port:7\r\n";
        assert_eq!(
            Topology::of_group("x:1", info).unwrap().shards,
            [shard((0, 16383), "h:7", &["x:1"])]
        );
    }
}
