//! Routing against scripted nodes.

use std::collections::VecDeque;

use super::*;

/// Replies from a script, and records what was sent where.
#[derive(Default)]
struct Script {
    replies: VecDeque<&'static str>,
    retry_timeout: Duration,
    sent: Vec<String>,
}

impl Transport for Script {
    type Request = &'static str;
    type Error = &'static str;

    fn owner(&self, _: &&'static str) -> Result<Cow<'_, str>, &'static str> {
        Ok("a:1".into())
    }

    async fn send(
        &mut self,
        pipelines: &[Pipeline<'_, &'static str>],
    ) -> Result<Vec<Value>, &'static str> {
        let mut replies = Vec::new();
        for Pipeline { address, requests } in pipelines {
            for queued in requests {
                let asking = if queued.is_asking { "ASKING " } else { "" };
                self.sent.push(format!("{asking}{} to {address}", queued.request));
                replies.push(reply(self.replies.pop_front().ok_or("the connection broke")?));
            }
        }
        Ok(replies)
    }

    fn retry_timeout(&self) -> Duration {
        self.retry_timeout
    }

    async fn prepare_retry(&mut self, delay: Duration) -> Result<(), &'static str> {
        self.sent.push(format!("wait {delay:?}"));
        Ok(())
    }
}

fn reply(text: &str) -> Value {
    match text.strip_prefix('-') {
        Some(error) => Value::Error(error.to_owned()),
        None => Value::Simple(text.to_owned()),
    }
}

fn patient(replies: &[&'static str]) -> Script {
    let retry_timeout = Duration::from_secs(3600);
    Script { replies: replies.iter().copied().collect(), retry_timeout, sent: Vec::new() }
}

#[test]
fn only_redirected_requests_are_sent_again_and_replies_keep_their_order() {
    let mut nodes = patient(&["-MOVED 1 c:1", "Y", "-ASK 2 :2", "Z", "X"]);
    let replies = route_blocking(&mut nodes, &["x", "y", "z"]);
    assert_eq!(replies, Ok(["X", "Y", "Z"].map(reply).to_vec()));
    assert_eq!(nodes.sent, ["x to a:1", "y to a:1", "z to a:1", "ASKING z to a:2", "x to c:1"]);
}

#[test]
fn rejected_request_returns_to_the_owner_after_a_growing_delay() {
    let mut nodes = patient(&["-ASK 1 b:1", "-TRYAGAIN", "-CLUSTERDOWN", "OK"]);
    assert_eq!(route_blocking(&mut nodes, &["x"]), Ok(vec![reply("OK")]));
    let want = ["x to a:1", "ASKING x to b:1", "wait 5ms", "x to a:1", "wait 10ms", "x to a:1"];
    assert_eq!(nodes.sent, want);
}

#[test]
fn request_that_may_have_run_is_not_repeated() {
    let mut nodes = patient(&["-UNCONFIRMED"]);
    assert_eq!(route_blocking(&mut nodes, &["x"]), Ok(vec![reply("-UNCONFIRMED")]));
    assert_eq!(route_blocking(&mut nodes, &["y"]), Err("the connection broke"));
    assert_eq!(nodes.sent, ["x to a:1", "y to a:1"]);
}

#[test]
fn endless_redirects_end_with_the_last_one() {
    let mut nodes = Script { replies: ["-MOVED 1 a:1"; 9].into(), ..Script::default() };
    assert_eq!(route_blocking(&mut nodes, &["x"]), Ok(vec![reply("-MOVED 1 a:1")]));
    assert_eq!(nodes.sent.len(), REDIRECTS_MAX + 1);
}

#[test]
fn aborted_transaction_has_the_reply_that_aborted_it() {
    let get = || Request::new(b"k", &[b"GET", b"k"]);
    let transaction = Request::transaction(b"k", [get()]);
    let single = get();
    let requests = vec![
        Queued { request: &transaction, is_asking: false, index: 0 },
        Queued { request: &single, is_asking: true, index: 1 },
    ];
    let pipeline = Pipeline { address: "a:1".to_owned(), requests };
    let replies = ["OK", "-MOVED 1 b:1", "-EXECABORT", "-BUSY", "value"].map(reply);
    assert_eq!(pipeline.reply_count(), replies.len());
    assert_eq!(pipeline.outcomes(replies.to_vec()), ["-MOVED 1 b:1", "value"].map(reply));
}
