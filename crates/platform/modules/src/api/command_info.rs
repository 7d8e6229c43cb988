//! Converts the argument of `SetCommandInfo` into fields of a table row.

use std::ffi::c_int;

use slotward_commands::{Access, Arg, ArgKind, Arity, BeginSearch, FindKeys, KeySpec};

use super::ffi::{Array, Text};
use crate::command::CommandDraft;

/// The sizes of the structures in the module's header.
#[repr(C)]
struct Layout {
    version: c_int,
    history_entry_bytes: usize,
    key_spec_bytes: usize,
    arg_bytes: usize,
}

#[repr(C)]
pub(super) struct CommandInfo {
    layout: Option<&'static Layout>,
    summary: Text,
    complexity: Text,
    since: Text,
    history: Array<[Text; 2]>,
    tips: Text,
    arity: c_int,
    key_specs: Array<RawKeySpec>,
    args: Array<RawArg>,
}

#[repr(C)]
struct RawKeySpec {
    notes: Text,
    flags: u64,
    begin_kind: c_int,
    begin: RawBegin,
    find_kind: c_int,
    find: [c_int; 3],
}

#[repr(C)]
union RawBegin {
    index: c_int,
    keyword: RawKeyword,
}

#[repr(C)]
#[derive(Clone, Copy)]
struct RawKeyword {
    word: Text,
    from: c_int,
}

#[repr(C)]
struct RawArg {
    name: Text,
    kind: c_int,
    key_spec: c_int,
    token: Text,
    summary: Text,
    since: Text,
    flags: c_int,
    deprecated_since: Text,
    args: Array<RawArg>,
}

/// By bit.
const ACCESS_FLAGS: [Access; 11] = [
    Access::RO,
    Access::RW,
    Access::OW,
    Access::RM,
    Access::ACCESS,
    Access::UPDATE,
    Access::INSERT,
    Access::DELETE,
    Access::NOT_KEY,
    Access::INCOMPLETE,
    Access::VARIABLE,
];

/// By number.
const ARG_KINDS: [ArgKind; 9] = [
    ArgKind::String,
    ArgKind::Integer,
    ArgKind::Double,
    ArgKind::Key,
    ArgKind::Pattern,
    ArgKind::UnixTime,
    ArgKind::Token,
    ArgKind::OneOf,
    ArgKind::Block,
];

const BEGIN_UNKNOWN: c_int = 1;
const BEGIN_INDEX: c_int = 2;
const BEGIN_KEYWORD: c_int = 3;
const FIND_OMITTED: c_int = 0;
const FIND_UNKNOWN: c_int = 1;
const FIND_RANGE: c_int = 2;
const FIND_KEYNUM: c_int = 3;
const ARG_OPTIONAL: c_int = 1;
const ARG_MULTIPLE: c_int = 2;
const ARG_MULTIPLE_TOKEN: c_int = 4;

impl CommandInfo {
    /// Returns `None`, with nothing changed, if the description is invalid.
    pub(super) fn apply_to(&self, draft: &mut CommandDraft) -> Option<()> {
        let layout = self.layout?;
        let mut row = draft.row;
        row.summary = self.summary.leak();
        row.complexity = self.complexity.leak();
        row.since = self.since.leak();
        row.tips = Vec::from_iter(self.tips.leak().split_whitespace()).leak();
        // SAFETY: the module has passed the layout together with the arguments.
        row.args = unsafe { convert_args(&self.args, layout) }?;
        // SAFETY: the ABI ends the array with a zeroed entry, and the layout is the module's own.
        let history =
            unsafe { self.history.until(layout.history_entry_bytes, |[since, _]| since.is_null()) };
        row.history =
            Vec::from_iter(history.map(|[since, change]| (since.leak(), change.leak()))).leak();
        let count = self.arity.unsigned_abs().try_into().ok()?;
        match self.arity {
            0 => {}
            1.. => row.arity = Arity::Exactly(count),
            _ => row.arity = Arity::AtLeast(count),
        }
        if !self.key_specs.is_null() {
            // SAFETY: the ABI ends the array with a zeroed spec, and the layout is the module's own.
            let specs =
                unsafe { self.key_specs.until(layout.key_spec_bytes, |spec| spec.begin_kind == 0) };
            row.keys = specs.map(RawKeySpec::convert).collect::<Option<Vec<_>>>()?.leak();
        }
        draft.row = row;
        Some(())
    }
}

/// Small enough that sums of positions cannot overflow.
fn position(number: c_int) -> Option<u16> {
    u16::try_from(number).ok().filter(|number| *number < 1 << 14)
}

impl RawKeySpec {
    fn convert(&self) -> Option<KeySpec> {
        let flags =
            ACCESS_FLAGS.into_iter().enumerate().filter(|(bit, _)| self.flags & 1 << bit != 0);
        let access = flags.map(|(_, flag)| flag).reduce(Access::union)?;
        let begin = match self.begin_kind {
            BEGIN_UNKNOWN => BeginSearch::Unknown,
            // SAFETY: the kind selects this member.
            BEGIN_INDEX => BeginSearch::Index(position(unsafe { self.begin.index })?),
            BEGIN_KEYWORD => {
                // SAFETY: the kind selects this member.
                let RawKeyword { word, from } = unsafe { self.begin.keyword };
                BeginSearch::Keyword { word: word.leak(), from: from.try_into().ok()? }
            }
            _ => return None,
        };
        let find = match (self.find_kind, self.find) {
            (FIND_OMITTED, _) => FindKeys::Range { last: 0, step: 1, limit: 0 },
            (FIND_UNKNOWN, _) => FindKeys::Unknown,
            (FIND_RANGE, [last, step, limit]) => {
                position(last.saturating_abs())?;
                FindKeys::Range {
                    last: last as i16,
                    step: position(step)?.max(1),
                    limit: position(limit)?,
                }
            }
            (FIND_KEYNUM, [number, first, step]) => FindKeys::KeyNum {
                number: position(number)?,
                first: position(first)?,
                step: position(step)?.max(1),
            },
            _ => return None,
        };
        Some(KeySpec { begin, find, access })
    }
}

/// # Safety
/// `layout` is that of the module's header, with which `args` was compiled.
unsafe fn convert_args(args: &Array<RawArg>, layout: &Layout) -> Option<&'static [Arg]> {
    let optional = |text: Text| (!text.is_null()).then(|| text.leak());
    let mut converted = Vec::new();
    // SAFETY: the ABI ends the array with a zeroed argument, and the caller guarantees the stride.
    for arg in unsafe { args.until(layout.arg_bytes, |arg| arg.name.is_null()) } {
        converted.push(Arg {
            name: arg.name.leak(),
            kind: *ARG_KINDS.get(usize::try_from(arg.kind).ok()?)?,
            token: optional(arg.token),
            since: optional(arg.since),
            optional: arg.flags & ARG_OPTIONAL != 0,
            multiple: arg.flags & ARG_MULTIPLE != 0,
            multiple_token: arg.flags & ARG_MULTIPLE_TOKEN != 0,
            key_spec: arg.key_spec.try_into().unwrap_or(0),
            // SAFETY: nested arguments have the same layout.
            args: unsafe { convert_args(&arg.args, layout) }?,
        });
    }
    Some(converted.leak())
}
