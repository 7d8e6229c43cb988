//! `TOPK.*`: tracking of the most frequent items.

use slotward_keyspace::Value;
use slotward_sketch::TopK;

use super::{CHANGE_KEY, ITEM, KEY, PEEK_KEY, READ_KEY, WRITE, sketch_command};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Deprecated, Flags, Group};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::{parse_double, parse_integer};

const fn topk_command(
    name: &'static str,
    arity: Arity,
    flags: Flags,
    run: fn(&mut Call<'_>) -> Result<(), CmdError>,
) -> Command {
    let complexity = "O(N*K) with N items and a top-k list of size K.";
    Command { since: "2.0.0", complexity, ..sketch_command(name, arity, flags, Group::TopK, run) }
}

const ITEMS: Arg = ITEM.multiple();
const READ_UPDATE_KEY: &[KeySpec] = &[KeySpec::at(1, Access::READ_UPDATE)];

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: CHANGE_KEY,
        args: &[
            KEY,
            Arg::integer("topk"),
            Arg::block(
                "params",
                &[Arg::integer("width"), Arg::integer("depth"), Arg::double("decay")],
            )
            .optional(),
        ],
        summary: "Creates an empty top-k sketch.",
        complexity: "O(1)",
        script: "> TOPK.RESERVE t 3\nOK\n> TOPK.RESERVE t 3\n(error) TopK: key already exists\n\
            > TOPK.RESERVE u 3 50 5 0.9\nOK\n\
            > TOPK.RESERVE v 3 50 5 2\n\
            (error) TopK: invalid decay value. must be '<= 1' & '> 0'\n\
            > TOPK.RESERVE v 9000000000000\n(error) TopK: invalid k\n",
        ..topk_command("topk.reserve", Arity::AtLeast(3), WRITE, reserve)
    },
    Command {
        keys: READ_UPDATE_KEY,
        args: &[KEY, ITEMS],
        summary: "Adds items and returns the item that each displaced from the top-k list.",
        script: "> TOPK.RESERVE t 1 50 5 0.9\nOK\n> TOPK.ADD t a b\n1) (nil)\n2) a\n\
            > TOPK.ADD absent a\n(error) TopK: key does not exist\n",
        ..topk_command("topk.add", Arity::AtLeast(3), WRITE, add)
    },
    Command {
        keys: READ_UPDATE_KEY,
        args: &[KEY, Arg::block("items", &[ITEM, Arg::integer("increment")]).multiple()],
        summary: "Increments the counts of items and returns the item that each displaced.",
        script: "> TOPK.RESERVE t 1 50 5 0.9\nOK\n> TOPK.INCRBY t a 5 b 3\n1) (nil)\n2) (nil)\n\
            > TOPK.INCRBY t a 1 b 100001 c 1\n1) (nil)\n2) (error) TopK: increment must be an integer greater or equal to 0 \
            and smaller or equal to 100,000\n",
        ..topk_command("topk.incrby", Arity::AtLeast(4), WRITE, incr_by)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, ITEMS],
        summary: "Checks which items are in the top-k list.",
        script: "> TOPK.RESERVE t 2\nOK\n> TOPK.ADD t a\n1) (nil)\n> TOPK.QUERY t a b\n1) 1\n2) 0\n",
        ..topk_command("topk.query", Arity::AtLeast(3), Flags::READ, query)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, ITEMS],
        summary: "Returns the estimated counts of items.",
        deprecated: Some(Deprecated { since: "2.4", replaced_by: "TOPK.LIST with WITHCOUNT" }),
        script: "> TOPK.RESERVE t 2\nOK\n> TOPK.INCRBY t a 7\n1) (nil)\n> TOPK.COUNT t a b\n1) 7\n2) 0\n",
        ..topk_command("topk.count", Arity::AtLeast(3), Flags::READ, count)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, Arg::word("withcount", "WITHCOUNT").optional()],
        summary: "Returns the top-k items, most frequent first.",
        complexity: "O(K*log(K)) with K items.",
        script: "> TOPK.RESERVE t 2\nOK\n> TOPK.INCRBY t a 3 b 5\n1) (nil)\n2) (nil)\n\
            > TOPK.LIST t\n1) b\n2) a\n> TOPK.LIST t WITHCOUNT\n1) b\n2) 5\n3) a\n4) 3\n\
            > TOPK.LIST t x\n(error) WITHCOUNT keyword expected\n",
        ..topk_command("topk.list", Arity::AtLeast(2), Flags::READ, list)
    },
    Command {
        keys: PEEK_KEY,
        args: &[KEY],
        summary: "Returns the parameters of a top-k sketch.",
        complexity: "O(1)",
        script: "> TOPK.RESERVE t 2\nOK\n\
            > TOPK.INFO t\n1) k\n2) 2\n3) width\n4) 8\n5) depth\n6) 7\n7) decay\n8) 0.9\n",
        ..topk_command("topk.info", Arity::Exactly(2), Flags::READ, info)
    },
];

const NO_SUCH_KEY: CmdError = CmdError::text("TopK: key does not exist");

fn reserve(call: &mut Call<'_>) -> Result<(), CmdError> {
    let argc = call.argv.len();
    if argc != 3 && argc != 6 {
        return Err(CmdError::WrongArgCount("topk.reserve"));
    }
    let key = call.key(1);
    if call.db.exists(&key) {
        return Err(CmdError::text("TopK: key already exists"));
    }
    let size = |at: usize, error: &'static str| {
        let size = parse_integer(call.arg(at)).and_then(|size| u64::try_from(size).ok());
        size.filter(|size| *size > 0).ok_or(CmdError::text(error))
    };
    let k = size(2, "TopK: invalid k")?;
    let (width, depth, decay) = if argc == 6 {
        let width = size(3, "TopK: invalid width")?;
        let depth = size(4, "TopK: invalid depth")?;
        let decay = parse_double(call.arg(5)).filter(|decay| *decay > 0.0 && *decay <= 1.0);
        let error = "TopK: invalid decay value. must be '<= 1' & '> 0'";
        (width, depth, decay.ok_or(CmdError::text(error))?)
    } else {
        (8, 7, 0.9)
    };
    let words = width.saturating_mul(depth).saturating_add(k.saturating_mul(3));
    call.settings.memory_limit.check_items(words, 8)?;
    // RedisBloom has no specific error for an oversized sketch.
    let sketch = TopK::new(k, width, depth, decay);
    let sketch = sketch.ok_or(CmdError::text("TopK: invalid k"))?;
    call.db.insert(&key, Value::Sketch(Box::new(sketch.into())), None);
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

/// Adds items and replies with the item that each displaced. `error` is appended as the last
/// element.
fn add_items<'a>(
    call: &mut Call<'_>,
    items: impl ExactSizeIterator<Item = (&'a [u8], u32)>,
    error: Option<&str>,
) -> Result<(), CmdError> {
    let key = call.key(1);
    let sketch = call.db.sketch_mut::<TopK>(&key)?.ok_or(NO_SUCH_KEY)?;
    call.reply.array(items.len() + usize::from(error.is_some()));
    for (item, increment) in items {
        call.reply.bulk_or_null(sketch.add(item, increment).as_deref());
    }
    error.into_iter().for_each(|text| call.reply.error(text));
    call.effects.add_changes(1);
    Ok(())
}

fn add(call: &mut Call<'_>) -> Result<(), CmdError> {
    let items = call.argv.from(2);
    add_items(call, items.iter().map(|item| (item, 1)), None)
}

fn incr_by(call: &mut Call<'_>) -> Result<(), CmdError> {
    const INVALID_INCREMENT: &str =
        "TopK: increment must be an integer greater or equal to 0 and smaller or equal to 100,000";
    let argv = call.argv;
    if !argv.len().is_multiple_of(2) {
        return Err(CmdError::WrongArgCount("topk.incrby"));
    }
    let item = |at: usize| {
        let increment =
            parse_integer(&argv[at + 1]).and_then(|increment| u32::try_from(increment).ok());
        Some((&argv[at], increment.filter(|increment| *increment <= 100_000)?))
    };
    let items: Vec<_> = (2..argv.len()).step_by(2).map_while(item).collect();
    let error = (2 + items.len() * 2 < argv.len()).then_some(INVALID_INCREMENT);
    add_items(call, items.into_iter(), error)
}

fn query(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let items = call.argv.from(2);
    let sketch = call.db.sketch::<TopK>(&key)?.ok_or(NO_SUCH_KEY)?;
    call.reply.array(items.len());
    items.iter().for_each(|item| call.reply.boolean(sketch.contains(item)));
    Ok(())
}

fn count(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let items = call.argv.from(2);
    let sketch = call.db.sketch::<TopK>(&key)?.ok_or(NO_SUCH_KEY)?;
    call.reply.array(items.len());
    items.iter().for_each(|item| call.reply.integer(sketch.count(item).into()));
    Ok(())
}

fn list(call: &mut Call<'_>) -> Result<(), CmdError> {
    if call.argv.len() > 3 {
        return Err(CmdError::WrongArgCount("topk.list"));
    }
    let option = call.argv.get(2);
    // Redis accepts any prefix of the keyword.
    let is_option = |word: &[u8]| {
        b"WITHCOUNT".get(..word.len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case(word))
    };
    if option.is_some_and(|word| !is_option(word)) {
        return Err(CmdError::text("WITHCOUNT keyword expected"));
    }
    let key = call.key(1);
    let list = call.db.sketch::<TopK>(&key)?.ok_or(NO_SUCH_KEY)?.list();
    call.reply.array(list.len() * if option.is_some() { 2 } else { 1 });
    for (item, count) in list {
        call.reply.bulk(item);
        if option.is_some() {
            call.reply.integer(count.into());
        }
    }
    Ok(())
}

fn info(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let sketch = call.db.sketch::<TopK>(&key)?.ok_or(NO_SUCH_KEY)?;
    call.reply.map(4);
    for (name, size) in [("k", sketch.k()), ("width", sketch.width()), ("depth", sketch.depth())] {
        call.reply.simple(name);
        call.reply.integer(size as i64);
    }
    call.reply.simple("decay");
    call.reply.double(sketch.decay());
    Ok(())
}
