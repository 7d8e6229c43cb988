//! `CF.…`: cuckoo filters.

use slotward_keyspace::{ExpiryPolicy, Value};
use slotward_sketch::{BYTES_MAX, Cuckoo, CuckooFull, CuckooParams};

use super::{
    ADD_KEY, CHANGE_KEY, CHUNK_BYTES, EXISTS, ITEM, KEY, NOT_FOUND, PEEK_KEY, READ, READ_KEY,
    WRITE, has_item, has_items, option_value, reply_info_fields, sketch_command,
};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::parse_integer;

const fn cuckoo_command(
    name: &'static str,
    arity: Arity,
    flags: Flags,
    run: fn(&mut Call<'_>) -> Result<(), CmdError>,
) -> Command {
    let complexity = "O(K) for each item, with K layers.";
    Command { complexity, ..sketch_command(name, arity, flags, Group::Cuckoo, run) }
}

const ITEMS: Arg = ITEM.multiple();
const INSERT_ARGS: &[Arg] = &[
    KEY,
    Arg::integer("capacity").token("CAPACITY").optional(),
    Arg::word("nocreate", "NOCREATE").optional(),
    Arg::word("items", "ITEMS"),
    ITEMS,
];

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: CHANGE_KEY,
        args: &[
            KEY,
            Arg::integer("capacity"),
            Arg::integer("bucketsize").token("BUCKETSIZE").optional(),
            Arg::integer("maxiterations").token("MAXITERATIONS").optional(),
            Arg::integer("expansion").token("EXPANSION").optional(),
        ],
        summary: "Creates an empty cuckoo filter.",
        complexity: "O(1)",
        script: "> CF.RESERVE f 1000\nOK\n> CF.RESERVE f 1000\n(error) ERR item exists\n\
            > CF.RESERVE g 100 BUCKETSIZE 4 MAXITERATIONS 50 EXPANSION 2\nOK\n\
            > CF.RESERVE h 3\n(error) Capacity must be at least (BucketSize * 2)\n\
            > CF.RESERVE h 9000000000000\n(error) Couldn't create Cuckoo Filter\n",
        ..cuckoo_command("cf.reserve", Arity::AtLeast(3), WRITE, reserve)
    },
    Command {
        keys: ADD_KEY,
        args: &[KEY, ITEM],
        summary: "Adds an item to a cuckoo filter, creating it if needed.",
        script: "> CF.ADD f a\n1\n> CF.ADD f a\n1\n> CF.COUNT f a\n2\n> TYPE f\nMBbloomCF\n",
        ..cuckoo_command("cf.add", Arity::Exactly(3), WRITE, add)
    },
    Command {
        keys: ADD_KEY,
        args: &[KEY, ITEM],
        summary: "Adds an item to a cuckoo filter unless it may already be present.",
        script: "> CF.ADDNX f a\n1\n> CF.ADDNX f a\n0\n",
        ..cuckoo_command("cf.addnx", Arity::Exactly(3), WRITE, add_nx)
    },
    Command {
        keys: ADD_KEY,
        args: INSERT_ARGS,
        summary: "Adds items to a cuckoo filter, creating it with the given options if needed.",
        script: "> CF.INSERT f CAPACITY 100 ITEMS a a\n1) 1\n2) 1\n\
            > CF.INSERT g NOCREATE ITEMS a\n(error) ERR not found\n",
        ..cuckoo_command("cf.insert", Arity::AtLeast(4), WRITE, insert)
    },
    Command {
        keys: ADD_KEY,
        args: INSERT_ARGS,
        summary: "Adds items to a cuckoo filter, skipping any that may already be present.",
        script: "> CF.INSERTNX f ITEMS a a b\n1) 1\n2) 0\n3) 1\n",
        ..cuckoo_command("cf.insertnx", Arity::AtLeast(4), WRITE, insert_nx)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, ITEM],
        summary: "Checks whether an item may be in a cuckoo filter.",
        script: "> CF.ADD f a\n1\n> CF.EXISTS f a\n1\n> CF.EXISTS f b\n0\n> CF.EXISTS absent a\n0\n",
        ..cuckoo_command("cf.exists", Arity::Exactly(3), READ, has_item::<Cuckoo>)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, ITEMS],
        summary: "Checks which items may be in a cuckoo filter.",
        script: "> CF.ADD f a\n1\n> CF.MEXISTS f a b\n1) 1\n2) 0\n",
        ..cuckoo_command("cf.mexists", Arity::AtLeast(3), READ, has_items::<Cuckoo>)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, ITEM],
        summary: "Estimates the number of occurrences of an item in a cuckoo filter.",
        script: "> CF.INSERT f ITEMS a a\n1) 1\n2) 1\n> CF.COUNT f a\n2\n> CF.COUNT absent a\n0\n",
        ..cuckoo_command("cf.count", Arity::Exactly(3), READ, count)
    },
    Command {
        keys: &[KeySpec::at(1, Access::TRIM)],
        args: &[KEY, ITEM],
        summary: "Removes one occurrence of an item from a cuckoo filter.",
        script: "> CF.ADD f a\n1\n> CF.DEL f a\n1\n> CF.DEL f a\n0\n> CF.DEL absent a\n\
            (error) Not found\n",
        ..cuckoo_command("cf.del", Arity::Exactly(3), Flags::WRITE.union(Flags::FAST), del)
    },
    Command {
        keys: CHANGE_KEY,
        args: &[KEY],
        summary: "Moves the items of a cuckoo filter to its older layers, and frees empty layers.",
        complexity: "O(N) with N items.",
        script: "> CF.COMPACT f\n(error) Cuckoo filter was not found\n> CF.ADD f a\n1\n\
            > CF.COMPACT f\nOK\n",
        ..cuckoo_command("cf.compact", Arity::Exactly(2), Flags::WRITE, compact)
    },
    Command {
        keys: PEEK_KEY,
        args: &[KEY],
        summary: "Returns the parameters and statistics of a cuckoo filter.",
        complexity: "O(1)",
        script: "> CF.RESERVE f 1024\nOK\n\
            > CF.INFO f\n 1) Size\n 2) 1080\n 3) Number of buckets\n 4) 512\n 5) Number of filters\n \
            6) 1\n 7) Number of items inserted\n 8) 0\n 9) Number of items deleted\n10) 0\n\
            11) Bucket size\n12) 2\n13) Expansion rate\n14) 1\n15) Max iterations\n16) 20\n",
        ..cuckoo_command("cf.info", Arity::Exactly(2), READ, info)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, Arg::integer("iterator")],
        summary: "Dumps a cuckoo filter in chunks, for CF.LOADCHUNK.",
        complexity: "O(N) with N bytes returned.",
        script: "> CF.RESERVE f 4\nOK\n> CF.SCANDUMP f 0\n1) 0\n2) (nil)\n> CF.ADD f a\n1\n\
            > CF.SCANDUMP f 1\n1) 5\n2) \\x00\\x00\\xc4\\x00\n> CF.SCANDUMP f 5\n1) 0\n2) (nil)\n\
            > CF.SCANDUMP f -1\n(error) Invalid position\n",
        ..cuckoo_command("cf.scandump", Arity::Exactly(3), READ, scan_dump)
    },
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, Arg::integer("iterator"), Arg::string("data")],
        summary: "Loads a cuckoo filter chunk produced by CF.SCANDUMP.",
        complexity: "O(N) with N bytes.",
        script: "> CF.LOADCHUNK f 1 x\n(error) Invalid header\n\
            > CF.LOADCHUNK f 2 x\n(error) ERR not found\n> CF.ADD f a\n1\n\
            > CF.LOADCHUNK f 9999 x\n(error) Couldn't load chunk!\n",
        ..cuckoo_command("cf.loadchunk", Arity::Exactly(4), WRITE, load_chunk)
    },
    Command {
        keys: PEEK_KEY,
        args: &[KEY],
        summary: "Describes a cuckoo filter in one line.",
        complexity: "O(1)",
        script: "> CF.RESERVE f 8\nOK\n> CF.DEBUG f\nbktsize:2 buckets:4 items:0 deletes:0 filters:1 \
            max_iterations:20 expansion:1\n",
        ..cuckoo_command("cf.debug", Arity::Exactly(2), READ, debug)
    },
];

fn default_params(call: &Call<'_>) -> CuckooParams {
    call.settings.sketches.cuckoo
}

/// Returns the minimum capacity, or 0 for replicated commands, which the master already accepted
/// under its own settings.
fn capacity_min(call: &Call<'_>, params: CuckooParams) -> u64 {
    if call.db.policy() == ExpiryPolicy::Ignore { 0 } else { 2 * u64::from(params.bucket_size) }
}

/// Stores a new filter. All parameters are propagated, since replicas may be configured
/// differently.
fn create(call: &mut Call<'_>, filter: Cuckoo, params: CuckooParams) {
    let key = call.key(1);
    call.db.insert(&key, Value::Sketch(Box::new(filter.into())), None);
    call.effects.add_changes(1);
    let capacity = params.capacity.to_string();
    let bucket_size = params.bucket_size.to_string();
    let moves_max = params.moves_max.to_string();
    let growth = params.growth.to_string();
    call.effects.propagate([
        b"CF.RESERVE".as_slice(),
        key.bytes,
        capacity.as_bytes(),
        b"BUCKETSIZE",
        bucket_size.as_bytes(),
        b"MAXITERATIONS",
        moves_max.as_bytes(),
        b"EXPANSION",
        growth.as_bytes(),
    ]);
}

fn reserve(call: &mut Call<'_>) -> Result<(), CmdError> {
    const TOO_SMALL: CmdError = CmdError::text("Capacity must be at least (BucketSize * 2)");
    if call.argv.len().is_multiple_of(2) {
        return Err(CmdError::WrongArgCount("cf.reserve"));
    }
    let argv = call.argv;
    let number =
        |word: &str, parse_error: &'static str, max: i64, min: i64, range: &'static str| {
            let Some(value) = option_value(argv, 3, word) else { return Ok(None) };
            let value = value.and_then(parse_integer).ok_or(CmdError::text(parse_error))?;
            if (min..=max).contains(&value) { Ok(Some(value)) } else { Err(CmdError::text(range)) }
        };
    let capacity = parse_integer(call.arg(2)).ok_or(CmdError::text("Bad capacity"))?;
    let mut params = default_params(call);
    if let Some(moves) = number(
        "MAXITERATIONS",
        "Couldn't parse MAXITERATIONS",
        65_535,
        1,
        "MAXITERATIONS: value must be an integer between 1 and 65535, inclusive.",
    )? {
        params.moves_max = moves as u16;
    }
    if let Some(size) = number(
        "BUCKETSIZE",
        "Couldn't parse BUCKETSIZE",
        255,
        1,
        "BUCKETSIZE: value must be an integer between 1 and 255, inclusive.",
    )? {
        params.bucket_size = size as u8;
    }
    if let Some(growth) = number(
        "EXPANSION",
        "Couldn't parse EXPANSION",
        32_768,
        0,
        "EXPANSION: value must be an integer between 0 and 32768, inclusive.",
    )? {
        params.growth = growth as u16;
    }
    params.capacity = u64::try_from(capacity).map_err(|_| TOO_SMALL)?;
    if params.capacity < capacity_min(call, params) {
        return Err(TOO_SMALL);
    }
    let key = call.key(1);
    if call.db.sketch::<Cuckoo>(&key)?.is_some() {
        return Err(EXISTS);
    }
    let filter = Cuckoo::new(params).ok_or(CmdError::text("Couldn't create Cuckoo Filter"))?;
    call.settings.memory_limit.check(filter.reported_bytes())?;
    create(call, filter, params);
    call.reply.ok();
    Ok(())
}

/// Whether an item was added, or the error.
type AddResult = Result<bool, CuckooFull>;

/// Adds the items from argument `first` on, creating the filter from `params` if needed.
fn add_items(
    call: &mut Call<'_>,
    first: usize,
    only_new: bool,
    params: Option<CuckooParams>,
) -> Result<Vec<AddResult>, CmdError> {
    let key = call.key(1);
    // Local limits do not apply to writes that the master has accepted.
    let is_replayed = call.db.policy() == ExpiryPolicy::Ignore;
    let layers_max =
        if is_replayed { usize::MAX } else { call.settings.sketches.cuckoo_layers_max };
    let items = call.argv.from(first);
    let mut created = None;
    let filter = match call.db.sketch_mut::<Cuckoo>(&key)? {
        Some(filter) => filter,
        None => {
            let filter = Cuckoo::new(params.ok_or(NOT_FOUND)?);
            let filter = filter.ok_or(CmdError::text("Could not create filter"))?;
            call.settings.memory_limit.check(filter.reported_bytes())?;
            created.insert(filter)
        }
    };
    if filter.layers() >= layers_max {
        call.db.mark_unchanged();
        return Err(CmdError::text("Maximum expansions reached"));
    }
    let limit = call.settings.memory_limit;
    let mut add = |item| {
        let exists = only_new && filter.contains(item);
        if exists { Ok(false) } else { filter.add_within(item, limit.bytes).map(|()| true) }
    };
    let outcomes: Vec<AddResult> = items.iter().map(&mut add).collect();
    let added = outcomes.iter().filter(|outcome| **outcome == Ok(true)).count();
    let is_limited =
        limit.bytes < BYTES_MAX && filter.growth() > 0 && outcomes.contains(&Err(CuckooFull));
    let is_created = created.is_some();
    if let (Some(filter), Some(params)) = (created, params) {
        create(call, filter, params);
    } else if added == 0 {
        call.db.mark_unchanged();
        return if is_limited { Err(limit.error()) } else { Ok(outcomes) };
    }
    if is_limited {
        // A replica has no limit, and would add the other items too.
        let added = items.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == Ok(true));
        let head = [b"CF.INSERT".as_slice(), key.bytes, b"ITEMS"];
        call.effects.propagate(head.into_iter().chain(added.map(|(item, _)| item)));
    } else if is_created {
        call.effects.propagate(call.argv.iter());
    }
    call.effects.add_changes(added as u64);
    Ok(outcomes)
}

fn add_one(call: &mut Call<'_>, only_new: bool) -> Result<(), CmdError> {
    let params = default_params(call);
    let outcomes = add_items(call, 2, only_new, Some(params))?;
    let is_added = outcomes[0].map_err(|CuckooFull| CmdError::text("Filter is full"))?;
    call.reply.boolean(is_added);
    Ok(())
}

fn add(call: &mut Call<'_>) -> Result<(), CmdError> {
    add_one(call, false)
}

fn add_nx(call: &mut Call<'_>) -> Result<(), CmdError> {
    add_one(call, true)
}

fn insert(call: &mut Call<'_>) -> Result<(), CmdError> {
    let outcomes = insert_items(call, "cf.insert", false)?;
    call.reply.array(outcomes.len());
    for outcome in outcomes {
        match outcome {
            Ok(is_added) => call.reply.boolean(is_added),
            Err(CuckooFull) if call.reply.protocol() == slotward_resp::Protocol::Resp3 => {
                call.reply.boolean(false);
            }
            Err(CuckooFull) => call.reply.integer(-1),
        }
    }
    Ok(())
}

fn insert_nx(call: &mut Call<'_>) -> Result<(), CmdError> {
    let outcomes = insert_items(call, "cf.insertnx", true)?;
    call.reply.array(outcomes.len());
    // Integers even in RESP3, because there are three outcomes.
    for outcome in outcomes {
        call.reply.integer(outcome.map_or(-1, i64::from));
    }
    Ok(())
}

fn insert_items(
    call: &mut Call<'_>,
    name: &'static str,
    only_new: bool,
) -> Result<Vec<AddResult>, CmdError> {
    let arity = || CmdError::WrongArgCount(name);
    let mut params = default_params(call);
    let mut may_create = true;
    let mut index = 2;
    let first = loop {
        // Redis matches options only by their first letter.
        let word = call.argv.get(index).ok_or_else(arity)?;
        index += 1;
        match word.first().map(u8::to_ascii_lowercase) {
            Some(b'i') => break index,
            Some(b'c') => {
                let capacity = call.argv.get(index).ok_or_else(arity)?;
                let capacity = parse_integer(capacity).ok_or(CmdError::text("Bad capacity"))?;
                let min = capacity_min(call, params);
                let capacity = u64::try_from(capacity).ok().filter(|capacity| *capacity >= min);
                let too_small = CmdError::text("Capacity must be at least (BucketSize * 2)");
                params.capacity = capacity.ok_or(too_small)?;
                index += 1;
            }
            Some(b'n') => may_create = false,
            _ => return Err(CmdError::text("Unknown argument received")),
        }
    };
    if first == call.argv.len() {
        return Err(arity());
    }
    add_items(call, first, only_new, may_create.then_some(params))
}

fn count(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let item = call.arg(2);
    let filter = call.db.sketch::<Cuckoo>(&key).ok().flatten();
    call.reply.integer(filter.map_or(0, |filter| filter.count(item)) as i64);
    Ok(())
}

fn del(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let item = call.arg(2);
    let filter = call.db.sketch_mut::<Cuckoo>(&key).ok().flatten();
    let is_removed = filter.ok_or(CmdError::text("Not found"))?.remove(item);
    if !is_removed {
        call.db.mark_unchanged();
    }
    call.effects.add_changes(u64::from(is_removed));
    call.reply.boolean(is_removed);
    Ok(())
}

fn compact(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let filter = call.db.sketch_mut::<Cuckoo>(&key).ok().flatten();
    filter.ok_or(CmdError::text("Cuckoo filter was not found"))?.compact(true);
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

fn info(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let filter = call.db.sketch::<Cuckoo>(&key)?.ok_or(NOT_FOUND)?;
    let fields = [
        ("Size", filter.reported_bytes() as i64),
        ("Number of buckets", filter.buckets() as i64),
        ("Number of filters", filter.layers() as i64),
        ("Number of items inserted", filter.items() as i64),
        ("Number of items deleted", filter.removals() as i64),
        ("Bucket size", filter.bucket_size().into()),
        ("Expansion rate", filter.growth().into()),
        ("Max iterations", filter.moves_max().into()),
    ];
    reply_info_fields(call.reply, &fields);
    Ok(())
}

fn scan_dump(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let position = parse_integer(call.arg(2));
    let position = position.and_then(|position| u64::try_from(position).ok());
    let position = position.ok_or(CmdError::text("Invalid position"))?;
    let filter = call.db.sketch::<Cuckoo>(&key)?.ok_or(NOT_FOUND)?;
    let next_chunk = match position {
        // An empty filter yields no chunks, not even the header.
        _ if filter.items() == 0 => None,
        0 => Some((filter.header(), 1)),
        _ => filter.chunk(position, CHUNK_BYTES),
    };
    call.reply.array(2);
    call.reply.integer(next_chunk.as_ref().map_or(0, |(_, next)| *next) as i64);
    call.reply.bulk_or_null(next_chunk.as_ref().map(|(chunk, _)| &chunk[..]));
    Ok(())
}

fn load_chunk(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let chunk = call.arg(3);
    let end = parse_integer(call.arg(2)).filter(|end| *end != 0);
    let end = end.ok_or(CmdError::text("Invalid position"))?;
    let exists = call.db.sketch::<Cuckoo>(&key)?.is_some();
    if end == 1 {
        if exists {
            return Err(EXISTS);
        }
        if chunk.len() != Cuckoo::HEADER_BYTES {
            return Err(CmdError::text("Invalid header"));
        }
        call.settings.memory_limit.check_items(Cuckoo::bytes_for_header(chunk).unwrap_or(0), 1)?;
        let filter = Cuckoo::from_header(chunk).ok_or(CmdError::text("Couldn't create filter!"))?;
        call.settings.memory_limit.check(filter.reported_bytes())?;
        call.db.insert(&key, Value::Sketch(Box::new(filter.into())), None);
    } else {
        let filter = call.db.sketch_mut::<Cuckoo>(&key)?.ok_or(NOT_FOUND)?;
        if !u64::try_from(end).is_ok_and(|end| filter.load_chunk(end, chunk)) {
            call.db.mark_unchanged();
            return Err(CmdError::text("Couldn't load chunk!"));
        }
    }
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

fn debug(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let filter = call.db.sketch::<Cuckoo>(&key)?.ok_or(NOT_FOUND)?;
    let text = format!(
        "bktsize:{} buckets:{} items:{} deletes:{} filters:{} max_iterations:{} expansion:{}",
        filter.bucket_size(),
        filter.buckets(),
        filter.items(),
        filter.removals(),
        filter.layers(),
        filter.moves_max(),
        filter.growth()
    );
    call.reply.bulk(text.as_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::testing::{Node, assert_propagation};

    #[test]
    fn new_filter_propagates_its_params() {
        assert_propagation(
            "replicas may have other settings",
            &["CF.ADD f a", "CF.ADDNX f a", "CF.DEL f a", "CF.DEL f a"],
            &[
                "CF.RESERVE f 1024 BUCKETSIZE 2 MAXITERATIONS 20 EXPANSION 1",
                "CF.ADD f a",
                "CF.DEL f a",
            ],
        );
    }

    #[test]
    fn the_number_of_layers_is_limited_for_clients_only() {
        let mut node = Node::new(1, 0);
        node.settings.sketches.cuckoo_layers_max = 2;
        node.run("CF.RESERVE f 4");
        let refused = (0..100).find(|item| node.run(&format!("CF.ADD f {item}")).starts_with('('));
        assert!(refused.is_some());
        assert_eq!(node.run("CF.ADD f x"), "(error) Maximum expansions reached");
        node.settings.sketches.cuckoo_layers_max = 20;
        (0..30).for_each(|item| assert_eq!(node.run(&format!("CF.ADD f {item}")), "1"));
        assert_eq!(node.replica().digest(node.now), node.digest(node.now));
    }
}
