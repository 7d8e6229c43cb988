//! `CL.THROTTLE`: redis-cell's rate limiter, which uses the generic cell rate algorithm.
//!
//! The key holds the Unix time in nanoseconds at which the full burst is available again, and
//! expires then. Each granted action moves that time by one interval.

use slotward_keyspace::SetExpiry;
use slotward_types::UnixMillis;

use super::{WRITE_OOM, string_command};
use crate::{Access, Arg, Arity, Call, CmdError, Command, EventClass, Flags, KeySpec, Merge, Run};

/// A loaded module may replace the command of this name.
pub(crate) const NAME: &str = "cl.throttle";

const NANOS_PER_MICRO: i128 = 1000;
const NANOS_PER_MILLI: i128 = 1_000_000;
const NANOS_PER_SECOND: i128 = 1_000_000_000;

pub(crate) const COMMANDS: &[Command] = &[Command {
    keys: &[KeySpec::at(1, Access::READ_UPDATE)],
    args: &[
        Arg::key("key"),
        Arg::integer("max-burst"),
        Arg::integer("count"),
        Arg::integer("period"),
        Arg::integer("quantity").optional(),
    ],
    since: "1.0.0",
    summary: "Limits actions to a number per period, and allows bursts.",
    merge: Merge::Always,
    run: Run::Data(throttle),
    script: "> CL.THROTTLE user 15 30 60\n1) 0\n2) 16\n3) 15\n4) -1\n5) 2\n\
        > CL.THROTTLE user 15 30 60 15\n1) 0\n2) 16\n3) 0\n4) -1\n5) 32\n\
        > CL.THROTTLE user 15 30 60 2\n1) 1\n2) 16\n3) 0\n4) 4\n5) 32\n\
        > CL.THROTTLE fast 0 1000000 1\n1) 0\n2) 1\n3) 0\n4) -1\n5) 1\n\
        > CL.THROTTLE user 15 0 60\n(error) ERR Zero rates are not supported\n",
    ..string_command(NAME, Arity::AtLeast(5), WRITE_OOM.union(Flags::FAST))
}];

/// The arguments. Times are in nanoseconds.
struct Request {
    limit: i64,
    /// The time that one action takes from the allowance.
    interval: i128,
    /// The whole allowance.
    capacity: i128,
    cost: i128,
}

impl Request {
    fn parse(call: &Call<'_>) -> Result<Request, CmdError> {
        if call.argv.len() > 6 {
            return Err(CmdError::WrongArgCount(NAME));
        }
        let limit = call.int(2)?.checked_add(1).ok_or(CmdError::OutOfRange)?;
        let count = call.int(3)?;
        let period = call.int(4)?;
        // A negative quantity returns actions that were granted earlier.
        let quantity = if call.argv.len() == 6 { call.int(5)? } else { 1 };
        if limit < 0 || count < 0 || period < 0 {
            return Err(CmdError::MustBePositive);
        }
        let interval = (i128::from(period) * NANOS_PER_SECOND).checked_div(count.into());
        let interval = interval
            .filter(|interval| *interval > 0)
            .ok_or(CmdError::text("ERR Zero rates are not supported"))?;
        let times = |factor: i64| {
            let nanos = interval.saturating_mul(factor.into());
            i64::try_from(nanos).map(i128::from).map_err(|_| CmdError::OutOfRange)
        };
        Ok(Request { limit, interval, capacity: times(limit)?, cost: times(quantity)? })
    }
}

fn throttle(call: &mut Call<'_>) -> Result<(), CmdError> {
    let Request { limit, interval, capacity, cost } = Request::parse(call)?;
    let key = call.key(1);
    // With whole milliseconds, a client that keeps just below its rate would seem to exceed it.
    let now = match call.settings.precise_clock {
        Some(unix_micros) => i128::from(unix_micros()) * NANOS_PER_MICRO,
        None => i128::from(call.now().0) * NANOS_PER_MILLI,
    };
    let mut used = match call.db.string(&key)? {
        Some(text) => (i128::from(text.as_int().ok_or(CmdError::NotAnInteger)?) - now).max(0),
        None => 0,
    };
    let excess = used + cost - capacity;
    let is_limited = excess > 0;
    if !is_limited && cost != 0 {
        used = (used + cost).max(0);
        let full_at = i64::try_from(now + used).map_err(|_| CmdError::OutOfRange)?;
        let expires_at = round_up(now + used, NANOS_PER_MILLI);
        call.db.set_integer(&key, full_at, SetExpiry::At(UnixMillis(expires_at)));
        call.effects.add_changes(1);
        call.effects.elements.replaced(&key);
        call.effects.propagate([
            b"SET",
            key.bytes,
            itoa::Buffer::new().format(full_at).as_bytes(),
            b"PXAT",
            itoa::Buffer::new().format(expires_at).as_bytes(),
        ]);
        call.notify(EventClass::STRING, "set", key.bytes);
    }
    // Times are rounded up, so that a client that waits for them is never too early.
    let may_retry = is_limited && cost <= capacity;
    call.reply.array(5);
    call.reply.integer(is_limited.into());
    call.reply.integer(limit);
    call.reply.integer(((capacity - used).max(0) / interval) as i64);
    call.reply.integer(if may_retry { round_up(excess, NANOS_PER_SECOND) } else { -1 });
    call.reply.integer(round_up(used, NANOS_PER_SECOND));
    Ok(())
}

fn round_up(nanos: i128, unit: i128) -> i64 {
    ((nanos + unit - 1) / unit) as i64
}
