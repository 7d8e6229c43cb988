//! `CMS.…`: count-min sketches.

use slotward_keyspace::{Key, Value, ValueRef, WrongType};
use slotward_sketch::{CountMin, SketchType};

use super::{CHANGE_KEY, ITEM, KEY, PEEK_KEY, READ_KEY, WRITE, reply_info_fields, sketch_command};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::number::{parse_double, parse_integer};

const fn cms_command(
    name: &'static str,
    arity: Arity,
    flags: Flags,
    run: fn(&mut Call<'_>) -> Result<(), CmdError>,
) -> Command {
    Command { since: "2.0.0", ..sketch_command(name, arity, flags, Group::CountMin, run) }
}

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, Arg::integer("width"), Arg::integer("depth")],
        summary: "Creates a count-min sketch with the given width and depth.",
        script: "> CMS.INITBYDIM c 2000 5\nOK\n> CMS.INITBYDIM c 2000 5\n\
            (error) CMS: key already exists\n> CMS.INITBYDIM d 0 5\n(error) CMS: invalid width\n\
            > CMS.INITBYDIM d 9000000000000 5\n(error) CMS: Insufficient memory to create the key\n",
        ..cms_command("cms.initbydim", Arity::Exactly(4), WRITE, init_by_dim)
    },
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, Arg::double("error"), Arg::double("probability")],
        summary: "Creates a count-min sketch for the given error bound and failure probability.",
        script: "> CMS.INITBYPROB c 0.001 0.01\nOK\n\
            > CMS.INFO c\n1) width\n2) 2000\n3) depth\n4) 7\n5) count\n6) 0\n\
            > CMS.INITBYPROB d 2 0.01\n(error) CMS: invalid overestimation value\n",
        ..cms_command("cms.initbyprob", Arity::Exactly(4), WRITE, init_by_prob)
    },
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, Arg::block("items", &[ITEM, Arg::integer("increment")]).multiple()],
        summary: "Increments the counts of items.",
        complexity: "O(N) with N items.",
        script: "> CMS.INITBYDIM c 2000 5\nOK\n> CMS.INCRBY c a 3 b 5\n1) 3\n2) 5\n\
            > CMS.INCRBY c a 4294967295\n1) (error) CMS: INCRBY overflow\n\
            > CMS.INCRBY c a -1\n(error) CMS: Number cannot be negative\n\
            > CMS.INCRBY absent a 1\n(error) CMS: key does not exist\n",
        ..cms_command("cms.incrby", Arity::AtLeast(4), WRITE, incr_by)
    },
    Command {
        keys: READ_KEY,
        args: &[KEY, ITEM.multiple()],
        summary: "Returns the estimated counts of items, which may be too high.",
        complexity: "O(N) with N items.",
        script: "> CMS.INITBYDIM c 2000 5\nOK\n> CMS.INCRBY c a 3\n1) 3\n> CMS.QUERY c a b\n\
            1) 3\n2) 0\n",
        ..cms_command("cms.query", Arity::AtLeast(3), Flags::READ, query)
    },
    Command {
        keys: &[KeySpec::at(1, Access::OVERWRITE), KeySpec::counted(2, Access::READ)],
        args: &[
            Arg::key("destination"),
            Arg::integer("numkeys"),
            Arg::key("source").key_spec(1).multiple(),
            Arg::integer("weight").token("WEIGHTS").optional().multiple(),
        ],
        summary: "Replaces a count-min sketch by the sum of several of the same size.",
        complexity: "O(N) with N sketches.",
        script: "> CMS.INITBYDIM {c}1 9 2\nOK\n> CMS.INITBYDIM {c}2 9 2\nOK\n\
            > CMS.INCRBY {c}1 a 3\n1) 3\n> CMS.INCRBY {c}2 a 4\n1) 4\n\
            > CMS.MERGE {c}2 2 {c}1 {c}2 WEIGHTS 10 1\nOK\n> CMS.QUERY {c}2 a\n1) 34\n\
            > CMS.MERGE {c}2 1 {c}1 {c}2\n(error) CMS: wrong number of keys\n\
            > CMS.MERGE {c}2 1 {c}3\n(error) CMS: key does not exist\n\
            > CMS.MERGE {c}2 1 {c}1 WEIGHTS -1\n(error) CMS: MERGE overflow\n",
        ..cms_command("cms.merge", Arity::AtLeast(4), WRITE, merge)
    },
    Command {
        keys: PEEK_KEY,
        args: &[KEY],
        summary: "Returns a count-min sketch's dimensions and total count.",
        script: "> CMS.INITBYDIM c 20 5\nOK\n> CMS.INCRBY c a 3\n1) 3\n\
            > CMS.INFO c\n1) width\n2) 20\n3) depth\n4) 5\n5) count\n6) 3\n",
        ..cms_command("cms.info", Arity::Exactly(2), Flags::READ, info)
    },
];

const NO_SUCH_KEY: CmdError = CmdError::text("CMS: key does not exist");

fn create(call: &mut Call<'_>, width: u64, depth: u64) -> Result<(), CmdError> {
    let key = call.key(1);
    call.settings.memory_limit.check_items(width.saturating_mul(depth), 4)?;
    let sketch = CountMin::new(width, depth);
    let sketch = sketch.ok_or(CmdError::text("CMS: Insufficient memory to create the key"))?;
    call.db.insert(&key, Value::Sketch(Box::new(sketch.into())), None);
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

fn require_new_key(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    if call.db.exists(&key) { Err(CmdError::text("CMS: key already exists")) } else { Ok(()) }
}

fn init_by_dim(call: &mut Call<'_>) -> Result<(), CmdError> {
    require_new_key(call)?;
    let size = |at: usize, error: &'static str| {
        let size = parse_integer(call.arg(at)).and_then(|size| u64::try_from(size).ok());
        size.filter(|size| *size > 0).ok_or(CmdError::text(error))
    };
    let width = size(2, "CMS: invalid width")?;
    let depth = size(3, "CMS: invalid depth")?;
    create(call, width, depth)
}

fn init_by_prob(call: &mut Call<'_>) -> Result<(), CmdError> {
    require_new_key(call)?;
    let fraction = |at: usize, error: &'static str| {
        let fraction =
            parse_double(call.arg(at)).filter(|fraction| *fraction > 0.0 && *fraction < 1.0);
        fraction.ok_or(CmdError::text(error))
    };
    let error = fraction(2, "CMS: invalid overestimation value")?;
    let failure = fraction(3, "CMS: invalid prob value")?;
    let (width, depth) = CountMin::size_for(error, failure);
    create(call, width, depth)
}

fn incr_by(call: &mut Call<'_>) -> Result<(), CmdError> {
    if !call.argv.len().is_multiple_of(2) {
        return Err(CmdError::WrongArgCount("cms.incrby"));
    }
    let key = call.key(1);
    let argv = call.argv;
    let items = (2..argv.len()).step_by(2).map(|at| {
        let increment =
            parse_integer(&argv[at + 1]).ok_or(CmdError::text("CMS: Cannot parse number"))?;
        let negative = |_| CmdError::text("CMS: Number cannot be negative");
        Ok((&argv[at], u64::try_from(increment).map_err(negative)?))
    });
    if let Some(error) = items.clone().find_map(Result::<_, CmdError>::err) {
        call.db.sketch::<CountMin>(&key)?.ok_or(NO_SUCH_KEY)?;
        return Err(error);
    }
    let sketch = call.db.sketch_mut::<CountMin>(&key)?.ok_or(NO_SUCH_KEY)?;
    call.reply.array(items.len());
    for (item, increment) in items.flatten() {
        match sketch.add(item, increment) {
            u32::MAX => call.reply.error("CMS: INCRBY overflow"),
            count => call.reply.integer(count.into()),
        }
    }
    call.effects.add_changes(1);
    Ok(())
}

fn query(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let items = call.argv.from(2);
    let sketch = call.db.sketch::<CountMin>(&key)?.ok_or(NO_SUCH_KEY)?;
    call.reply.array(items.len());
    items.iter().for_each(|item| call.reply.integer(sketch.count(item).into()));
    Ok(())
}

fn merge(call: &mut Call<'_>) -> Result<(), CmdError> {
    const WRONG_COUNT: CmdError = CmdError::text("CMS: wrong number of keys");
    let argc = call.argv.len();
    let count = parse_integer(call.arg(2)).ok_or(CmdError::text("CMS: invalid numkeys"))?;
    let count = usize::try_from(count).ok().filter(|count| *count > 0 && *count <= argc - 3);
    let count = count.ok_or(WRONG_COUNT)?;
    let weights_index = 3 + count;
    let is_weighted = argc > weights_index && call.is_keyword(weights_index, "WEIGHTS");
    if is_weighted && argc != weights_index + 1 + count {
        return Err(CmdError::text("CMS: wrong number of keys/weights"));
    }
    if !is_weighted && argc != weights_index {
        return Err(WRONG_COUNT);
    }
    let keys: Vec<Key<'_>> =
        [1].into_iter().chain(3..3 + count).map(|index| call.key(index)).collect();
    let sketches = call.db.values(&keys);
    let sketch = |at: usize| match sketches[at] {
        None => Err(NO_SUCH_KEY),
        Some(ValueRef::Sketch(sketch)) => CountMin::of(sketch).ok_or(WrongType.into()),
        Some(_) => Err(WrongType.into()),
    };
    let size = |sketch: &CountMin| (sketch.width(), sketch.depth());
    let dest_size = size(sketch(0)?);
    let mut sources = Vec::with_capacity(count);
    for index in 0..count {
        let weight = if is_weighted {
            parse_integer(&call.argv[weights_index + 1 + index])
        } else {
            Some(1)
        };
        let weight = weight.ok_or(CmdError::text("CMS: invalid weight value"))?;
        let source = sketch(index + 1)?;
        if size(source) != dest_size {
            return Err(CmdError::text("CMS: width/depth is not equal"));
        }
        sources.push((source, weight));
    }
    let sum = CountMin::sum(&sources).map_err(|_| CmdError::text("CMS: MERGE overflow"))?;
    *call.db.sketch_mut::<CountMin>(&keys[0])?.ok_or(NO_SUCH_KEY)? = sum;
    call.effects.add_changes(1);
    call.reply.ok();
    Ok(())
}

fn info(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let sketch = call.db.sketch::<CountMin>(&key)?.ok_or(NO_SUCH_KEY)?;
    let fields = [
        ("width", sketch.width() as i64),
        ("depth", sketch.depth() as i64),
        ("count", sketch.total() as i64),
    ];
    reply_info_fields(call.reply, &fields);
    Ok(())
}
