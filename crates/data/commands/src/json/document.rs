//! Commands that set, merge, delete and clear JSON values.

use slotward_json::{
    Changes, Document, FloatKind, InsertTarget, Location, Number, Path, ValueRef, merge_at, parse,
    round_float_arrays,
};
use slotward_keyspace::{Key, Value};

use super::{
    CHANGE_KEY, KEY, KEY_AND_PATH, NO_KEY, PATH, Planned, Propagation, ResolvedPath, Targets,
    VALUE, WRITE, apply, change, change_limits, find, is_replayed, json_command, path_text,
    record_change, utf_8,
};
use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::settings::DataSettings;

const DEL_SCRIPT: &str = "> JSON.SET d $ '{\"a\":1,\"b\":{\"a\":2}}'\nOK\n> JSON.DEL d $..a\n2\n\
    > JSON.GET d\n{\\\"b\\\":{}}\n> JSON.DEL d\n1\n> EXISTS d\n0\n";
const FORGET_SCRIPT: &str =
    "> JSON.SET d $ [1,2,3]\nOK\n> JSON.FORGET d $[0]\n1\n> JSON.GET d\n[2,3]\n";

/// Command table entries.
pub(crate) const COMMANDS: &[Command] = &[
    Command {
        keys: CHANGE_KEY,
        args: &[
            KEY,
            PATH,
            VALUE,
            Arg::one_of("condition", &[Arg::word("nx", "NX"), Arg::word("xx", "XX")]).optional(),
            Arg::one_of(
                "fpha-type",
                &[
                    Arg::word("bf16", "BF16"),
                    Arg::word("fp16", "FP16"),
                    Arg::word("fp32", "FP32"),
                    Arg::word("fp64", "FP64"),
                ],
            )
            .token("FPHA")
            .optional()
            .since("8.8.0"),
        ],
        summary: "Stores a value at a path. The path `$` creates or replaces the document.",
        script: "> JSON.SET d $ '{\"a\":1}'\nOK\n> JSON.SET d $.b [1,2]\nOK\n\
            > JSON.SET d $.b[0] true XX\nOK\n> JSON.GET d\n{\\\"a\\\":1,\\\"b\\\":[true,2]}\n\
            > JSON.SET d $.a 2 NX\n(nil)\n> JSON.SET d $.c.x 2\n(nil)\n\
            > JSON.SET d $.b[9] 2\n(error) ERR array index out of range\n\
            > JSON.SET d $..x 2\n(error) Err wrong static path\n\
            > JSON.SET e $.a 1\n(error) ERR new objects must be created at the root\n\
            > JSON.SET e $ [0.1,2] FPHA FP16\nOK\n> JSON.GET e\n[0.099975586,2.0]\n",
        ..json_command("json.set", Arity::AtLeast(4), WRITE, set)
    },
    Command {
        keys: CHANGE_KEY,
        args: &[KEY, PATH, VALUE],
        since: "2.6.0",
        summary: "Merges a patch into the values at a path (RFC 7396). Null members are deleted.",
        script: "> JSON.SET d $ '{\"a\":1,\"b\":{\"x\":1}}'\nOK\n\
            > JSON.MERGE d $ '{\"a\":null,\"b\":{\"y\":2}}'\nOK\n\
            > JSON.GET d\n{\\\"b\\\":{\\\"x\\\":1,\\\"y\\\":2}}\n",
        ..json_command("json.merge", Arity::Exactly(4), WRITE, json_merge)
    },
    Command {
        keys: &[KeySpec::range(1, -1, 3, Access::CHANGE)],
        args: &[Arg::block("triplet", &[KEY, PATH, VALUE]).multiple()],
        since: "2.6.0",
        summary: "Atomically sets several paths in one or more documents.",
        complexity: "O(N) with the sizes of the documents.",
        script: "> JSON.MSET {d}1 $ '{\"a\":1}' {d}2 $ 2\nOK\n\
            > JSON.MSET {d}1 $.a 5 {d}3 $.a 2\n\
            (error) ERR new objects must be created at the root\n\
            > JSON.MGET {d}1 {d}2 .\n1) {\\\"a\\\":1}\n2) 2\n\
            > JSON.MSET {d}1 $.a [7] {d}2 $ [8]\nOK\n\
            > JSON.MSET {d}2 $ [] {d}2 $[0] 9 {d}1 $.a[0] 9\nOK\n\
            > JSON.MGET {d}1 {d}2 .\n1) {\\\"a\\\":[9]}\n2) []\n",
        ..json_command("json.mset", Arity::AtLeast(4), WRITE, super::mset::mset)
    },
    Command {
        keys: &[KeySpec::at(1, Access::TRIM)],
        args: KEY_AND_PATH,
        summary: "Removes the values at a path. Removing the root deletes the key.",
        script: DEL_SCRIPT,
        ..json_command("json.del", Arity::AtLeast(2), Flags::WRITE, del)
    },
    Command {
        keys: &[KeySpec::at(1, Access::TRIM)],
        args: KEY_AND_PATH,
        summary: "Alias of `JSON.DEL`.",
        script: FORGET_SCRIPT,
        ..json_command("json.forget", Arity::AtLeast(2), Flags::WRITE, del)
    },
    Command {
        keys: CHANGE_KEY,
        args: KEY_AND_PATH,
        since: "2.0.0",
        summary: "Empties arrays and objects and sets numbers to 0.",
        script: "> JSON.SET d $ '{\"a\":[1],\"b\":2,\"c\":\"x\",\"d\":{}}'\nOK\n\
            > JSON.CLEAR d $.*\n2\n> JSON.GET d\n{\\\"a\\\":[],\\\"b\\\":0,\\\"c\\\":\\\"x\\\",\\\"d\\\":{}}\n",
        ..json_command("json.clear", Arity::AtLeast(2), Flags::WRITE, clear)
    },
];

pub(super) const NOT_AT_ROOT: CmdError =
    CmdError::text("ERR new objects must be created at the root");
const AMBIGUOUS: CmdError = CmdError::text("Err wrong static path");

/// The options of `JSON.SET`.
#[derive(Default)]
struct Options {
    /// Whether the path must exist (`XX`) or must not (`NX`).
    must_exist: Option<bool>,
    floats: Option<FloatKind>,
}

impl Options {
    fn parse(call: &Call<'_>) -> Result<Options, CmdError> {
        const NO_VALUE: CmdError = CmdError::WrongArgCount("json.set");
        let mut options = Options::default();
        let mut words = call.argv.from(4).iter();
        while let Some(word) = words.next() {
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            if (is("NX") || is("XX")) && options.must_exist.is_none() {
                options.must_exist = Some(is("XX"));
            } else if is("FPHA") && options.floats.is_none() {
                let kind = words.next().ok_or(NO_VALUE)?;
                let matches_kind =
                    |known: &FloatKind| kind.eq_ignore_ascii_case(known.name().as_bytes());
                options.floats =
                    Some(FloatKind::ALL.into_iter().find(matches_kind).ok_or(CmdError::Syntax)?);
            } else if is("FORMAT") {
                // Legacy option; only text formats are supported.
                let format = words.next().ok_or(NO_VALUE)?;
                if ![&b"JSON"[..], b"STRING"].iter().any(|known| format.eq_ignore_ascii_case(known))
                {
                    return Err(CmdError::Syntax);
                }
            } else {
                return Err(CmdError::Syntax);
            }
        }
        Ok(options)
    }
}

/// The action needed to set a value at a path.
pub(super) enum SetPlan<'p> {
    /// Replace the whole document.
    Replace,
    /// Replace the values at these locations.
    ReplaceAt(Vec<Location>),
    /// Add a member to this object.
    Add(Location, &'p str),
    /// The parent does not exist.
    NoParent,
}

pub(super) fn plan<'p>(document: &Document, path: &'p Path<'_>) -> Result<SetPlan<'p>, CmdError> {
    if path.is_root() {
        return Ok(SetPlan::Replace);
    }
    let locations = path.find(document)?;
    if !locations.is_empty() {
        return Ok(SetPlan::ReplaceAt(locations));
    }
    match path.insert_target(document)? {
        InsertTarget::Member(object, name) => Ok(SetPlan::Add(object, name)),
        InsertTarget::NoParent => Ok(SetPlan::NoParent),
        InsertTarget::Element => Err(CmdError::text("ERR array index out of range")),
        InsertTarget::Ambiguous => Err(AMBIGUOUS),
    }
}

impl SetPlan<'_> {
    /// Computes the changes to the document.
    pub(super) fn changes(
        &self,
        document: &Document,
        packed: &[u8],
        settings: &DataSettings,
    ) -> Changes {
        let mut changes = Changes::with_limits(change_limits(settings));
        match self {
            SetPlan::Replace => changes.replace(document, Location::ROOT, packed),
            SetPlan::ReplaceAt(locations) => {
                // Fail before copying anything.
                changes.admit(locations.len() * packed.len());
                locations.iter().for_each(|location| changes.replace(document, *location, packed));
            }
            SetPlan::Add(object, name) => changes.add_member(document, *object, name, packed),
            SetPlan::NoParent => {}
        }
        changes
    }
}

/// Stores a document at a new key.
fn create(
    call: &mut Call<'_>,
    key: &Key<'_>,
    packed: Vec<u8>,
    event: &'static str,
) -> Result<(), CmdError> {
    let document = Document::from_packed(packed).check_size(call.settings.string_bytes_max)?;
    call.db.insert(key, Value::Json(document), None);
    call.effects.elements.replaced(key);
    record_change(call, key, event);
    call.reply.ok();
    Ok(())
}

pub(super) fn is_root(path: &str) -> bool {
    matches!(path, "$" | ".")
}

fn set(call: &mut Call<'_>) -> Result<(), CmdError> {
    let options = Options::parse(call)?;
    let text = utf_8(call.arg(2))?;
    let json = utf_8(call.arg(3))?;
    let key = call.key(1);
    let is_replayed = is_replayed(call);
    let document = find(&mut call.db, &key)?;
    let mut packed = parse(json)?;
    if let Some(kind) = options.floats {
        packed = round_float_arrays(Document::from_packed(packed).root(), kind)?;
    }
    let Some(document) = document else {
        if options.must_exist == Some(true) {
            call.reply.null();
            return Ok(());
        }
        if !is_root(text) {
            return Err(NOT_AT_ROOT);
        }
        return create(call, &key, packed, "json.set");
    };
    let path = Path::parse(text)?.replayed(is_replayed);
    if let Some(must_exist) = options.must_exist
        && must_exist == (!path.is_root() && path.find(document)?.is_empty())
    {
        // `NX` requires an unambiguous path, even if the path already has matches.
        if !must_exist && path.insert_target(document)? == InsertTarget::Ambiguous {
            return Err(AMBIGUOUS);
        }
        call.reply.null();
        return Ok(());
    }
    let plan = plan(document, &path)?;
    let propagation = Propagation::of(&path, document, call.argv);
    let mut targets = Targets::new(&call.effects.elements);
    targets.add_plan(document, &plan);
    match plan {
        SetPlan::NoParent => {
            call.reply.null();
            return Ok(());
        }
        SetPlan::Replace => {
            let new = Document::from_packed(packed).check_size(call.settings.string_bytes_max)?;
            change(call, &key, targets, "json.set", |document| {
                *document = new;
                Ok(())
            })?;
        }
        plan => {
            let changes = plan.changes(document, &packed, call.settings);
            apply(call, &key, Planned { changes, targets }, "json.set")?;
        }
    }
    propagation.record(call, 3);
    call.reply.ok();
    Ok(())
}

fn json_merge(call: &mut Call<'_>) -> Result<(), CmdError> {
    let text = utf_8(call.arg(2))?;
    let json = utf_8(call.arg(3))?;
    let key = call.key(1);
    let is_replayed = is_replayed(call);
    let document = find(&mut call.db, &key)?;
    let patch = Document::parse(json)?;
    let Some(document) = document else {
        if !is_root(text) {
            return Err(NOT_AT_ROOT);
        }
        return create(call, &key, patch.root().packed().into_owned(), "json.merge");
    };
    let path = Path::parse(text)?.replayed(is_replayed);
    let limits = change_limits(call.settings);
    let plan = plan(document, &path)?;
    let propagation = Propagation::of(&path, document, call.argv);
    let mut targets = Targets::new(&call.effects.elements);
    targets.add_merge(document, &plan, patch.root());
    match plan {
        SetPlan::NoParent => {
            call.reply.null();
            return Ok(());
        }
        SetPlan::Replace => change(call, &key, targets, "json.merge", |document| {
            merge_at(document, vec![Location::ROOT], patch.root(), limits)
        })?,
        SetPlan::ReplaceAt(locations) => change(call, &key, targets, "json.merge", |document| {
            merge_at(document, locations, patch.root(), limits)
        })?,
        // A new member is inserted verbatim, including its null members.
        plan @ SetPlan::Add(..) => {
            let changes = plan.changes(document, &patch.root().packed(), call.settings);
            apply(call, &key, Planned { changes, targets }, "json.merge")?;
        }
    }
    propagation.record(call, 3);
    call.reply.ok();
    Ok(())
}

fn del(call: &mut Call<'_>) -> Result<(), CmdError> {
    let text = path_text(call.argv, 2)?;
    let key = call.key(1);
    let is_replayed = is_replayed(call);
    let Some(document) = find(&mut call.db, &key)? else {
        if is_root(text) {
            call.effects.elements.deleted_missing(&key);
        }
        call.reply.integer(0);
        return Ok(());
    };
    let path = Path::parse(text)?.replayed(is_replayed);
    let mut locations = document.outermost(path.find(document)?);
    if path.is_root() {
        call.db.remove(&key);
        call.effects.elements.deleted(&key);
        record_change(call, &key, "json.del");
    } else {
        let propagation = Propagation::of(&path, document, call.argv);
        // A filter may match the root, which is not deleted.
        locations.retain(|location| !location.is_root());
        // Deletion cannot grow the document, so no size limit is needed.
        let mut changes = Changes::default();
        let mut targets = Targets::new(&call.effects.elements);
        for location in &locations {
            changes.remove(document, *location);
            targets.add(document, *location);
        }
        apply(call, &key, Planned { changes, targets }, "json.del")?;
        propagation.record(call, 3);
    }
    call.reply.integer(locations.len() as i64);
    Ok(())
}

fn clear(call: &mut Call<'_>) -> Result<(), CmdError> {
    let mut target = ResolvedPath::at(call, 2)?;
    let document = find(&mut call.db, &target.key)?.ok_or(NO_KEY)?;
    let mut changes = Changes::default();
    let mut targets = Targets::new(&call.effects.elements);
    let mut cleared = 0;
    for location in document.outermost(std::mem::take(&mut target.locations)) {
        match document.at(location).get() {
            ValueRef::Array(members) if members.len() > 0 => {
                changes.replace(document, location, &parse("[]")?);
            }
            ValueRef::Object(members) if members.len() > 0 => {
                changes.replace(document, location, &parse("{}")?);
            }
            ValueRef::Number(number) if number.as_f64() != 0.0 => {
                changes.replace_number(document, location, Number::Int(0));
            }
            _ => continue,
        }
        targets.add(document, location);
        cleared += 1;
    }
    target.apply(call, Planned { changes, targets }, "json.clear")?;
    call.reply.integer(cleared);
    Ok(())
}
