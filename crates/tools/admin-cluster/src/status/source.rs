//! Sources of the cluster status: the nodes, which relay to their sentinels, or the sentinels
//! directly.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use serde::Deserialize;
use serde_json::Value;
use slotward_admin_client::access::{Access, HEADING};
use slotward_admin_client::client::{AllFailed, Client, ClientError, any_bytes};
use slotward_resp::{ErrorCode, KnownError};

use super::report::Report;
use super::{bare, node_stats};
use crate::CALL_TIMEOUT;

/// Timeout for node statistics, so that a hung node delays the output only briefly.
const STATS_TIMEOUT: Duration = Duration::from_secs(1);

/// Time to wait for further replies after the first reply that lists shards.
const LATE_REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Default addresses: the processes that `slotward cluster up` starts.
const DEFAULT_ADDRESSES: [&str; 4] =
    ["127.0.0.1:26379", "127.0.0.1:26380", "127.0.0.1:26381", "127.0.0.1:7000"];

/// Options for querying sentinels directly instead of the nodes.
#[derive(Debug, Clone, Default, Args)]
pub struct SentinelOptions {
    /// Sentinels to query instead of the --cluster nodes; the newest topology wins
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', help_heading = HEADING)]
    sentinels: Vec<String>,
    /// The sentinels' password, if it differs from --pass
    #[arg(
        long,
        value_name = "PASSWORD",
        env = "SLOTWARD_SENTINEL_PASS",
        hide_env_values = true,
        value_parser = any_bytes(),
        help_heading = HEADING
    )]
    sentinel_pass: Option<String>,
}

impl SentinelOptions {
    /// Options without addresses.
    pub fn with_password(sentinel_pass: Option<String>) -> SentinelOptions {
        SentinelOptions { sentinels: Vec::new(), sentinel_pass }
    }

    /// The addresses from `--sentinels`.
    pub(crate) fn addresses(&self) -> &[String] {
        &self.sentinels
    }

    /// Returns the source selected by `--sentinels`, `--cluster` or the defaults.
    pub fn source(&self, access: &Access) -> Source {
        let configured =
            [&self.sentinels[..], access.seeds()].into_iter().find(|all| !all.is_empty());
        let addresses =
            configured.map_or_else(|| DEFAULT_ADDRESSES.map(str::to_owned).to_vec(), <[_]>::to_vec);
        let password = self.sentinel_pass.clone();
        Source { access: access.clone(), sentinel_password: password, addresses }
    }

    /// Without `--cluster`, finds the nodes as `status` does.
    pub fn find_nodes(&self, access: &Access) -> anyhow::Result<Access> {
        if access.has_seeds() {
            return Ok(access.clone());
        }
        let report = self.source(access).report(CALL_TIMEOUT)?;
        let nodes = report.nodes().map(|node| node.endpoint(access.uses_tls()));
        Ok(access.with_seeds(nodes.collect()))
    }

    /// Connects to a sentinel.
    pub(crate) fn connect(&self, access: &Access, address: &str) -> anyhow::Result<Client> {
        let mut client = access.connect_without_login(address, CALL_TIMEOUT)?;
        if matches!(client.call(&["PING"]), Err(error) if error.has_code(ErrorCode::NoAuth)) {
            self.source(access).log_in(&mut client)?;
        }
        Ok(client)
    }

    /// Asks the sentinel at this address who it is.
    pub(crate) fn identify(
        &self,
        access: &Access,
        address: &str,
    ) -> anyhow::Result<SentinelIdentity> {
        let status = self.connect(access, address)?.text(&["SENTINEL", "SLOTWARD-STATUS"])?;
        serde_json::from_str(&status)
            .with_context(|| format!("the sentinel {address} is too old: upgrade it"))
    }

    /// The first status that has sentinels and shards, or else the last one. A node that is starting
    /// or has left knows only itself.
    pub(crate) fn any_report(&self, access: &Access) -> anyhow::Result<Report> {
        let source = self.source(access);
        let mut last = None;
        let mut failures = Vec::new();
        for address in source.addresses.iter().chain(&access.known_nodes()) {
            let reply = source.query(address, CALL_TIMEOUT);
            match reply.and_then(|document| Ok(Report::deserialize(document)?)) {
                Ok(report) if !report.sentinels.is_empty() && !report.shards.is_empty() => {
                    return Ok(report);
                }
                Ok(report) => last = Some(report),
                Err(error) => failures.push(error),
            }
        }
        last.ok_or_else(|| source.error("state", failures))
    }

    /// Like [`SentinelOptions::any_report`], but fails without sentinels.
    pub(crate) fn managed_report(&self, access: &Access) -> anyhow::Result<Report> {
        let report = self.any_report(access)?;
        let advice = if report.has_sentinels() {
            "no sentinel answers: start them, or run `slotward cluster recover`"
        } else {
            "no sentinels manage these nodes. If the node in --cluster has left or is starting, name another"
        };
        anyhow::ensure!(!report.sentinels.is_empty(), advice);
        Ok(report)
    }

    /// Like `source`, but falls back to `nodes` if no sentinel is given.
    pub fn source_or(&self, access: &Access, nodes: Vec<String>) -> Source {
        self.source(&access.with_seeds(nodes))
    }
}

/// What a sentinel says about itself.
#[derive(Debug, Deserialize)]
pub(crate) struct SentinelIdentity {
    pub(crate) id: String,
    /// Its `zone` setting.
    pub(crate) zone: String,
    /// The name of its group, if it has one.
    pub(crate) group: Option<String>,
}

/// A source of the cluster status.
#[derive(Debug, Clone)]
pub struct Source {
    /// Connection options for nodes.
    access: Access,
    sentinel_password: Option<String>,
    /// Nodes or sentinels.
    addresses: Vec<String>,
}

/// The status as one node or sentinel returned it.
struct StatusReply {
    address: String,
    document: Value,
    report: Report,
}

impl Source {
    /// Returns a copy with these addresses.
    pub fn with_addresses(&self, addresses: &[String]) -> Source {
        Source { addresses: addresses.to_vec(), ..self.clone() }
    }

    /// Returns the report of the first address that replies within `timeout`.
    ///
    /// # Errors
    /// Fails if no address replies, listing each error.
    pub fn report(&self, timeout: Duration) -> anyhow::Result<Report> {
        serde_json::from_value(self.document(timeout)?).context("the status cannot be read")
    }

    /// Lists the reasons why the cluster is not yet available and fault tolerant.
    pub(crate) fn readiness_problems(&self) -> Vec<String> {
        match self.report(CALL_TIMEOUT) {
            Ok(report) => report.readiness_problems(),
            Err(error) => vec![format!("{error:#}")],
        }
    }

    /// Returns the status document with every node's statistics.
    pub(super) fn document_with_stats(&self, timeout: Duration) -> anyhow::Result<Value> {
        let mut document = self.newest_document(timeout)?;
        node_stats::add(&mut document, &self.access, STATS_TIMEOUT);
        Ok(document)
    }

    /// Returns the report with the newest topology among the replies within `timeout`.
    ///
    /// # Errors
    /// Fails if there is no reply, listing each error.
    pub fn newest_report(&self, timeout: Duration) -> anyhow::Result<Report> {
        serde_json::from_value(self.newest_document(timeout)?).context("the status cannot be read")
    }

    /// Like [`Source::newest_report`], but also returns the address that sent the report.
    pub(crate) fn newest_with_address(
        &self,
        timeout: Duration,
    ) -> anyhow::Result<(Report, String)> {
        self.newest(timeout).map(|reply| (reply.report, reply.address))
    }

    /// Moves the address with the newest topology to the front.
    pub(crate) fn newest_first(mut self, timeout: Duration) -> Source {
        if self.addresses.len() > 1
            && let Ok(newest) = self.newest(timeout)
        {
            self.addresses.sort_by_key(|address| *address != newest.address);
        }
        self
    }

    fn newest_document(&self, timeout: Duration) -> anyhow::Result<Value> {
        let StatusReply { address, mut document, report } = self.newest(timeout)?;
        if !report.shards.is_empty() {
            return Ok(document);
        }
        // The cluster is new, or this sentinel has lost its data directory. Older nodes relay an
        // arbitrary sentinel's reply.
        let sentinels = self.sentinels_of(&address, timeout).unwrap_or_default();
        if let Ok(other) = self.with_addresses(&sentinels).newest(timeout)
            && !other.report.shards.is_empty()
        {
            return Ok(other.document);
        }
        let registered = report.unassigned.iter().filter(|node| node.state == "online").take(1);
        let registered = registered.map(|node| node.endpoint(self.access.uses_tls()));
        let query = |node| bare::document(&self.access.with_seeds(vec![node])).ok();
        let node_view = [address].into_iter().chain(registered).find_map(query);
        if let Some(node_view) = node_view.filter(|it| it["slots_assigned"] != 0) {
            bare::add_shards(&mut document, node_view);
        }
        Ok(document)
    }

    /// The sentinels that the node at this address is configured with.
    fn sentinels_of(&self, node: &str, timeout: Duration) -> Option<Vec<String>> {
        let mut client = self.access.connect_with_timeout(node, timeout).ok()?;
        let reply = client.call(&["CONFIG", "GET", "sentinels"]).ok()?;
        Some(sentinel_addresses(reply.as_array()?.get(1)?.as_str()?).collect())
    }

    /// Queries all addresses concurrently. Among equally new replies, the first address wins.
    fn newest(&self, timeout: Duration) -> anyhow::Result<StatusReply> {
        let (sender, receiver) = mpsc::channel();
        for (index, address) in self.addresses.iter().cloned().enumerate() {
            let source = self.with_addresses(&[]);
            let sender = sender.clone();
            let query = move || {
                let reply = source.query(&address, timeout).and_then(|document| {
                    let report = Report::deserialize(&document);
                    let report = report.context("the status cannot be read")?;
                    Ok(StatusReply { address, document, report })
                });
                // The receiver is gone if this reply is late.
                let _ = sender.send((index, reply));
            };
            thread::Builder::new()
                .spawn(query)
                .context("cannot spawn a thread to query the status")?;
        }
        drop(sender);
        let mut results = Vec::new();
        let mut deadline = None::<Instant>;
        // Every query has a timeout, so this loop terminates.
        while let Some((index, reply)) = match deadline {
            Some(with_addresses) => {
                receiver.recv_timeout(with_addresses.saturating_duration_since(Instant::now())).ok()
            }
            None => receiver.recv().ok(),
        } {
            if reply.as_ref().is_ok_and(|reply| !reply.report.shards.is_empty()) {
                deadline.get_or_insert_with(|| Instant::now() + LATE_REPLY_TIMEOUT);
            }
            results.push((index, reply));
        }
        results.sort_by_key(|(index, _)| *index);
        let mut replies = Vec::new();
        let mut failures = Vec::new();
        for (_, result) in results {
            match result {
                Ok(reply) => replies.push(reply),
                Err(error) => failures.push(error),
            }
        }
        let newest = replies.into_iter().rev().max_by_key(|reply| reply.report.recency());
        newest.ok_or_else(|| self.error("state", failures))
    }

    /// Returns the raw status document from the first address that replies.
    fn document(&self, timeout: Duration) -> anyhow::Result<Value> {
        let mut failures = Vec::new();
        for address in &self.addresses {
            match self.query(address, timeout) {
                Ok(document) => return Ok(document),
                Err(error) => failures.push(error),
            }
        }
        Err(self.error("state", failures))
    }

    /// Combines the errors of all addresses.
    pub(crate) fn error(&self, subject: &str, causes: Vec<anyhow::Error>) -> anyhow::Error {
        let is_unreachable = |error: &anyhow::Error| {
            matches!(error.downcast_ref(), Some(ClientError::Unreachable(..)))
        };
        let is_absent = self.addresses == DEFAULT_ADDRESSES && causes.iter().all(is_unreachable);
        let advice = if is_absent { ". Specify a node with --cluster HOST:PORT" } else { "" };
        let texts: Vec<String> = causes.iter().map(|error| format!("{error:#}")).collect();
        let summary = format!("cannot read the cluster's {subject}: {}{advice}", texts.join("; "));
        AllFailed { summary, causes }.into()
    }

    /// The addresses to query, in order.
    pub(crate) fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Sends `sentinel_command` or `node_command`, depending on what runs at the address.
    pub(crate) fn call_sentinel_or_node(
        &self,
        address: &str,
        timeout: Duration,
        sentinel_command: &[&str],
        node_command: &[&str],
    ) -> Result<String, ClientError> {
        let mut client = self.access.connect_without_login(address, timeout)?;
        let mut reply = client.text(sentinel_command);
        if matches!(&reply, Err(error) if error.has_code(ErrorCode::NoAuth)) {
            self.log_in(&mut client)?;
            reply = client.text(sentinel_command);
        }
        if matches!(&reply, Err(error) if error.is(KnownError::UnknownCommand)) {
            self.access.log_in(&mut client)?;
            reply = client.text(node_command);
        }
        reply
    }

    /// Fetches the status from a sentinel or a node.
    fn query(&self, address: &str, timeout: Duration) -> anyhow::Result<Value> {
        let sentinel_command = ["SENTINEL", "SLOTWARD-STATUS"];
        let node_command = ["SLOTWARD", "STATUS"];
        let reply = self.call_sentinel_or_node(address, timeout, &sentinel_command, &node_command);
        // Non-Slotward servers, standalone nodes, and nodes whose sentinels are down.
        if let Err(error) = &reply
            && (error.is(KnownError::Unsupported)
                || error.is(KnownError::NoSentinels)
                || error.has_code(ErrorCode::NoQuorum))
        {
            let mut document = bare::document(&self.access.with_seeds(vec![address.to_owned()]))?;
            document["sentinels_silent"] = error.has_code(ErrorCode::NoQuorum).into();
            return Ok(document);
        }
        serde_json::from_str(&reply?)
            .with_context(|| format!("{address} returned an invalid status"))
    }

    /// Authenticates to a sentinel, which may have a password but no users.
    fn log_in(&self, client: &mut Client) -> Result<(), ClientError> {
        if let Some(password) = &self.sentinel_password {
            return client.log_in("", password);
        }
        match (self.access.log_in(client), self.access.credentials()) {
            (Err(_), (Some(_), Some(password))) => client.log_in("", password),
            (outcome, _) => outcome,
        }
    }
}

/// Extracts the client addresses from a `sentinels` setting, whose entries are
/// `HOST:PORT[@GRPC_PORT]`.
pub(crate) fn sentinel_addresses(setting: &str) -> impl Iterator<Item = String> {
    let address = |entry: &str| entry.split_once('@').map_or(entry, |(it, _)| it).to_owned();
    setting.split_whitespace().map(address)
}
