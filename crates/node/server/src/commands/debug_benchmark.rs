//! `DEBUG BENCHMARK`: workers run a command from a prepared buffer, without sockets or a load
//! generator. This shows what they cost each other, even on two cores.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotward_clients::acl::Account;
use slotward_clients::registry::Client;
use slotward_commands::{CmdError, CommandLookup, Flags};
use slotward_engine::commands::call::{CommandResult, Exec, NodeCall};
use slotward_engine::connection::Conn;
use slotward_engine::connection::batch::Batch;
use slotward_engine::connection::caller::{Caller, ReplyMode};
use slotward_engine::output::delay::Point;
use slotward_engine::pipeline::admission::Admission;
use slotward_engine::pipeline::prepare::PREFETCH_GROUP;
use slotward_engine::worker::Worker;
use slotward_keyspace::DbIndex;
use slotward_resp::{Args, CommandDecoder, encode_command};
use slotward_runtime::{clock, serial_time};
use tokio::sync::oneshot;

/// Replaced by a random number of as many digits, as in `redis-benchmark`.
const PLACEHOLDER: &[u8; 12] = b"__rand_int__";
const MILLISECONDS_MAX: i64 = 60_000;
const COMMAND_BYTES_MAX: usize = 1 << 20;
/// Pipelines between the turns of a worker's other tasks, like a round of that many clients.
const PIPELINES_PER_ROUND: usize = 16;

/// The work of each worker.
struct Workload {
    pipeline: Vec<u8>,
    /// The offsets of the placeholders, and the number of values that they take.
    placeholders: Vec<usize>,
    keys: u64,
    duration: Duration,
    db: DbIndex,
    account: Option<Arc<Account>>,
    caller: Arc<Client>,
}

/// One worker's result.
#[derive(Default)]
struct Measurement {
    commands: u64,
    errors: u64,
    /// The thread's CPU time, and the part that its other tasks used, such as replica links.
    cpu: Duration,
    other_tasks: Duration,
    /// Ticks spent appending to the replication log.
    log_ticks: u64,
}

/// `DEBUG BENCHMARK workers milliseconds keys command [arg ...]`. Replies with one map per worker.
pub(super) async fn benchmark(call: &mut NodeCall<'_>) -> CommandResult {
    let workers = call.int(2)?;
    let milliseconds = call.int(3)?;
    let keys = call.int(4)?;
    if !(1..=call.node.worker_count() as i64).contains(&workers) {
        return Err(CmdError::text("ERR workers must be between 1 and io-threads"));
    }
    if !(1..=MILLISECONDS_MAX).contains(&milliseconds) || keys < 1 {
        return Err(CmdError::text(
            "ERR milliseconds must be between 1 and 60000, and keys positive",
        ));
    }
    if call.locked.is_some() {
        return Err(CmdError::text(
            "ERR DEBUG BENCHMARK is not allowed in a transaction or script",
        ));
    }
    let pipeline = encode_pipeline(call, call.argv.from(5))?;
    let workload = Arc::new(Workload {
        placeholders: memchr::memmem::find_iter(&pipeline, PLACEHOLDER).collect(),
        pipeline,
        keys: keys as u64,
        duration: Duration::from_millis(milliseconds as u64),
        db: call.caller.db,
        account: call.caller.account.clone(),
        caller: call.caller.client.clone(),
    });
    let start = |index| {
        let (workload, (sender, receiver)) = (workload.clone(), oneshot::channel());
        call.node.spawn_on(index, move |worker| async move {
            // The receiver is dropped only at shutdown.
            let _closed = sender.send(measure(&worker, &workload).await);
        });
        receiver
    };
    let receivers: Vec<_> = (0..workers as usize).map(start).collect();
    call.reply.array(receivers.len());
    for receiver in receivers {
        let measured = receiver.await.ok().flatten();
        let measured = measured.ok_or(CmdError::text("ERR the benchmark was interrupted"))?;
        let fields = [
            ("commands", measured.commands),
            ("errors", measured.errors),
            ("cpu-usec", measured.cpu.as_micros() as u64),
            ("other-tasks-usec", measured.other_tasks.as_micros() as u64),
            ("log-usec", clock::ticks_to_micros(measured.log_ticks)),
        ];
        call.reply.map(fields.len());
        for (name, value) in fields {
            call.reply.bulk(name.as_bytes());
            call.reply.integer(value as i64);
        }
    }
    Ok(())
}

fn encode_pipeline(call: &NodeCall<'_>, argv: Args<'_>) -> Result<Vec<u8>, CmdError> {
    let is_suitable = match call.node.commands.find(argv) {
        CommandLookup::Command(id) => {
            let info = call.node.commands.info(id);
            matches!(info.exec, Exec::Data(_) | Exec::Script(_))
                && !info.flags.contains(Flags::BLOCKING)
        }
        _ => false,
    };
    if !is_suitable || argv.bytes_total() > COMMAND_BYTES_MAX {
        return Err(CmdError::text(
            "ERR expected a script or a non-blocking data command of at most 1 MiB",
        ));
    }
    let mut command = Vec::new();
    encode_command(&mut command, argv.iter());
    Ok(command.repeat(PREFETCH_GROUP))
}

/// Returns `None` if the node stops serving the workload's connection.
async fn measure(worker: &Rc<Worker>, workload: &Workload) -> Option<Measurement> {
    let node = &worker.node;
    let mut pipeline = workload.pipeline.clone();
    let mut conn = Conn::local(Caller::new(Client::unlisted(), workload.account.clone()));
    conn.caller.db = workload.db;
    conn.caller.reply_mode = ReplyMode::Off;
    let mut measured = Measurement::default();
    let errors_before = worker.stats.errors.get();
    let deadline = Instant::now() + workload.duration;
    let cpu_before = clock::thread_cpu_time();
    serial_time::start();
    // Errors would distort the result, and may mean that a script was killed.
    let goes_on = || {
        Instant::now() < deadline
            && worker.stats.errors.get() == errors_before
            && !workload.caller.is_killed()
            && !node.process.shutdown.is_requested()
    };
    while goes_on() {
        for _ in (0..PIPELINES_PER_ROUND).take_while(|_| goes_on()) {
            randomize(worker, workload, &mut pipeline);
            let mut scratch = worker.take_scratch();
            let mut batch = Batch::new(worker, &mut conn, &mut scratch, Admission::new(node));
            batch.apply_conn_options();
            batch.scratch.effects.set_event_mask(batch.admission.live.data.notify);
            batch.run(&mut pipeline, &mut CommandDecoder::default()).await.ok()?;
            batch.flush().await.ok()?;
            measured.commands += PREFETCH_GROUP as u64;
        }
        node.replication.wake();
        if node.persistence.aof.holds_replies(node.replication.offset()) {
            node.persistence.aof.wait_until_released(worker, conn.caller.last_write).await.ok()?;
        }
        Point::AfterBatch.wait(worker, None, &mut conn).await.ok()?;
        let yielded_at = clock::thread_cpu_time();
        tokio::task::yield_now().await;
        measured.other_tasks += clock::thread_cpu_time() - yielded_at;
    }
    measured.log_ticks = serial_time::stop();
    measured.cpu = clock::thread_cpu_time() - cpu_before;
    measured.errors = worker.stats.errors.get() - errors_before;
    Some(measured)
}

fn randomize(worker: &Worker, workload: &Workload, pipeline: &mut [u8]) {
    let mut random = worker.random.borrow_mut();
    for offset in &workload.placeholders {
        let mut number = random.next_u64() % workload.keys;
        for digit in pipeline[*offset..][..PLACEHOLDER.len()].iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
    }
}
