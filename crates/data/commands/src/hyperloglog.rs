//! HyperLogLog commands: cardinality estimation in little memory.
//!
//! A HyperLogLog is a string in the format that [`sketch`] implements.

use slotward_keyspace::{ExpiryPolicy, Key};

use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group, Run};
use crate::effects::EventClass;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::random::Random;

mod dense;
mod sketch;

const fn row(name: &'static str, arity: Arity, flags: Flags) -> Command {
    Command { name, arity, flags, group: Group::HyperLogLog, since: "2.8.9", ..Command::BLANK }
}

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: &[KeySpec::at(1, Access::ADD)],
        args: &[Arg::key("key"), Arg::string("element").optional().multiple()],
        summary: "Adds elements to a HyperLogLog and returns whether it changed.",
        complexity: "O(1) for each element.",
        merge: Merge::Always,
        run: Run::Data(pfadd),
        script: "> PFADD h a b c\n1\n> PFADD h a\n0\n> PFADD new\n1\n> PFCOUNT h new\n3\n\
            > SET s x\nOK\n> PFADD s a\n\
            (error) WRONGTYPE Key is not a valid HyperLogLog string value.\n",
        ..row("pfadd", Arity::AtLeast(2), Flags::WRITE.union(Flags::DENYOOM).union(Flags::FAST))
    },
    Command {
        keys: &[KeySpec::from(1, Access::RW.union(Access::ACCESS))],
        args: &[Arg::key("key").multiple()],
        summary: "Estimates the number of distinct elements in one or more HyperLogLogs.",
        complexity: "O(N) with the number of keys; a single key's estimate is cached until it changes.",
        run: Run::Data(pfcount),
        script: "> PFADD a 1 2 3\n1\n> PFADD b 3 4\n1\n> PFCOUNT a\n3\n> PFCOUNT a b absent\n4\n\
            > PFCOUNT absent\n0\n",
        ..row("pfcount", Arity::AtLeast(2), Flags::READ.union(Flags::MAY_REPLICATE))
    },
    Command {
        keys: &[
            KeySpec::at(1, Access::RW.union(Access::ACCESS).union(Access::INSERT)),
            KeySpec::from(2, Access::READ),
        ],
        args: &[Arg::key("destkey"), Arg::key("sourcekey").key_spec(1).optional().multiple()],
        summary: "Merges several HyperLogLogs into one.",
        complexity: "O(N) with the number of keys.",
        merge: Merge::Always,
        run: Run::Data(pfmerge),
        script: "> PFADD a 1 2 3\n1\n> PFADD b 3 4\n1\n> PFMERGE c a b\nOK\n> PFCOUNT c\n4\n",
        ..row("pfmerge", Arity::AtLeast(2), Flags::WRITE.union(Flags::DENYOOM))
    },
    Command {
        keys: &[KeySpec::at(2, Access::RW.union(Access::ACCESS))],
        args: &[Arg::string("subcommand"), Arg::key("key")],
        summary: "Shows the registers of a HyperLogLog or its encoding, for tests.",
        complexity: "O(1)",
        run: Run::Data(pfdebug),
        script: "> PFADD h a\n1\n> PFDEBUG ENCODING h\nsparse\n> PFDEBUG DECODE h\n\
            Z:12711 v:2,1 Z:3672\n> PFDEBUG TODENSE h\n1\n> PFDEBUG TODENSE h\n0\n\
            > PFDEBUG ENCODING h\ndense\n> PFDEBUG DECODE h\n\
            (error) ERR HLL encoding is not sparse\n> PFDEBUG ENCODING absent\n\
            (error) ERR The specified key does not exist\n> PFDEBUG COLOUR h\n\
            (error) ERR Unknown PFDEBUG subcommand 'COLOUR'\n",
        ..row("pfdebug", Arity::Exactly(3), Flags::WRITE.union(Flags::DENYOOM).union(Flags::ADMIN))
    },
    Command {
        summary: "Tests the implementation of HyperLogLogs.",
        complexity: "N/A",
        run: Run::Data(pfselftest),
        ..row("pfselftest", Arity::Exactly(1), Flags::ADMIN)
    },
];

impl From<sketch::Corrupt> for CmdError {
    fn from(_: sketch::Corrupt) -> Self {
        CmdError::CorruptHyperLogLog
    }
}

/// Calls the closure with the sketch at `key`, if it exists.
fn with_sketch<R>(
    call: &mut Call<'_>,
    key: &Key<'_>,
    with_sketch: impl FnOnce(&[u8]) -> R,
) -> Result<Option<R>, CmdError> {
    let Some(value) = call.db.string(key)? else { return Ok(None) };
    value.with_bytes(|bytes| {
        if sketch::is_sketch(bytes) {
            Ok(Some(with_sketch(bytes)))
        } else {
            Err(CmdError::NotHyperLogLog)
        }
    })
}

/// A cardinality estimator for commands that count elements without storing them.
pub(crate) struct Estimator(Box<sketch::Registers>);

impl Default for Estimator {
    fn default() -> Self {
        Estimator(Box::new([0; sketch::REGISTERS]))
    }
}

impl Estimator {
    /// Adds an element.
    pub(crate) fn add(&mut self, element: &[u8]) {
        let (index, value) = sketch::register_for(element);
        self.0[index] = self.0[index].max(value);
    }

    /// Returns the estimated cardinality, with a standard error of 0.81 %.
    pub(crate) fn count(&self) -> u64 {
        sketch::estimate_registers(&self.0)
    }
}

/// The registers of a valid HyperLogLog in either encoding.
pub fn registers(bytes: &[u8]) -> Option<Box<[u8]>> {
    let mut registers = sketch::is_sketch(bytes).then(|| Box::new([0; sketch::REGISTERS]))?;
    sketch::merge_into(&mut registers, bytes).ok()?;
    Some(registers)
}

/// The union of two valid HyperLogLogs. If one contains the other, it is returned unchanged.
pub(crate) fn union(first: &[u8], second: &[u8]) -> Option<Vec<u8>> {
    /// The default of `hll-sparse-max-bytes`.
    const SPARSE_BYTES_MAX: usize = 3000;
    let pairs = registers(first)?.into_iter().zip(registers(second)?);
    let higher = pairs.clone().enumerate().filter(|(_, (own, other))| other > own);
    let updates: Vec<(usize, u8)> = higher.map(|(index, (_, other))| (index, other)).collect();
    if updates.is_empty() {
        return Some(first.to_vec());
    }
    if pairs.into_iter().all(|(own, other)| own <= other) {
        return Some(second.to_vec());
    }
    let mut union = first.to_vec();
    raise_all(&mut union, &updates, SPARSE_BYTES_MAX).ok()?;
    sketch::invalidate_estimate(&mut union);
    Some(union)
}

fn pfadd(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let limit = call.settings.hll_sparse_bytes_max;
    let updates: Vec<(usize, u8)> = call.argv.from(2).iter().map(sketch::register_for).collect();
    // Dense sketches are updated in place. Sparse ones are small and are copied first, because
    // corruption may be detected halfway.
    let raised = with_sketch(call, &key, |bytes| -> Result<_, CmdError> {
        if sketch::is_dense(bytes) {
            let lower = |(index, value): &(usize, u8)| sketch::dense_get(bytes, *index) < *value;
            return Ok((updates.iter().any(lower), None));
        }
        let mut copy = bytes.to_vec();
        let raised = raise_all(&mut copy, &updates, limit)?;
        Ok((raised, Some(copy)))
    })?;
    let (raised, new) = match raised {
        Some(raised) => raised?,
        None => {
            let mut new = sketch::empty();
            raise_all(&mut new, &updates, limit)?;
            (true, Some(new))
        }
    };
    if raised {
        call.db.string_edit(&key, |bytes| {
            match new {
                Some(new) => *bytes = new,
                None => updates.iter().for_each(|(index, value)| {
                    sketch::dense_raise(bytes, *index, *value);
                }),
            }
            sketch::invalidate_estimate(bytes);
        })?;
        call.effects.add_changes(1);
        call.notify(EventClass::STRING, "pfadd", key.bytes);
        call.effects.elements.united(&key);
    }
    call.reply.integer(i64::from(raised));
    Ok(())
}

/// Raises registers and returns whether any changed.
fn raise_all(
    bytes: &mut Vec<u8>,
    updates: &[(usize, u8)],
    sparse_bytes_max: usize,
) -> Result<bool, sketch::Corrupt> {
    updates.iter().try_fold(false, |raised, (index, value)| {
        Ok(sketch::raise(bytes, *index, *value, sparse_bytes_max)? || raised)
    })
}

fn pfcount(call: &mut Call<'_>) -> Result<(), CmdError> {
    if call.argv.len() > 2 {
        let (registers, _) = merge_sketches(call)?;
        call.reply.integer(sketch::estimate_registers(&registers) as i64);
        return Ok(());
    }
    let key = call.key(1);
    let found = with_sketch(call, &key, |bytes| match sketch::cached_estimate(bytes) {
        Some(estimate) => Ok((estimate, false)),
        None => sketch::estimate(bytes).map(|estimate| (estimate, true)),
    })?;
    let (estimate, is_new) = found.transpose()?.unwrap_or_default();
    // A replica updates the cached estimate only through replication.
    if is_new && call.db.policy() != ExpiryPolicy::Hide {
        call.db.string_edit(&key, |bytes| sketch::cache_estimate(bytes, estimate))?;
        call.effects.add_changes(1);
    }
    call.reply.integer(estimate as i64);
    Ok(())
}

/// Returns the per-register maximum over all keys, and whether any sketch is dense.
fn merge_sketches(call: &mut Call<'_>) -> Result<(Box<sketch::Registers>, bool), CmdError> {
    let mut registers = Box::new([0; sketch::REGISTERS]);
    let mut dense = false;
    for index in 1..call.argv.len() {
        let key = call.key(index);
        let merge = |bytes: &[u8]| {
            dense |= sketch::is_dense(bytes);
            sketch::merge_into(&mut registers, bytes)
        };
        with_sketch(call, &key, merge)?.transpose()?;
    }
    Ok((registers, dense))
}

fn pfmerge(call: &mut Call<'_>) -> Result<(), CmdError> {
    let (registers, dense) = merge_sketches(call)?;
    let key = call.key(1);
    let limit = call.settings.hll_sparse_bytes_max;
    let mut new = with_sketch(call, &key, <[u8]>::to_vec)?.unwrap_or_else(sketch::empty);
    if dense {
        // The destination is one of the merged sketches.
        sketch::set_dense(&mut new, &registers);
    } else {
        for (index, value) in registers.iter().enumerate().filter(|(_, value)| **value > 0) {
            sketch::raise(&mut new, index, *value, limit)?;
        }
    }
    sketch::invalidate_estimate(&mut new);
    call.db.string_edit(&key, |bytes| *bytes = new)?;
    call.effects.add_changes(1);
    // Redis uses the same event name.
    call.notify(EventClass::STRING, "pfadd", key.bytes);
    call.effects.elements.united(&key);
    call.reply.ok();
    Ok(())
}

fn pfdebug(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(2);
    let mut bytes = with_sketch(call, &key, <[u8]>::to_vec)?
        .ok_or(CmdError::text("ERR The specified key does not exist"))?;
    match call.arg(1).to_ascii_uppercase().as_slice() {
        b"ENCODING" => {
            call.reply.simple(if sketch::is_dense(&bytes) { "dense" } else { "sparse" });
        }
        b"DECODE" => {
            let text = format_runs(&bytes)?;
            call.reply.bulk(text.as_bytes());
        }
        b"TODENSE" => {
            let converted = make_dense(call, &key, &mut bytes)?;
            call.reply.integer(i64::from(converted));
        }
        b"GETREG" => {
            make_dense(call, &key, &mut bytes)?;
            call.reply.array(sketch::REGISTERS);
            for index in 0..sketch::REGISTERS {
                call.reply.integer(i64::from(sketch::dense_get(&bytes, index)));
            }
        }
        _ => {
            let word = String::from_utf8_lossy(call.arg(1)).into_owned();
            return Err(CmdError::Other(format!("ERR Unknown PFDEBUG subcommand '{word}'").into()));
        }
    }
    Ok(())
}

fn make_dense(call: &mut Call<'_>, key: &Key<'_>, bytes: &mut Vec<u8>) -> Result<bool, CmdError> {
    let converted = sketch::make_dense(bytes)?;
    if converted {
        call.db.string_edit(key, |old| old.clone_from(bytes))?;
        call.effects.add_changes(1);
    }
    Ok(converted)
}

/// Formats the runs of a sparse sketch: `z` for ZERO, `Z` for XZERO and `v` for VAL.
fn format_runs(bytes: &[u8]) -> Result<String, CmdError> {
    if sketch::is_dense(bytes) {
        return Err(CmdError::text("ERR HLL encoding is not sparse"));
    }
    let runs = sketch::raw_runs(bytes).map(|run| match (run.value, run.is_xzero) {
        (0, false) => format!("z:{}", run.len),
        (0, true) => format!("Z:{}", run.len),
        (value, _) => format!("v:{value},{}", run.len),
    });
    Ok(runs.collect::<Vec<_>>().join(" "))
}

fn pfselftest(call: &mut Call<'_>) -> Result<(), CmdError> {
    match self_test(call.random) {
        Some(failure) => Err(CmdError::Other(format!("TESTFAILED {failure}").into())),
        None => {
            call.reply.ok();
            Ok(())
        }
    }
}

/// Returns a description of the first failure, if any.
fn self_test(random: &mut Random) -> Option<String> {
    const ROUNDS: usize = 20;
    const ELEMENTS: u64 = 50_000;
    for _ in 0..ROUNDS {
        let mut model = Box::new([0u8; sketch::REGISTERS]);
        let mut bytes = sketch::empty();
        sketch::make_dense(&mut bytes).expect("an empty sketch is valid");
        for (index, value) in model.iter_mut().enumerate() {
            *value = random.below(64) as u8;
            sketch::dense_raise(&mut bytes, index, *value);
        }
        let differs = |index: &usize| sketch::dense_get(&bytes, *index) != model[*index];
        if let Some(index) = (0..sketch::REGISTERS).find(differs) {
            return Some(format!("register {index} does not read back"));
        }
    }
    let mut sparse = sketch::empty();
    let mut dense = sketch::empty();
    sketch::make_dense(&mut dense).expect("an empty sketch is valid");
    let seed = random.next_u64();
    // Four times the standard error, as in Redis.
    let tolerance = 4.0 * 1.04 / (sketch::REGISTERS as f64).sqrt();
    for count in 1..=ELEMENTS {
        let (index, value) = sketch::register_for(&(seed ^ count).to_le_bytes());
        let raised = sketch::raise(&mut sparse, index, value, 3000);
        if raised != Ok(sketch::dense_raise(&mut dense, index, value)) {
            return Some(format!("sparse and dense differ at element {count}"));
        }
        if count.is_power_of_two() || count == ELEMENTS {
            let estimates = (sketch::estimate(&sparse), sketch::estimate(&dense));
            let Ok(estimate) = estimates.1 else { return Some("a sketch is damaged".to_owned()) };
            let error = (estimate as f64 - count as f64).abs();
            if estimates.0 != estimates.1 || error > (tolerance * count as f64).ceil() {
                return Some(format!("{estimate} estimated for {count}"));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use crate::random::Random;
    use crate::testing::{Node, assert_propagation};
    use slotward_keyspace::ExpiryPolicy;

    #[test]
    fn the_self_test_passes() {
        assert_eq!(super::self_test(&mut Random::new(7)), None);
    }

    #[test]
    fn estimate_is_cached_until_stale() {
        let mut node = Node::new(1, 0);
        for (why, line, want) in [
            ("something is counted", "PFADD h a b c", "1"),
            ("its estimate is stale", "GETRANGE h 15 15", "\\x80"),
            ("until it is requested", "PFCOUNT h", "3"),
            ("then it is cached", "GETRANGE h 8 15", "\\x03\\x00\\x00\\x00\\x00\\x00\\x00\\x00"),
            ("nothing new leaves it", "PFADD h a", "0"),
            ("as it is", "GETRANGE h 15 15", "\\x00"),
            ("something new does not", "PFADD h d", "1"),
            ("so it is stale again", "GETRANGE h 15 15", "\\x80"),
        ] {
            assert_eq!(node.run(line), want, "{why}");
        }
    }

    #[test]
    fn replicas_keep_the_same_bytes() {
        for (why, commands, want) in [
            (
                "an estimate is kept there too",
                &["PFADD h a", "PFCOUNT h", "PFCOUNT h"][..],
                &["PFADD h a", "PFCOUNT h"][..],
            ),
            ("a no-op is not propagated", &["PFADD h a", "PFADD h a"], &["PFADD h a"]),
            (
                "a multi-key count is not cached",
                &["PFADD {h}1 a", "PFCOUNT {h}1 {h}2"],
                &["PFADD {h}1 a"],
            ),
        ] {
            assert_propagation(why, commands, want);
        }
        let mut replica = Node::new(1, 0);
        replica.run("PFADD h a");
        replica.policy = ExpiryPolicy::Hide;
        assert_eq!(replica.run("PFCOUNT h"), "1");
        assert_eq!(replica.run("GETRANGE h 15 15"), "\\x80", "a replica changes nothing by itself");
    }
}
