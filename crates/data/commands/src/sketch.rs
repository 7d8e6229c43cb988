//! Probabilistic data types: Bloom and cuckoo filters, count-min sketches, top-k and t-digest.
//!
//! Commands are deterministic and propagate verbatim. If a new sketch depends on a setting, the
//! setting's value is propagated explicitly.
//!
//! Replies and errors match RedisBloom; many errors have no `ERR` prefix.

pub(crate) mod bloom;
pub(crate) mod count_min;
pub(crate) mod cuckoo;
pub(crate) mod t_digest;
pub(crate) mod top_k;

use slotward_resp::{Args, Reply};
use slotward_sketch::{Bloom, Cuckoo, SketchType};

use crate::arg::Arg;
use crate::call::Call;
use crate::command::{Arity, Command, Flags, Group, Run};
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};

const KEY: Arg = Arg::key("key");
const ITEM: Arg = Arg::string("item");
const READ: Flags = Flags::READ.union(Flags::FAST);
const WRITE: Flags = Flags::WRITE.union(Flags::DENYOOM);
const READ_KEY: &[KeySpec] = &[KeySpec::at(1, Access::READ)];
const PEEK_KEY: &[KeySpec] = &[KeySpec::at(1, Access::PEEK)];
const CHANGE_KEY: &[KeySpec] = &[KeySpec::at(1, Access::CHANGE)];
const ADD_KEY: &[KeySpec] = &[KeySpec::at(1, Access::ADD)];

/// Maximum size of a `SCANDUMP` chunk.
const CHUNK_BYTES: usize = 16 << 20;

const NOT_FOUND: CmdError = CmdError::text("ERR not found");
const EXISTS: CmdError = CmdError::text("ERR item exists");

const fn sketch_command(
    name: &'static str,
    arity: Arity,
    flags: Flags,
    group: Group,
    run: fn(&mut Call<'_>) -> Result<(), CmdError>,
) -> Command {
    Command { name, arity, flags, group, since: "1.0.0", run: Run::Data(run), ..Command::BLANK }
}

/// A sketch that supports membership queries.
trait Filter: SketchType {
    fn may_contain(&self, item: &[u8]) -> bool;
}

impl Filter for Bloom {
    fn may_contain(&self, item: &[u8]) -> bool {
        self.contains(item)
    }
}

impl Filter for Cuckoo {
    fn may_contain(&self, item: &[u8]) -> bool {
        self.contains(item)
    }
}

fn has_item<F: Filter>(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let item = call.arg(2);
    // RedisBloom treats a key of another type as empty.
    let filter = call.db.sketch::<F>(&key).ok().flatten();
    call.reply.boolean(filter.is_some_and(|filter| filter.may_contain(item)));
    Ok(())
}

fn has_items<F: Filter>(call: &mut Call<'_>) -> Result<(), CmdError> {
    let key = call.key(1);
    let items = call.argv.from(2);
    let filter = call.db.sketch::<F>(&key).ok().flatten();
    call.reply.array(items.len());
    for item in items.iter() {
        call.reply.boolean(filter.is_some_and(|filter| filter.may_contain(item)));
    }
    Ok(())
}

/// Returns the argument after a keyword, searching from `from`. The outer `None` means that the
/// keyword is absent.
fn option_value<'a>(argv: Args<'a>, from: usize, word: &str) -> Option<Option<&'a [u8]>> {
    let is_keyword = |at: &usize| argv[*at].eq_ignore_ascii_case(word.as_bytes());
    (from..argv.len()).find(is_keyword).map(|at| argv.get(at + 1))
}

/// Replies with named fields: pairs in RESP2, a map in RESP3.
fn reply_info_fields(reply: &mut Reply, fields: &[(&str, i64)]) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.simple(name);
        reply.integer(*value);
    }
}
