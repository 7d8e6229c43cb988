//! `BF.…`: Bloom filters.

use slotward_keyspace::Value;
use slotward_resp::Protocol;
use slotward_sketch::{BadBloomChunk, Bloom, BloomFull, ValkeyRules};

use super::{
    ADD_KEY, CHANGE_KEY, CHUNK_BYTES, EXISTS, ITEM, KEY, NOT_FOUND, PEEK_KEY, READ, READ_KEY,
    WRITE, has_item, has_items, option_value, sketch_command,
};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group};
use crate::error::CmdError;
use crate::number::{parse_double, parse_integer};
use crate::size_limit::SizeLimit;

const fn bloom_command(
    name: &'static str,
    arity: Arity,
    flags: Flags,
    run: fn(&mut Call<'_>) -> Result<(), CmdError>,
) -> Command {
    let complexity = "O(K) for each item, with K hashes.";
    Command { complexity, ..sketch_command(name, arity, flags, Group::Bloom, run) }
}

const ITEMS: Arg = ITEM.multiple();
const EXPANSION: Arg = Arg::integer("expansion").token("EXPANSION").optional();
const NONSCALING: Arg = Arg::word("nonscaling", "NONSCALING").optional();

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, Arg::double("error-rate"), Arg::integer("capacity"), EXPANSION, NONSCALING],
        summary: "Creates an empty Bloom filter.",
        complexity: "O(1)",
        script: "> BF.RESERVE f 0.01 1000\nOK\n> BF.RESERVE f 0.01 1000\n(error) ERR item exists\n\
            > BF.RESERVE g 0.01 1000 EXPANSION 4\nOK\n> BF.RESERVE h 0.01 1000 NONSCALING\nOK\n\
            > BF.RESERVE i 2 1000\n(error) ERR (0 < error rate range < 1) \n\
            > BF.RESERVE i 0.01 9000000000000\n(error) ERR could not create filter\n",
        ..bloom_command("bf.reserve", Arity::AtLeast(4), WRITE, reserve)
    },
    Command {
        keys: ADD_KEY,
        args: &[KEY, ITEM],
        summary: "Adds an item to a Bloom filter, creating it if needed.",
        script: "> BF.ADD f a\n1\n> BF.ADD f a\n0\n> BF.CARD f\n1\n> TYPE f\nMBbloom--\n\
            > OBJECT ENCODING f\nraw\n> LPUSH l a\n1\n> BF.ADD l a\n\
            (error) WRONGTYPE Operation against a key holding the wrong kind of value\n",
        ..bloom_command("bf.add", Arity::Exactly(3), WRITE, add)
    },
    Command {
        keys: ADD_KEY,
        args: &[KEY, ITEMS],
        summary: "Adds items to a Bloom filter, creating it if needed.",
        script: "> BF.MADD f a b a\n1) 1\n2) 1\n3) 0\n> BF.RESERVE g 0.01 1 NONSCALING\nOK\n\
            > BF.MADD g a b c\n1) 1\n2) (error) ERR non scaling filter is full\n",
        ..bloom_command("bf.madd", Arity::AtLeast(3), WRITE, madd)
    },
    Command {
        keys: ADD_KEY,
        args: &[
            KEY,
            Arg::integer("capacity").token("CAPACITY").optional(),
            Arg::double("error").token("ERROR").optional(),
            EXPANSION,
            Arg::word("nocreate", "NOCREATE").optional(),
            NONSCALING,
            Arg::word("items", "ITEMS"),
            ITEMS,
        ],
        summary: "Adds items to a Bloom filter, creating it with the given options if needed.",
        script: "> BF.INSERT f CAPACITY 500 ERROR 0.001 EXPANSION 3 ITEMS a b\n1) 1\n2) 1\n\
            > BF.INFO f CAPACITY\n1) 500\n> BF.INSERT g NOCREATE ITEMS a\n(error) ERR not found\n\
            > BF.INSERT g ERROR 5 ITEMS a\n(error) Bad argument received\n\
            > BF.INSERT g ITEMS\n(error) ERR wrong number of arguments for 'bf.insert' command\n",
        ..bloom_command("bf.insert", Arity::AtLeast(4), WRITE, insert)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, ITEM],
        summary: "Checks whether an item may be in a Bloom filter.",
        script: "> BF.ADD f a\n1\n> BF.EXISTS f a\n1\n> BF.EXISTS f b\n0\n> BF.EXISTS absent a\n0\n",
        ..bloom_command("bf.exists", Arity::Exactly(3), READ, has_item::<Bloom>)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, ITEMS],
        summary: "Checks which items may be in a Bloom filter.",
        script: "> BF.ADD f a\n1\n> BF.MEXISTS f a b\n1) 1\n2) 0\n",
        ..bloom_command("bf.mexists", Arity::AtLeast(3), READ, has_items::<Bloom>)
    },
    Command {
        keys: PEEK_KEY,
        args: &[KEY],
        since: "2.4.4",
        summary: "Returns the number of items added to a Bloom filter.",
        complexity: "O(1)",
        script: "> BF.CARD f\n0\n> BF.MADD f a b\n1) 1\n2) 1\n> BF.CARD f\n2\n",
        ..bloom_command("bf.card", Arity::Exactly(2), READ, card)
    },
    Command {
        keys: PEEK_KEY,
        args: &[
            KEY,
            Arg::one_of(
                "single-value",
                &[
                    Arg::word("capacity", "CAPACITY"),
                    Arg::word("size", "SIZE"),
                    Arg::word("filters", "FILTERS"),
                    Arg::word("items", "ITEMS"),
                    Arg::word("expansion", "EXPANSION"),
                ],
            )
            .optional(),
        ],
        summary: "Returns the parameters and statistics of a Bloom filter.",
        complexity: "O(1)",
        script: "> BF.RESERVE f 0.01 100\nOK\n\
            > BF.INFO f\n 1) Capacity\n 2) 100\n 3) Size\n 4) 240\n 5) Number of filters\n 6) 1\n \
            7) Number of items inserted\n 8) 0\n 9) Expansion rate\n10) 2\n\
            > BF.INFO f FILTERS\n1) 1\n> BF.INFO f x\n(error) Invalid information value\n\
            > BF.INFO absent\n(error) ERR not found\n",
        ..bloom_command("bf.info", Arity::AtLeast(2), READ, info)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, Arg::integer("iterator")],
        summary: "Dumps a Bloom filter in chunks, for BF.LOADCHUNK.",
        complexity: "O(N) with N bytes returned.",
        script: "> BF.RESERVE f 0.1 5 NONSCALING\nOK\n> BF.ADD f a\n1\n> BF.SCANDUMP f 1\n1) 9\n\
            2) \\x00\\x04\\x00\\x08\\x00\\x10\\x00 \n> BF.SCANDUMP f 9\n1) 0\n2) \"\"\n\
            > BF.SCANDUMP f x\n(error) Second argument must be numeric\n",
        ..bloom_command("bf.scandump", Arity::Exactly(3), READ, scan_dump)
    },
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, Arg::integer("iterator"), Arg::string("data")],
        summary: "Loads a Bloom filter chunk produced by BF.SCANDUMP.",
        complexity: "O(N) with N bytes.",
        script: "> BF.LOADCHUNK f 1 x\n(error) ERR received bad data\n\
            > BF.LOADCHUNK f 2 x\n(error) ERR not found\n",
        ..bloom_command("bf.loadchunk", Arity::Exactly(4), WRITE, load_chunk)
    },
    Command {
        keys: PEEK_KEY,
        args: &[KEY],
        summary: "Describes each layer of a Bloom filter.",
        complexity: "O(N) with N layers.",
        script: "> BF.RESERVE f 0.01 100\nOK\n> BF.DEBUG f\n1) size:0\n2) bytes:144 bits:1152 \
            hashes:8 hashwidth:64 capacity:100 size:0 ratio:0.005\n",
        ..bloom_command("bf.debug", Arity::Exactly(2), READ, debug)
    },
];

/// Parameters of a new filter.
#[derive(Clone, Copy)]
struct BloomParams {
    error_rate: f64,
    capacity: u64,
    /// Expansion factor; 0 for non-scaling.
    expansion: u32,
    /// Set for a filter that Valkey has created, and then logged with its seed.
    valkey: Option<ValkeyRules>,
}

impl BloomParams {
    fn from_settings(call: &Call<'_>) -> BloomParams {
        let defaults = call.settings.sketches;
        BloomParams {
            error_rate: defaults.bloom_error_rate,
            capacity: defaults.bloom_capacity,
            expansion: defaults.bloom_expansion,
            valkey: None,
        }
    }

    fn create(self, limit: SizeLimit) -> Result<Bloom, CmdError> {
        let expansion = (self.expansion > 0).then_some(self.expansion);
        let filter = match self.valkey {
            Some(rules) => Bloom::like_valkey(self.capacity, self.error_rate, expansion, rules),
            None => Bloom::new(self.capacity, self.error_rate, expansion),
        };
        let filter = filter.ok_or(CmdError::text("ERR could not create filter"))?;
        // Its pages are allocated on first use.
        limit.check(filter.reported_bytes()).map(|()| filter)
    }

    /// Returns the equivalent `BF.INSERT` options.
    fn to_args(self) -> Vec<Vec<u8>> {
        let mut args =
            ["CAPACITY", &self.capacity.to_string(), "ERROR", &self.error_rate.to_string()]
                .map(Vec::from)
                .to_vec();
        match self.expansion {
            0 => args.push("NONSCALING".into()),
            expansion => args.extend(["EXPANSION".into(), expansion.to_string().into()]),
        }
        if let Some(ValkeyRules { seed, tightening }) = self.valkey {
            args.extend(["TIGHTENING".into(), tightening.to_string().into()]);
            args.extend(["SEED".into(), seed.into()]);
        }
        args
    }
}

fn reserve(call: &mut Call<'_>) -> Result<(), CmdError> {
    if call.argv.len() > 7 {
        return Err(CmdError::WrongArgCount("bf.reserve"));
    }
    let mut params = BloomParams::from_settings(call);
    params.error_rate = parse_double(call.arg(2)).ok_or(CmdError::text("ERR bad error rate"))?;
    if params.error_rate <= 0.0 || params.error_rate >= 1.0 {
        return Err(CmdError::text("ERR (0 < error rate range < 1) "));
    }
    let capacity = parse_integer(call.arg(3)).ok_or(CmdError::text("ERR bad capacity"))?;
    params.capacity = u64::try_from(capacity)
        .ok()
        .filter(|capacity| *capacity > 0)
        .ok_or(CmdError::text("ERR (capacity should be larger than 0)"))?;
    let is_nonscaling = option_value(call.argv, 4, "NONSCALING").is_some();
    if let Some(expansion) = option_value(call.argv, 4, "EXPANSION") {
        let expansion = expansion.ok_or(CmdError::text("ERR no expansion"))?;
        if is_nonscaling {
            return Err(CmdError::text("Nonscaling filters cannot expand"));
        }
        let expansion = parse_integer(expansion).ok_or(CmdError::text("ERR bad expansion"))?;
        let expansion = u32::try_from(expansion).ok().filter(|expansion| *expansion > 0);
        let error = "ERR expansion should be greater or equal to 1";
        params.expansion = expansion.ok_or(CmdError::text(error))?;
    }
    if is_nonscaling {
        params.expansion = 0;
    }
    let key = call.key(1);
    if call.db.sketch::<Bloom>(&key)?.is_some() {
        return Err(EXISTS);
    }
    let filter = params.create(call.settings.memory_limit)?;
    call.db.insert(&key, Value::Sketch(Box::new(filter.into())), None);
    call.effects.add_changes(1);
    let expansion = params.expansion.to_string();
    let head = [b"BF.RESERVE".as_slice(), key.bytes, call.arg(2), call.arg(3)];
    let rest: &[&[u8]] = match params.expansion {
        0 => &[b"NONSCALING"],
        _ => &[b"EXPANSION", expansion.as_bytes()],
    };
    call.effects.propagate(head.into_iter().chain(rest.iter().copied()));
    call.reply.ok();
    Ok(())
}

/// The result of adding an item: whether it is new, or the error.
type AddResult = Result<bool, BloomFull>;

/// Adds the items from argument `first` on, creating the filter from `create_params` if needed.
/// Stops when a non-scaling filter is full.
fn add_items(
    call: &mut Call<'_>,
    first: usize,
    create_params: Option<BloomParams>,
) -> Result<Vec<AddResult>, CmdError> {
    let key = call.key(1);
    let items = call.argv.from(first);
    let mut created = None;
    let filter = match call.db.sketch_mut::<Bloom>(&key)? {
        Some(filter) => filter,
        None => created.insert(create_params.ok_or(NOT_FOUND)?.create(call.settings.memory_limit)?),
    };
    // Refuse the whole command: a replica would add the items that are skipped here.
    if let Err(error) = call.settings.memory_limit.check(filter.growth_bytes(items.len() as u64)) {
        call.db.mark_unchanged();
        return Err(error);
    }
    let mut outcomes = Vec::with_capacity(items.len());
    for item in items.iter() {
        outcomes.push(filter.add(item));
        if outcomes.last() == Some(&Err(BloomFull::NonScaling)) {
            break;
        }
    }
    let added = outcomes.iter().filter(|outcome| **outcome == Ok(true)).count();
    match (created, create_params) {
        (Some(filter), Some(params)) => {
            call.db.insert(&key, Value::Sketch(Box::new(filter.into())), None);
            call.effects.add_changes(items.is_empty().into());
            let params = params.to_args();
            let params = params.iter().map(Vec::as_slice).chain([b"ITEMS".as_slice()]);
            let head = [b"BF.INSERT".as_slice(), key.bytes];
            call.effects.propagate(head.into_iter().chain(params).chain(items.iter()));
        }
        _ if added == 0 => call.db.mark_unchanged(),
        _ => {}
    }
    call.effects.add_changes(added as u64);
    Ok(outcomes)
}

const fn full_error(error: BloomFull) -> &'static str {
    match error {
        BloomFull::NonScaling => "ERR non scaling filter is full",
        BloomFull::TooLarge => "ERR problem inserting into filter",
    }
}

fn reply_outcomes(call: &mut Call<'_>, outcomes: &[AddResult]) {
    call.reply.array(outcomes.len());
    for outcome in outcomes {
        match outcome {
            Ok(is_new) => call.reply.boolean(*is_new),
            Err(error) => call.reply.error(full_error(*error)),
        }
    }
}

fn add(call: &mut Call<'_>) -> Result<(), CmdError> {
    let create_params = BloomParams::from_settings(call);
    let outcomes = add_items(call, 2, Some(create_params))?;
    let is_new = outcomes[0].map_err(|error| CmdError::text(full_error(error)))?;
    call.reply.boolean(is_new);
    Ok(())
}

fn madd(call: &mut Call<'_>) -> Result<(), CmdError> {
    let create_params = BloomParams::from_settings(call);
    let outcomes = add_items(call, 2, Some(create_params))?;
    reply_outcomes(call, &outcomes);
    Ok(())
}

/// The options of `BF.INSERT` that only Valkey has.
#[derive(Default)]
struct ValkeyOptions {
    seed: Option<[u8; 32]>,
    tightening: Option<f64>,
}

impl ValkeyOptions {
    fn parse(&mut self, option: &[u8], value: Option<&[u8]>) -> Result<(), CmdError> {
        match (&option.to_ascii_uppercase()[..], value) {
            (b"SEED", Some(seed)) => {
                self.seed = Some(seed.try_into().map_err(|_| CmdError::text("ERR invalid seed"))?);
            }
            (b"TIGHTENING", Some(ratio)) => {
                let ratio = parse_double(ratio).filter(|ratio| *ratio > 0.0 && *ratio < 1.0);
                self.tightening = Some(ratio.ok_or(CmdError::text("ERR bad tightening ratio"))?);
            }
            // Valkey only checks it against its own memory limit.
            (b"VALIDATESCALETO", Some(_)) => {}
            _ => return Err(CmdError::text("Unknown argument received")),
        }
        Ok(())
    }

    fn rules(&self) -> Option<ValkeyRules> {
        const DEFAULT_TIGHTENING: f64 = 0.5;
        let tightening = self.tightening.unwrap_or(DEFAULT_TIGHTENING);
        self.seed.map(|seed| ValkeyRules { seed, tightening })
    }
}

fn insert(call: &mut Call<'_>) -> Result<(), CmdError> {
    const ARITY: CmdError = CmdError::WrongArgCount("bf.insert");
    let defaults = BloomParams::from_settings(call);
    let mut error = defaults.error_rate;
    let mut may_create = true;
    let mut is_nonscaling = false;
    let mut has_expansion = defaults.expansion > 0;
    let mut capacity = defaults.capacity as i64;
    let mut expansion = i64::from(defaults.expansion.max(1));
    let mut valkey = ValkeyOptions::default();
    let mut index = 2;
    let first = loop {
        // Valkey logs `BF.RESERVE` as this command with a seed, and without items.
        if index == call.argv.len() && valkey.seed.is_some() {
            break index;
        }
        // Redis matches options only by their distinguishing letters.
        let word = call.argv.get(index).ok_or(ARITY)?;
        let letter = |at: usize| word.get(at).map(u8::to_ascii_lowercase);
        index += 1;
        match letter(0) {
            Some(b'i') => break index,
            Some(b'n') if letter(2) == Some(b'c') => may_create = false,
            Some(b'n') => is_nonscaling = true,
            Some(option @ (b'c' | b'e')) => {
                let value = call.argv.get(index).ok_or(ARITY)?;
                index += 1;
                if option == b'c' {
                    capacity = parse_integer(value).ok_or(CmdError::text("Bad capacity"))?;
                } else if letter(1) == Some(b'r') {
                    error = parse_double(value).ok_or(CmdError::text("Bad error rate"))?;
                } else {
                    expansion = parse_integer(value).ok_or(CmdError::text("Bad expansion"))?;
                    has_expansion = true;
                }
            }
            _ => {
                valkey.parse(word, call.argv.get(index))?;
                index += 1;
            }
        }
    };
    if first == call.argv.len() && valkey.seed.is_none() {
        return Err(ARITY);
    }
    let capacity = u64::try_from(capacity).ok().filter(|capacity| *capacity > 0);
    let expansion = u32::try_from(expansion).ok().filter(|expansion| *expansion > 0);
    let (Some(capacity), Some(expansion), true) = (capacity, expansion, error > 0.0 && error < 1.0)
    else {
        return Err(CmdError::text("Bad argument received"));
    };
    let params = BloomParams {
        error_rate: error,
        capacity,
        expansion: if is_nonscaling || !has_expansion { 0 } else { expansion },
        valkey: valkey.rules(),
    };
    let outcomes = add_items(call, first, may_create.then_some(params))?;
    reply_outcomes(call, &outcomes);
    Ok(())
}

fn card(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let items = call.db.sketch::<Bloom>(&key)?.map_or(0, Bloom::items);
    call.reply.integer(items as i64);
    Ok(())
}

fn info(call: &mut Call<'_>) -> Result<(), CmdError> {
    if call.argv.len() > 3 {
        return Err(CmdError::WrongArgCount("bf.info"));
    }
    let key = call.key(1);
    let requested = call.argv.get(2);
    let filter = call.db.sketch::<Bloom>(&key)?.ok_or(NOT_FOUND)?;
    let fields = [
        ("CAPACITY", "Capacity", Some(filter.capacity())),
        ("SIZE", "Size", Some(filter.reported_bytes() as u64)),
        ("FILTERS", "Number of filters", Some(filter.layers() as u64)),
        ("ITEMS", "Number of items inserted", Some(filter.items())),
        ("EXPANSION", "Expansion rate", filter.growth().map(u64::from)),
    ];
    let reply = &mut *call.reply;
    let chosen = match requested {
        None => {
            reply.map(fields.len());
            &fields[..]
        }
        Some(requested) => {
            let is_match =
                |(word, ..): &(&str, &str, _)| requested.eq_ignore_ascii_case(word.as_bytes());
            let at = fields.iter().position(is_match);
            let at = at.ok_or(CmdError::text("Invalid information value"))?;
            match reply.protocol() {
                Protocol::Resp2 => reply.array(1),
                Protocol::Resp3 => reply.map(1),
            }
            &fields[at..=at]
        }
    };
    for (_, name, value) in chosen {
        if requested.is_none() || reply.protocol() == Protocol::Resp3 {
            reply.simple(name);
        }
        match value {
            Some(value) => reply.integer(*value as i64),
            None => reply.null(),
        }
    }
    Ok(())
}

fn scan_dump(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let filter = call.db.sketch::<Bloom>(&key)?.ok_or(NOT_FOUND)?;
    if filter.is_like_valkey() {
        return Err(CmdError::text("ERR a filter from Valkey has no chunks: use DUMP"));
    }
    let position = parse_integer(call.argv.get(2).expect("the arity was checked"));
    let position = position.ok_or(CmdError::text("Second argument must be numeric"))?;
    call.reply.array(2);
    if position == 0 {
        call.reply.integer(1);
        call.reply.bulk(&filter.header());
        return Ok(());
    }
    let position = u64::try_from(position).unwrap_or(0);
    let (chunk, next) = filter.chunk(position, CHUNK_BYTES).unwrap_or_default();
    call.reply.integer(next as i64);
    call.reply.bulk(&chunk);
    Ok(())
}

fn load_chunk(call: &mut Call<'_>) -> Result<(), CmdError> {
    const BAD_DATA: CmdError = CmdError::text("ERR received bad data");
    let key = call.key(1);
    let chunk = call.arg(3);
    let end = parse_integer(call.arg(2));
    let end = end.ok_or(CmdError::text("ERR Second argument must be numeric"))?;
    match call.db.sketch::<Bloom>(&key)? {
        Some(_) => {
            let filter = call.db.sketch_mut::<Bloom>(&key)?.expect("the filter exists");
            let end = u64::try_from(end).unwrap_or(0);
            if let Err(error) = filter.load_chunk(end, chunk) {
                call.db.mark_unchanged();
                return Err(match error {
                    BadBloomChunk::Invalid => BAD_DATA,
                    BadBloomChunk::OutOfBounds => {
                        CmdError::text("ERR invalid offset - no link found")
                    }
                    BadBloomChunk::TooLong => {
                        CmdError::text("ERR invalid chunk - Too big for current filter")
                    }
                });
            }
        }
        None if end == 1 => {
            let filter = Bloom::from_header(chunk).ok_or(BAD_DATA)?;
            call.settings.memory_limit.check(filter.reported_bytes())?;
            call.db.insert(&key, Value::Sketch(Box::new(filter.into())), None);
        }
        None => return Err(NOT_FOUND),
    }
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

fn debug(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let filter = call.db.sketch::<Bloom>(&key)?.ok_or(NOT_FOUND)?;
    call.reply.array(1 + filter.layers());
    call.reply.bulk(format!("size:{}", filter.items()).as_bytes());
    for layer in filter.describe_layers() {
        let text = format!(
            "bytes:{} bits:{} hashes:{} hashwidth:{} capacity:{} size:{} ratio:{}",
            layer.bytes,
            layer.bits,
            layer.hashes,
            layer.hash_bits,
            layer.capacity,
            layer.items,
            format_ratio(layer.error)
        );
        call.reply.bulk(text.as_bytes());
    }
    Ok(())
}

/// Formats a number between 0 and 1 like C's `%g`.
fn format_ratio(number: f64) -> String {
    let scientific = format!("{number:.5e}");
    let (digits, exponent) =
        scientific.split_once('e').expect("scientific notation has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is an integer");
    let text = if exponent < -4 {
        let digits = digits.trim_end_matches('0').trim_end_matches('.');
        return format!("{digits}e-{:02}", -exponent);
    } else {
        format!("{number:.*}", (5 - exponent) as usize)
    };
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Node, assert_propagation};

    #[test]
    fn ratios_have_six_digits() {
        for (number, want) in [
            (0.005, "0.005"),
            (0.01 / 3.0, "0.00333333"),
            (0.0001, "0.0001"),
            (0.00001, "1e-05"),
            (1.953125e-5, "1.95313e-05"),
            (0.5, "0.5"),
        ] {
            assert_eq!(format_ratio(number), want);
        }
    }

    #[test]
    fn new_filter_propagates_its_params() {
        assert_propagation(
            "replicas may have other settings",
            &["BF.ADD f a", "BF.ADD f a", "BF.ADD f b", "BF.RESERVE g 0.1 5", "BF.EXISTS f a"],
            &[
                "BF.INSERT f CAPACITY 100 ERROR 0.01 EXPANSION 2 ITEMS a",
                "BF.ADD f b",
                "BF.RESERVE g 0.1 5 EXPANSION 2",
            ],
        );
    }

    #[test]
    fn scandump_and_loadchunk_round_trip() {
        let mut node = Node::new(1, 0);
        node.run("BF.MADD f a b c");
        let mut read = |iterator: &str| {
            let reply = node.run(&format!("BF.SCANDUMP f {iterator}"));
            let (next, data) = reply.split_once('\n').expect("two parts");
            (next["1) ".len()..].to_owned(), data["2) ".len()..].to_owned())
        };
        let mut chunks = vec![read("0")];
        while chunks.last().unwrap().0 != "0" {
            let next = read(&chunks.last().unwrap().0);
            chunks.push(next);
        }
        for (next, data) in &chunks[..chunks.len() - 1] {
            assert_eq!(node.run(&format!("BF.LOADCHUNK g {next} \"{data}\"")), "OK");
        }
        assert_eq!(node.run("BF.MEXISTS g a b c d"), "1) 1\n2) 1\n3) 1\n4) 0");
        assert_eq!(node.run("BF.INFO g"), node.run("BF.INFO f"));
    }
}
