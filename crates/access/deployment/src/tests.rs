//! The routing policy, on fixed traces.

use std::collections::VecDeque;
use std::time::Duration;

use slotward_resp::{ReplyDecoder, Value};
use slotward_types::slot_of;

use super::probe::Findings;
use super::routing::REDIRECTS_MAX;
use super::*;

const BROKEN: &str = "the connection broke";
const UNREACHABLE: &str = "unreachable";

/// Replies from a script, and records what was sent where.
#[derive(Default)]
struct Script {
    replies: VecDeque<&'static str>,
    /// Connections to this node fail.
    down: &'static str,
    declines_redirects: bool,
    /// What the next retry discovers.
    next_topology: Option<Topology>,
    writes_ahead: bool,
    trace: Vec<String>,
}

impl Connector for Script {
    type Link = String;
    type Error = &'static str;

    async fn open(&mut self, address: &str) -> Result<String, &'static str> {
        if address == self.down { Err(UNREACHABLE) } else { Ok(address.to_owned()) }
    }

    fn write_ahead(&mut self, link: &mut String, _: &[u8]) -> Result<(), &'static str> {
        self.trace.extend(self.writes_ahead.then(|| format!("write to {link}")));
        Ok(())
    }

    async fn exchange(
        &mut self,
        address: &str,
        _: &mut String,
        commands: &[u8],
        count: usize,
    ) -> Result<Vec<Value>, &'static str> {
        let mut decoder = ReplyDecoder::new(1 << 10);
        decoder.buffer_mut().extend_from_slice(commands);
        let mut lines = Vec::new();
        while let Some(command) = decoder.decode().unwrap() {
            let words = command.as_array().unwrap().iter().filter_map(Value::as_str);
            lines.push(Vec::from_iter(words).join(" "));
        }
        assert_eq!(lines.len(), count);
        self.trace.push(format!("{address} {}", lines.join(", ")));
        (0..count).map(|_| self.replies.pop_front().map(reply).ok_or(BROKEN)).collect()
    }

    async fn follow(&mut self, redirect: &Redirect) -> Result<Option<String>, &'static str> {
        Ok((!self.declines_redirects).then(|| redirect.address.clone()))
    }

    async fn prepare_retry(
        &mut self,
        delay: Duration,
        _: &Topology,
    ) -> Result<Option<Topology>, &'static str> {
        self.trace.push(format!("wait {delay:?}"));
        Ok(self.next_topology.take())
    }

    fn as_reply(error: &Error<&'static str>) -> Option<String> {
        (*error == Error::Connector(UNREACHABLE)).then(|| "TRYAGAIN".to_owned())
    }
}

fn reply(text: &str) -> Value {
    match text.strip_prefix('-') {
        Some(error) => Value::Error(error.to_owned()),
        None => Value::Simple(text.to_owned()),
    }
}

fn single(master: &str) -> Topology {
    Topology::of_master(master.to_owned(), Vec::new())
}

/// The key `b` is on `a:1`, and the key `a` on `b:1`.
fn two_shards() -> Topology {
    let shard = |range, master: &str| Shard {
        slots: vec![range],
        master: master.to_owned(),
        replicas: Vec::new(),
    };
    let shards = vec![shard((0, 8191), "a:1"), shard((8192, 16383), "b:1")];
    Topology { is_cluster: true, shards }
}

fn patient() -> Policy {
    Policy { retry_timeout: Duration::from_secs(3600), ..Policy::default() }
}

fn scripted(policy: Policy, replies: &[&'static str]) -> Deployment<Script> {
    let script = Script { replies: replies.iter().copied().collect(), ..Script::default() };
    let mut deployment = Deployment::new(script, policy);
    deployment.set_topology(single("a:1"));
    deployment
}

/// A command that consists of its key.
fn request(key: &str) -> Request {
    Request::new(key.as_bytes(), &[key.as_bytes()])
}

fn run(nodes: &mut Deployment<Script>, keys: &[&str]) -> Result<Vec<Value>, Error<&'static str>> {
    block_on(nodes.run(0, &Vec::from_iter(keys.iter().copied().map(request))))
}

#[test]
fn only_redirected_requests_are_sent_again_and_replies_keep_their_order() {
    let mut nodes = scripted(patient(), &["-MOVED 1 c:1", "Y", "-ASK 2 :2", "OK", "Z", "X"]);
    assert_eq!(run(&mut nodes, &["x", "y", "z"]), Ok(["X", "Y", "Z"].map(reply).to_vec()));
    assert_eq!(nodes.connector.trace, ["a:1 x, y, z", "a:2 ASKING, z", "c:1 x"]);
}

#[test]
fn moved_counts_until_the_next_topology_and_ask_does_not() {
    let mut nodes = scripted(patient(), &["-MOVED 3300 c:1", "-ASK 15495 d:1", "B", "OK", "A"]);
    run(&mut nodes, &["b", "a"]).unwrap();
    assert_eq!(nodes.master_of(slot_of(b"b")), Some("c:1"));
    assert_eq!(nodes.master_of(slot_of(b"a")), Some("a:1"));
    nodes.set_topology(single("a:1"));
    assert_eq!(nodes.master_of(slot_of(b"b")), Some("a:1"));
}

#[test]
fn rejected_request_returns_to_the_owner_after_a_growing_delay() {
    let mut nodes = scripted(patient(), &["-ASK 1 b:1", "OK", "-TRYAGAIN", "-CLUSTERDOWN", "OK"]);
    assert_eq!(run(&mut nodes, &["x"]), Ok(vec![reply("OK")]));
    let want = ["a:1 x", "b:1 ASKING, x", "wait 5ms", "a:1 x", "wait 10ms", "a:1 x"];
    assert_eq!(nodes.connector.trace, want);
}

#[test]
fn declined_redirect_is_retried_with_a_new_topology() {
    let mut nodes = scripted(patient(), &["-MOVED 1 c:1", "OK"]);
    nodes.connector.declines_redirects = true;
    nodes.connector.next_topology = Some(single("b:1"));
    assert_eq!(run(&mut nodes, &["x"]), Ok(vec![reply("OK")]));
    assert_eq!(nodes.connector.trace, ["a:1 x", "wait 5ms", "b:1 x"]);
}

#[test]
fn unreachable_master_is_retried_without_repeating_the_other_requests() {
    let mut nodes = scripted(patient(), &["B", "A"]);
    nodes.set_topology(two_shards());
    nodes.connector.down = "b:1";
    nodes.connector.next_topology = Some(single("c:1"));
    assert_eq!(run(&mut nodes, &["a", "b"]), Ok(["A", "B"].map(reply).to_vec()));
    assert_eq!(nodes.connector.trace, ["a:1 b", "wait 5ms", "c:1 a"]);
}

#[test]
fn request_that_may_have_run_is_not_repeated() {
    let mut nodes = scripted(patient(), &["-UNCONFIRMED"]);
    assert_eq!(run(&mut nodes, &["x"]), Ok(vec![reply("-UNCONFIRMED")]));
    assert_eq!(run(&mut nodes, &["y"]), Err(Error::Connector(BROKEN)));
    assert_eq!(nodes.connector.trace, ["a:1 x", "a:1 y"]);
    assert!(nodes.broken().contains("a:1") && !nodes.is_connected("a:1"));
}

#[test]
fn endless_redirects_end_with_the_last_one() {
    let mut nodes = scripted(Policy::default(), &["-MOVED 1 a:1"; 9]);
    assert_eq!(run(&mut nodes, &["x"]), Ok(vec![reply("-MOVED 1 a:1")]));
    assert_eq!(nodes.connector.trace.len(), REDIRECTS_MAX + 1);
}

#[test]
fn reply_that_ends_the_call_stops_the_redirects() {
    let policy = Policy { ends_call: Some(|text| text == "LOADING"), ..Policy::default() };
    let mut nodes = scripted(policy, &["-MOVED 1 c:1", "-LOADING"]);
    let refusal = Refusal { address: "a:1".to_owned(), text: "LOADING".to_owned() };
    assert_eq!(run(&mut nodes, &["x", "y"]), Err(Error::Refused(refusal)));
    assert_eq!(nodes.connector.trace, ["a:1 x, y"]);
}

#[test]
fn concurrent_failure_closes_every_connection_with_unread_replies() {
    let mut nodes = scripted(Policy { is_concurrent: true, ..Policy::default() }, &[]);
    nodes.set_topology(two_shards());
    nodes.connector.writes_ahead = true;
    assert_eq!(run(&mut nodes, &["a", "b"]), Err(Error::Connector(BROKEN)));
    assert_eq!(nodes.connector.trace, ["write to a:1", "write to b:1", "a:1 b"]);
    assert!(nodes.take_links().is_empty());
}

#[test]
fn aborted_transaction_has_the_reply_that_aborted_it() {
    let mut nodes = scripted(Policy::default(), &["OK", "-OOM", "-EXECABORT", "Y"]);
    let requests = [Request::transaction(b"x", [request("x")]), request("y")];
    assert_eq!(block_on(nodes.run(0, &requests)), Ok(["-OOM", "Y"].map(reply).to_vec()));
    assert_eq!(nodes.connector.trace, ["a:1 MULTI, x, EXEC, y"]);
}

#[test]
fn commands_do_not_follow_a_rejected_multi_that_is_awaited() {
    let mut nodes = scripted(Policy { awaits_preamble: true, ..Policy::default() }, &["-NOPERM"]);
    let requests = [Request::transaction(b"x", [request("x")])];
    assert_eq!(block_on(nodes.run(0, &requests)), Ok(vec![reply("-NOPERM")]));
    assert_eq!(nodes.connector.trace, ["a:1 MULTI"]);
}

#[test]
fn nothing_runs_in_the_wrong_database() {
    let mut nodes = scripted(patient(), &["-ERR", "OK", "QUEUED", "QUEUED", "OK", "OK", "Y"]);
    assert!(matches!(block_on(nodes.run(1, &[request("x")])), Err(Error::Select { db: 1, .. })));
    let transaction = Request::transaction(b"x", [Request::select(2), request("x")]);
    block_on(nodes.run(0, &[transaction, request("y")])).unwrap();
    let want = ["a:1 SELECT 1", "a:1 MULTI", "a:1 SELECT 2, x, EXEC", "a:1 SELECT 0", "a:1 y"];
    assert_eq!(nodes.connector.trace, want);
}

#[test]
fn idle_master_is_pinged() {
    let policy = Policy { keepalive: Some(Duration::ZERO), ..Policy::default() };
    let mut nodes = scripted(policy, &["B", "PONG", "A"]);
    nodes.set_topology(two_shards());
    run(&mut nodes, &["b"]).unwrap();
    run(&mut nodes, &["a"]).unwrap();
    assert_eq!(nodes.connector.trace, ["a:1 b", "a:1 PING", "b:1 a"]);
}

#[test]
fn only_a_call_at_a_given_node_needs_no_topology() {
    let mut nodes = scripted(patient(), &["X"]);
    nodes.set_topology(Topology::default());
    assert_eq!(run(&mut nodes, &["x"]), Err(Error::NoMaster(slot_of(b"x"))));
    assert_eq!(block_on(nodes.run_at("c:1", &[request("x")])), Ok(vec![reply("X")]));
    assert_eq!(nodes.connector.trace, ["c:1 x"]);
}

#[test]
fn probes_show_the_owners_and_an_importing_node() {
    let slots = Vec::from_iter(Slot::all().take(3));
    let mut findings = Findings::default();
    let replies = ["-MOVED 0 c:1", "-ASK 1 b:1", "0"].map(reply).to_vec();
    findings.add("a:1", &slots, replies).unwrap();
    assert!(findings.add("a:1", &slots, vec![reply("-CLUSTERDOWN")]).is_err());
    let want: [(&[(u16, u16)], &str); 3] = [(&[(0, 0)], "c:1"), (&[(1, 2)], "a:1"), (&[], "b:1")];
    assert_eq!(Vec::from_iter(findings.into_topology().owners()), want);
}
