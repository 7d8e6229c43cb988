//! `SLOWLOG`, `COMMANDLOG`, `LATENCY`, `MONITOR`, `HOTKEYS`.

use slotward_clients::observe::hot_keys::{HotKeysConfig, Metric, Session};
use slotward_clients::observe::{Cost, latency, process_cpu_time};
use slotward_commands::{Arg, CmdError, Command, Flags, Group, parse_integer};
use slotward_engine::commands::call::{CommandResult, Handler, NodeCall, NodeCommand};
use slotward_engine::commands::rows::{ADMIN, ANYTIME, container, help, row};
use slotward_resp::Reply;
use slotward_runtime::clock;
use slotward_types::{Millis, Slot};

const fn server(
    name: &'static str,
    arity: i16,
    flags: Flags,
    since: &'static str,
    summary: &'static str,
) -> Command {
    row(name, arity, flags, Group::Server, since, summary)
}

const fn with_args(row: Command, args: &'static [Arg]) -> Command {
    Command { args, ..row }
}

const LOG_FLAGS: Flags = Flags::ADMIN.union(ANYTIME);
const HOTKEYS_FLAGS: Flags = Flags::ADMIN.union(Flags::NOSCRIPT);
const LOG_TYPE: Arg = Arg::one_of(
    "type",
    &[
        Arg::word("slow", "SLOW"),
        Arg::word("large-request", "LARGE-REQUEST"),
        Arg::word("large-reply", "LARGE-REPLY"),
    ],
);

/// The command table rows.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand::new(
        server("monitor", 1, ADMIN, "1.0.0", "Streams commands as the node executes them."),
        Handler::Immediate(monitor),
    ),
    NodeCommand::container(
        container("slowlog", Group::Server, "2.2.12", "Inspects or clears the slow log."),
        SLOWLOG,
    ),
    NodeCommand::container(
        container(
            "commandlog",
            Group::Server,
            "8.1.0",
            "Inspects or clears the logs of slow commands, large requests and large replies.",
        ),
        COMMANDLOG,
    ),
    NodeCommand::container(
        container("latency", Group::Server, "2.8.13", "Inspects latency spikes and histograms."),
        LATENCY,
    ),
    NodeCommand::container(
        container(
            "hotkeys",
            Group::Server,
            "8.6.0",
            "Finds the keys that use the most CPU time or bandwidth.",
        ),
        HOTKEYS,
    ),
];

const SLOWLOG: &[NodeCommand] = &[
    NodeCommand::new(
        with_args(
            server("get", -2, LOG_FLAGS, "2.2.12", "Lists the most recent slow commands.")
                .with_tips(&["request_policy:all_nodes", "nondeterministic_output"]),
            &[Arg::integer("count").optional()],
        ),
        Handler::Immediate(slowlog_get),
    ),
    NodeCommand::new(
        server("len", 2, LOG_FLAGS, "2.2.12", "Returns the slow log's length.").with_tips(&[
            "request_policy:all_nodes",
            "response_policy:agg_sum",
            "nondeterministic_output",
        ]),
        Handler::Immediate(|call| log_len(call, Cost::Time)),
    ),
    NodeCommand::new(
        server("reset", 2, LOG_FLAGS, "2.2.12", "Clears the slow log.")
            .with_tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
        Handler::Immediate(|call| log_reset(call, Cost::Time)),
    ),
    NodeCommand::new(
        server("help", 2, ANYTIME, "6.2.0", "Lists the subcommands."),
        Handler::Immediate(|call| {
            help(call, "SLOWLOG", &["GET [<count>]", "LEN", "RESET"]);
            Ok(())
        }),
    ),
];

const COMMANDLOG: &[NodeCommand] = &[
    NodeCommand::new(
        with_args(
            server("get", 4, LOG_FLAGS, "8.1.0", "Lists the most recent entries of a command log.")
                .with_tips(&["request_policy:all_nodes", "nondeterministic_output"]),
            &[Arg::integer("count"), LOG_TYPE],
        ),
        Handler::Immediate(commandlog_get),
    ),
    NodeCommand::new(
        with_args(
            server("len", 3, LOG_FLAGS, "8.1.0", "Returns a command log's length.").with_tips(&[
                "request_policy:all_nodes",
                "response_policy:agg_sum",
                "nondeterministic_output",
            ]),
            &[LOG_TYPE],
        ),
        Handler::Immediate(|call| parse_log_type(call, 2).and_then(|cost| log_len(call, cost))),
    ),
    NodeCommand::new(
        with_args(
            server("reset", 3, LOG_FLAGS, "8.1.0", "Clears a command log.")
                .with_tips(&["request_policy:all_nodes", "response_policy:all_succeeded"]),
            &[LOG_TYPE],
        ),
        Handler::Immediate(|call| parse_log_type(call, 2).and_then(|cost| log_reset(call, cost))),
    ),
    NodeCommand::new(
        server("help", 2, ANYTIME, "8.1.0", "Lists the subcommands."),
        Handler::Immediate(|call| {
            const FORMS: &[&str] = &[
                "GET <count> slow|large-request|large-reply",
                "LEN slow|large-request|large-reply",
                "RESET slow|large-request|large-reply",
            ];
            help(call, "COMMANDLOG", FORMS);
            Ok(())
        }),
    ),
];

const LATENCY: &[NodeCommand] = &[
    NodeCommand::new(
        server("latest", 2, ADMIN, "2.8.13", "Lists each event's most recent latency spike.")
            .with_tips(&[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ]),
        Handler::Immediate(latency_latest),
    ),
    NodeCommand::new(
        with_args(
            server("history", 3, ADMIN, "2.8.13", "Lists an event's latency spikes.").with_tips(&[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ]),
            &[Arg::string("event")],
        ),
        Handler::Immediate(latency_history),
    ),
    NodeCommand::new(
        with_args(
            server("reset", -2, ADMIN, "2.8.13", "Clears recorded latency spikes.")
                .with_tips(&["request_policy:all_nodes", "response_policy:agg_sum"]),
            &[Arg::string("event").optional().multiple()],
        ),
        Handler::Immediate(latency_reset),
    ),
    NodeCommand::new(
        with_args(
            server(
                "graph",
                3,
                ADMIN,
                "2.8.13",
                "Draws an event's latency spikes as an ASCII chart.",
            )
            .with_tips(&[
                "nondeterministic_output",
                "request_policy:all_nodes",
                "response_policy:special",
            ]),
            &[Arg::string("event")],
        ),
        Handler::Immediate(latency_graph),
    ),
    NodeCommand::new(
        server("doctor", 2, ADMIN, "2.8.13", "Reports likely causes of latency spikes.").with_tips(
            &["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"],
        ),
        Handler::Immediate(latency_doctor),
    ),
    NodeCommand::new(
        with_args(
            server("histogram", -2, ADMIN, "7.0.0", "Returns per-command latency histograms.")
                .with_tips(&[
                    "nondeterministic_output",
                    "request_policy:all_nodes",
                    "response_policy:special",
                ]),
            &[Arg::string("command").optional().multiple()],
        ),
        Handler::Immediate(latency_histogram),
    ),
    NodeCommand::new(
        server("help", 2, ANYTIME, "2.8.13", "Lists the subcommands."),
        Handler::Immediate(|call| {
            const FORMS: &[&str] = &[
                "LATEST",
                "HISTORY <event>",
                "GRAPH <event>",
                "DOCTOR",
                "RESET [<event> ...]",
                "HISTOGRAM [<command> ...]",
            ];
            help(call, "LATENCY", FORMS);
            Ok(())
        }),
    ),
];

const HOTKEYS: &[NodeCommand] = &[
    NodeCommand::new(
        with_args(
            server("start", -2, HOTKEYS_FLAGS, "8.6.0", "Starts tracking hot keys."),
            &[
                Arg::block(
                    "metrics",
                    &[
                        Arg::integer("count"),
                        Arg::word("cpu", "CPU").optional(),
                        Arg::word("net", "NET").optional(),
                    ],
                )
                .token("METRICS"),
                Arg::integer("k").token("COUNT").optional(),
                Arg::integer("seconds").token("DURATION").optional(),
                Arg::integer("ratio").token("SAMPLE").optional(),
                Arg::block("slots", &[Arg::integer("count"), Arg::integer("slot").multiple()])
                    .token("SLOTS")
                    .optional(),
            ],
        ),
        Handler::Immediate(hotkeys_start),
    ),
    NodeCommand::new(
        server("stop", 2, HOTKEYS_FLAGS, "8.6.0", "Stops tracking hot keys and keeps the results."),
        Handler::Immediate(hotkeys_stop),
    ),
    NodeCommand::new(
        server("reset", 2, HOTKEYS_FLAGS, "8.6.0", "Discards the hot key results."),
        Handler::Immediate(hotkeys_reset),
    ),
    NodeCommand::new(
        server("get", 2, HOTKEYS_FLAGS, "8.6.0", "Lists the hot keys."),
        Handler::Immediate(hotkeys_get),
    ),
    NodeCommand::new(
        server("help", 2, ANYTIME, "8.6.1", "Lists the subcommands."),
        Handler::Immediate(|call| {
            const FORMS: &[&str] = &[
                "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>]",
                "    [SLOTS <count> <slot> ...]",
                "STOP | RESET | GET",
            ];
            help(call, "HOTKEYS", FORMS);
            Ok(())
        }),
    ),
];

fn monitor(call: &mut NodeCall<'_>) -> CommandResult {
    if call.effects.is_scripted() || call.locked.is_some() {
        return Err(CmdError::text("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    call.node.observe.add_monitor(&call.caller.client);
    call.session.receives_pushes = true;
    call.reply.ok();
    Ok(())
}

const BAD_COUNT: CmdError = CmdError::text("ERR count should be greater than or equal to -1");

fn parse_count(number: i64) -> Result<usize, CmdError> {
    if number == -1 { Ok(usize::MAX) } else { usize::try_from(number).map_err(|_| BAD_COUNT) }
}

fn slowlog_get(call: &mut NodeCall<'_>) -> CommandResult {
    let count = match call.argv.len() {
        2 => 10,
        3 => parse_count(call.int(2)?)?,
        _ => return Err(CmdError::WrongArgCount("slowlog|get")),
    };
    call.node.observe.logs[Cost::Time as usize].write(count, call.reply);
    Ok(())
}

fn parse_log_type(call: &NodeCall<'_>, index: usize) -> Result<Cost, CmdError> {
    Cost::from_name(call.arg(index)).ok_or(CmdError::text(
        "ERR type should be one of the following: slow, large-request, large-reply",
    ))
}

fn commandlog_get(call: &mut NodeCall<'_>) -> CommandResult {
    let count = parse_count(call.int(2).map_err(|_| BAD_COUNT)?)?;
    let cost = parse_log_type(call, 3)?;
    call.node.observe.logs[cost as usize].write(count, call.reply);
    Ok(())
}

fn log_len(call: &mut NodeCall<'_>, cost: Cost) -> CommandResult {
    call.reply.integer(call.node.observe.logs[cost as usize].len() as i64);
    Ok(())
}

fn log_reset(call: &mut NodeCall<'_>, cost: Cost) -> CommandResult {
    call.node.observe.logs[cost as usize].reset();
    call.reply.ok();
    Ok(())
}

fn latency_latest(call: &mut NodeCall<'_>) -> CommandResult {
    let events = call.node.observe.latency.all();
    call.reply.array(events.len());
    for (event, series) in events {
        let last = series.samples.back().expect("a series is never empty");
        call.reply.array(4);
        call.reply.bulk(event.as_bytes());
        call.reply.integer(last.at_s);
        call.reply.integer(last.ms as i64);
        call.reply.integer(series.max_ms as i64);
    }
    Ok(())
}

fn latency_history(call: &mut NodeCall<'_>) -> CommandResult {
    let series = call.node.observe.latency.series(call.arg(2)).unwrap_or_default();
    call.reply.array(series.samples.len());
    for sample in series.samples {
        call.reply.array(2);
        call.reply.integer(sample.at_s);
        call.reply.integer(sample.ms as i64);
    }
    Ok(())
}

fn latency_reset(call: &mut NodeCall<'_>) -> CommandResult {
    let events: Vec<&[u8]> = call.argv.from(2).iter().collect();
    call.reply.integer(call.node.observe.latency.reset(&events) as i64);
    Ok(())
}

fn latency_graph(call: &mut NodeCall<'_>) -> CommandResult {
    let event = call.text(2);
    let series = call.node.observe.latency.series(event.as_bytes()).ok_or_else(|| {
        CmdError::Other(format!("ERR No samples available for event '{event}'").into())
    })?;
    let text = latency::graph(&event, &series, call.now.0 / 1000);
    call.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn latency_doctor(call: &mut NodeCall<'_>) -> CommandResult {
    let threshold = call.live.settings.latency_monitor_threshold;
    let text = latency::diagnosis(&call.node.observe.latency.all(), threshold);
    call.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// A container command selects all its subcommands.
fn latency_histogram(call: &mut NodeCall<'_>) -> CommandResult {
    let registry = call.node.commands.registry();
    let requested: Vec<String> =
        (2..call.argv.len()).map(|index| call.text(index).to_ascii_lowercase()).collect();
    let is_requested = |name: &str| {
        let container = name.split_once('|').map(|(container, _)| container);
        requested.is_empty()
            || requested
                .iter()
                .any(|requested| requested == name || Some(requested.as_str()) == container)
    };
    let mut durations = call.node.stats.durations();
    durations.retain(|(id, _)| is_requested(registry.full_name(*id)));
    call.reply.map(durations.len());
    for (id, durations) in durations {
        call.reply.bulk(registry.full_name(id).as_bytes());
        call.reply.map(2);
        call.reply.bulk(b"calls");
        call.reply.integer(durations.count() as i64);
        call.reply.bulk(b"histogram_usec");
        let steps = durations.cumulative_buckets();
        call.reply.map(steps.len());
        for (micros, count) in steps {
            call.reply.integer(micros as i64);
            call.reply.integer(count as i64);
        }
    }
    Ok(())
}

/// Reads the options of `HOTKEYS START`.
struct OptionParser<'c, 'a> {
    call: &'c NodeCall<'a>,
    at: usize,
}

impl OptionParser<'_, '_> {
    /// The number after an option, if it is in the range.
    fn number(&mut self, low: i64, high: i64, error: &'static str) -> Result<i64, CmdError> {
        let number = self.call.argv.get(self.at).ok_or(CmdError::Syntax)?;
        self.at += 1;
        parse_integer(number)
            .filter(|number| (low..=high).contains(number))
            .ok_or(CmdError::text(error))
    }

    /// Parses the requested metrics. Unknown ones are ignored, for compatibility with newer
    /// clients.
    fn metrics(&mut self) -> Result<[bool; 2], CmdError> {
        let count = self.number(1, i64::MAX, "ERR METRICS count must be positive")?;
        let mut metrics = [false; 2];
        for _ in 0..count {
            const OPTIONS: [&str; 4] = ["COUNT", "DURATION", "SAMPLE", "SLOTS"];
            let is_option = |word: &str| self.call.is_word(self.at, word);
            if self.at >= self.call.argv.len() || OPTIONS.into_iter().any(is_option) {
                return Err(CmdError::text(
                    "ERR METRICS count does not match number of metric types provided",
                ));
            }
            let metric_index =
                ["CPU", "NET"].iter().position(|word| self.call.is_word(self.at, word));
            if let Some(index) = metric_index
                && std::mem::replace(&mut metrics[index], true)
            {
                return Err(CmdError::text(match index {
                    0 => "ERR METRICS CPU defined more than once",
                    _ => "ERR METRICS NET defined more than once",
                }));
            }
            self.at += 1;
        }
        if metrics == [false; 2] {
            return Err(CmdError::text("ERR METRICS no valid metrics passed"));
        }
        Ok(metrics)
    }

    fn slots(&mut self) -> Result<Vec<Slot>, CmdError> {
        if !self.call.live.settings.cluster_enabled {
            return Err(CmdError::text("ERR SLOTS parameter cannot be used in non-cluster mode"));
        }
        let count = self.number(1, Slot::COUNT.into(), "ERR SLOTS count must be positive")?;
        let mut slots = Vec::new();
        for _ in 0..count {
            const BAD_SLOT: &str = "ERR Invalid or out of range slot";
            let slot = self.number(0, i64::from(Slot::COUNT) - 1, BAD_SLOT)?;
            slots.push(Slot::new(slot as u64).map_err(|_| CmdError::text(BAD_SLOT))?);
        }
        slots.sort_unstable();
        slots.dedup();
        Ok(slots)
    }
}

fn parse_hotkeys_config(call: &NodeCall<'_>) -> Result<HotKeysConfig, CmdError> {
    let mut options = OptionParser { call, at: 2 };
    let mut metrics = None;
    let mut config = HotKeysConfig {
        metrics: [false; 2],
        count: 10,
        duration: None,
        sample_ratio: 1,
        slots: vec![],
    };
    while let Some(option) = call.argv.get(options.at) {
        options.at += 1;
        match option.to_ascii_uppercase().as_slice() {
            b"METRICS" if metrics.is_none() => metrics = Some(options.metrics()?),
            b"COUNT" => {
                config.count =
                    options.number(1, 64, "ERR COUNT must be between 1 and 64")? as usize;
            }
            b"DURATION" => {
                let upper_bound = i64::from(u32::MAX);
                let seconds =
                    options.number(0, upper_bound, "ERR DURATION must be non-negative")? as u64;
                config.duration = (seconds > 0).then_some(Millis(seconds * 1000));
            }
            b"SAMPLE" => {
                let upper_bound = i64::from(i32::MAX);
                config.sample_ratio =
                    options.number(1, upper_bound, "ERR SAMPLE ratio must be positive")? as u64;
            }
            b"SLOTS" if config.slots.is_empty() => config.slots = options.slots()?,
            _ => return Err(CmdError::Syntax),
        }
    }
    config.metrics = metrics.ok_or(CmdError::text("ERR METRICS parameter is required"))?;
    Ok(config)
}

fn hotkeys_start(call: &mut NodeCall<'_>) -> CommandResult {
    let config = parse_hotkeys_config(call)?;
    let observe = &call.node.observe;
    let mut session = observe.hot_keys.lock();
    if session.as_ref().is_some_and(|session| session.stopped_at.is_none()) {
        return Err(CmdError::text("ERR hotkey tracking session already in progress"));
    }
    *session = Some(Session::new(config, call.now, process_cpu_time()));
    observe.watchers.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    call.reply.ok();
    Ok(())
}

fn hotkeys_stop(call: &mut NodeCall<'_>) -> CommandResult {
    let observe = &call.node.observe;
    match &mut *observe.hot_keys.lock() {
        Some(session) if session.stopped_at.is_none() => {
            observe.stop_session(session, clock::unix_now());
            call.reply.ok();
        }
        _ => call.reply.null(),
    }
    Ok(())
}

fn hotkeys_reset(call: &mut NodeCall<'_>) -> CommandResult {
    let mut session = call.node.observe.hot_keys.lock();
    if session.as_ref().is_some_and(|session| session.stopped_at.is_none()) {
        return Err(CmdError::text("ERR hotkey tracking session in progress, stop tracking first"));
    }
    *session = None;
    call.reply.ok();
    Ok(())
}

/// A field of `HOTKEYS GET`.
enum Field<'s> {
    Number(u64),
    Slots(&'s [Slot]),
    Keys(Vec<(&'s [u8], u64)>),
}

fn hotkeys_get(call: &mut NodeCall<'_>) -> CommandResult {
    let observe = &call.node.observe;
    let mut session = observe.hot_keys.lock();
    let Some(session) = &mut *session else {
        call.reply.null();
        return Ok(());
    };
    let now = clock::unix_now();
    if session.is_finished(now) {
        observe.stop_session(session, now);
    }
    let fields = session_fields(session, now.0);
    call.reply.array(1);
    call.reply.map(fields.len());
    for (name, field) in fields {
        call.reply.bulk(name.as_bytes());
        write_field(&field, call.reply);
    }
    Ok(())
}

fn session_fields(session: &Session, now_ms: i64) -> Vec<(&'static str, Field<'_>)> {
    use Field::{Keys, Number, Slots};
    let [cpu, net] = session.config.metrics;
    let micros = clock::ticks_to_micros;
    let sums = session.sums;
    let has_slots = !session.config.slots.is_empty();
    let is_sampled = session.config.sample_ratio > 1;
    let cpu_used = match session.stopped_at {
        Some(_) => session.cpu_time,
        None => std::array::from_fn(|at| process_cpu_time()[at] - session.cpu_time[at]),
    };
    let ms = |seconds: f64| Number((seconds.max(0.0) * 1000.0) as u64);
    let duration_ms = session.stopped_at.map_or(now_ms, |until| until.0) - session.started_at.0;
    let ranked = |metric| session.ranked(metric).unwrap_or_default();
    let in_micros = |keys: Vec<_>| keys.into_iter().map(|(key, sum)| (key, micros(sum))).collect();
    [
        (true, "tracking-active", Number(session.stopped_at.is_none().into())),
        (true, "sample-ratio", Number(session.config.sample_ratio)),
        (true, "selected-slots", Slots(&session.config.slots)),
        (
            has_slots && is_sampled,
            "sampled-commands-selected-slots-us",
            Number(micros(sums.sampled[0])),
        ),
        (has_slots, "all-commands-selected-slots-us", Number(micros(sums.selected[0]))),
        (true, "all-commands-all-slots-us", Number(micros(sums.all[0]))),
        (
            has_slots && is_sampled,
            "net-bytes-sampled-commands-selected-slots",
            Number(sums.sampled[1]),
        ),
        (has_slots, "net-bytes-all-commands-selected-slots", Number(sums.selected[1])),
        (true, "net-bytes-all-commands-all-slots", Number(sums.all[1])),
        (true, "collection-start-time-unix-ms", Number(session.started_at.0 as u64)),
        (true, "collection-duration-ms", Number(duration_ms.max(0) as u64)),
        (cpu, "total-cpu-time-user-ms", ms(cpu_used[0])),
        (cpu, "total-cpu-time-sys-ms", ms(cpu_used[1])),
        (net, "total-net-bytes", Number(sums.sampled[1] * session.config.sample_ratio)),
        (cpu, "by-cpu-time-us", Keys(in_micros(ranked(Metric::Cpu)))),
        (net, "by-net-bytes", Keys(ranked(Metric::Network))),
    ]
    .into_iter()
    .filter(|(is_shown, _, _)| *is_shown)
    .map(|(_, name, field)| (name, field))
    .collect()
}

fn write_field(field: &Field<'_>, reply: &mut Reply) {
    match field {
        Field::Number(number) => reply.unsigned(*number),
        Field::Slots(slots) => {
            let ranges = slot_ranges(slots);
            reply.array(ranges.len());
            for (first, last) in ranges {
                reply.array(if first == last { 1 } else { 2 });
                reply.integer(first.into());
                if first != last {
                    reply.integer(last.into());
                }
            }
        }
        Field::Keys(keys) => {
            reply.array(2 * keys.len());
            for (key, sum) in keys {
                reply.bulk(key);
                reply.unsigned(*sum);
            }
        }
    }
}

/// The selected slots as inclusive ranges; all slots if none is selected.
fn slot_ranges(slots: &[Slot]) -> Vec<(u16, u16)> {
    if slots.is_empty() {
        return vec![(0, Slot::COUNT - 1)];
    }
    let mut ranges: Vec<(u16, u16)> = Vec::new();
    for slot in slots.iter().map(|slot| slot.get()) {
        match ranges.last_mut().filter(|(_, last)| *last + 1 == slot) {
            Some((_, last)) => *last = slot,
            None => ranges.push((slot, slot)),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_reported_as_ranges() {
        let slots = |numbers: &[u64]| -> Vec<Slot> {
            numbers.iter().map(|number| Slot::new(*number).unwrap()).collect()
        };
        assert_eq!(slot_ranges(&[]), [(0, 16_383)]);
        assert_eq!(slot_ranges(&slots(&[1, 2, 3, 7, 9, 10])), [(1, 3), (7, 7), (9, 10)]);
    }
}
