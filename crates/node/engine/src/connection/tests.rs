//! Whole commands, from their bytes to their replies and the replication log.

use std::rc::Rc;

use slotward_clients::registry::Client;
use slotward_replication::LogReader;
use slotward_resp::{CommandDecoder, Value, decode_value, encode_command};
use slotward_types::ReplId;

use super::Conn;
use super::batch::Batch;
use super::caller::Caller;
use crate::pipeline::admission::Admission;
use crate::testing;
use crate::worker::Worker;

/// A worker, and a reader of its node's log.
struct Engine {
    worker: Rc<Worker>,
    log: LogReader,
}

impl Engine {
    fn new() -> Engine {
        let node = testing::node(&[]);
        node.persistence.loading.end();
        let (log, _) = node.replication.attach_reader(ReplId::from_bytes([1; 20]));
        Engine { worker: Worker::new(&node, 0), log }
    }

    fn caller(&self) -> Conn {
        Conn::local(Caller::new(Client::unlisted(), self.worker.node.acl.implicit_account()))
    }

    /// Runs commands whose words are separated by `|` as one pipeline. Returns the replies, after
    /// that of a wait which has ended.
    fn run(&self, conn: &mut Conn, commands: &[&str]) -> String {
        let mut input = Vec::new();
        for command in commands {
            encode_command(&mut input, command.split('|').map(str::as_bytes).collect::<Vec<_>>());
        }
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().build_local(Default::default()).unwrap();
        runtime.block_on(async {
            let unblocked = conn.session.blocked.as_ref().and_then(|it| it.command().take_reply());
            let mut scratch = self.worker.take_scratch();
            let admission = Admission::new(&self.worker.node);
            let mut batch = Batch::new(&self.worker, conn, &mut scratch, admission);
            if let Some(reply) = unblocked {
                batch.conn.session.blocked = None;
                batch.context().deliver(reply).unwrap();
            }
            batch.run(&mut input, &mut CommandDecoder::default()).await.unwrap();
            batch.flush().await.unwrap();
            let replies = String::from_utf8_lossy(scratch.reply.as_bytes()).replace("\r\n", " ");
            scratch.reply.truncate(0);
            replies.trim_end().to_owned()
        })
    }

    /// The commands that have entered the log since the last call, without `SELECT`.
    fn logged(&mut self) -> Vec<String> {
        let mut bytes = Vec::new();
        self.log.read(usize::MAX, &mut bytes).unwrap();
        let mut rest = &bytes[..];
        let mut commands = Vec::new();
        while let Some((command, len)) = decode_value(rest).unwrap() {
            let words: Vec<_> =
                command.as_array().unwrap().iter().filter_map(Value::as_str).collect();
            commands.push(words.join("|"));
            rest = &rest[len..];
        }
        commands.retain(|command| !command.starts_with("SELECT"));
        commands
    }
}

#[test]
fn a_write_is_logged_and_a_read_is_not() {
    let mut engine = Engine::new();
    assert_eq!(engine.run(&mut engine.caller(), &["SET|a|1", "GET|a"]), "+OK $1 1");
    assert_eq!(engine.logged(), ["SET|a|1"]);
}

#[test]
fn a_transaction_reaches_the_log_as_a_whole() {
    let mut engine = Engine::new();
    let mut conn = engine.caller();
    assert_eq!(engine.run(&mut conn, &["MULTI", "SET|a|1", "INCR|b"]), "+OK +QUEUED +QUEUED");
    assert_eq!(engine.logged(), [""; 0]);
    assert_eq!(engine.run(&mut conn, &["EXEC"]), "*2 +OK :1");
    assert_eq!(engine.logged(), ["MULTI", "SET|a|1", "INCR|b", "EXEC"]);
}

#[test]
fn another_callers_write_aborts_a_watching_transaction() {
    let mut engine = Engine::new();
    let mut conn = engine.caller();
    engine.run(&mut conn, &["WATCH|a", "MULTI", "SET|a|mine"]);
    engine.run(&mut engine.caller(), &["SET|a|theirs"]);
    assert_eq!(engine.run(&mut conn, &["EXEC"]), "*-1");
    assert_eq!(engine.logged(), ["SET|a|theirs"]);
}

#[test]
fn a_script_is_logged_as_its_effects() {
    let mut engine = Engine::new();
    let script = "EVAL|redis.call('SET', KEYS[1], 1) return redis.call('INCR', 'b')|1|a";
    assert_eq!(engine.run(&mut engine.caller(), &[script]), ":1");
    assert_eq!(engine.logged(), ["MULTI", "SET|a|1", "INCR|b", "EXEC"]);
}

#[test]
fn a_writer_serves_blocked_callers_in_order() {
    let mut engine = Engine::new();
    let (mut first, mut second) = (engine.caller(), engine.caller());
    assert_eq!(engine.run(&mut first, &["BLPOP|list|0"]), "");
    assert_eq!(engine.run(&mut second, &["BLPOP|list|0"]), "");
    assert_eq!(engine.run(&mut engine.caller(), &["RPUSH|list|x", "LLEN|list"]), ":1 :0");
    assert_eq!(engine.logged(), ["RPUSH|list|x", "LPOP|list"]);
    assert_eq!(engine.run(&mut first, &[]), "*2 $4 list $1 x");
    assert_eq!(engine.run(&mut second, &[]), "");
    assert!(second.session.blocked.is_some());
}
