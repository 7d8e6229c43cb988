//! The command table, and the handlers of the commands that work on data.
//!
//! A [`Command`] entry fully describes a command. It drives lookup, arity checks, key routing,
//! replica and out-of-memory checks, `COMMAND` introspection, and the test that runs its example
//! script. Handlers in this crate are functions of a [`Call`] (arguments, locked slots, time and
//! seed); they do no I/O and never block. The server passes its own commands (`INFO`, `CLUSTER`…)
//! to [`Registry::new`], marked [`Run::Node`].
//!
//! A handler never waits. A blocking command returns its keys, and is retried when one changes.
//!
//! **Invariant:** code outside the table never matches on command names; policy is expressed as
//! flags.

mod access_scope;
mod active;
mod arg;
mod array;
mod audit;
mod bitfield;
mod bitmap;
mod bits;
mod blocking;
mod call;
mod changes;
mod command;
mod digest;
mod dump;
mod effects;
mod error;
mod expire;
mod generic;
mod geo;
mod hash;
mod hash_ttl;
mod hyperloglog;
mod introspect;
mod json;
mod keys;
mod lcs;
mod list;
mod member_ttl;

mod proxy_policy;
mod random;
#[cfg(test)]
mod random_tests;
mod registry;
mod sample;
mod scan;
mod secrets;
mod series;
mod set;
mod settings;
mod size_limit;
mod sketch;
mod sort;
mod stream;
mod string;
mod suggest;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod tracking_options;
mod vector;
mod zset;

pub use access_scope::{AccessScope, Channels, Databases};
pub use active::{ExpiredData, KeyspaceStore, Merge, unmergeable_error};
pub use arg::{Arg, ArgKind};
pub use audit::{AuditAction, AuditClient, AuditLine, AuditRepeats};
pub use blocking::WaitFor;
pub use call::{Call, IndirectAccess};
pub use changes::{Changes, KeyChange};
pub use command::Nesting;
pub use command::{
    ACL_CATEGORIES, Arity, Command, Deprecated, Flags, Group, Run, ValueProbe, ValueUse,
};
pub use digest::{
    Digest, DigestScope, digest_content, digest_entry, digest_slot, digest_table, digest_value,
};
pub use effects::{Effects, Event, EventClass, Expiration, take_expirations};
pub use error::CmdError;
pub use hash::import::Fieldsets;
pub use hyperloglog::registers as hyperloglog_registers;
pub use introspect::{
    command_count, command_docs, command_getkeys, command_getkeysandflags, command_info,
    command_list, help, usage,
};
pub use json::read::reply_json;
pub use keys::{Access, BeginSearch, FindKeys, KeySpec};
pub use number::{Decimal, format_decimal, parse_double, parse_integer};
pub use proxy_policy::{ProxyPolicy, ReplyMerge};
pub use random::Random;
pub use registry::{CommandId, CommandLookup, KeyShape, KeysError, Registry, category};
pub use secrets::Secrets;
pub use series::search::{SeriesMatch, SeriesQueryKind, SeriesSearch};
pub use settings::{DataSettings, LazyFree, SketchDefaults, delete_command};
pub use size_limit::SizeLimit;
pub use slotward_sketch::CuckooParams;
pub use slotward_timeseries::{
    Encoding as SeriesEncoding, IgnoreThresholds as SeriesIgnore, Policy as SeriesPolicy,
    Settings as SeriesSettings,
};
use slotward_types::number;
pub use tracking_options::{TrackingInfo, TrackingOptions, check_caching};

/// All data commands, by group.
pub fn all() -> impl Iterator<Item = &'static Command> {
    [
        string::COMMANDS,
        string::compare::COMMANDS,
        string::counter::COMMANDS,
        string::msetex::COMMANDS,
        string::throttle::COMMANDS,
        bitmap::COMMANDS,
        bitfield::COMMANDS,
        hyperloglog::COMMANDS,
        geo::COMMANDS,
        generic::COMMANDS,
        expire::COMMANDS,
        dump::COMMANDS,
        sort::COMMANDS,
        hash::COMMANDS,
        hash::import::COMMANDS,
        hash_ttl::COMMANDS,
        list::COMMANDS,
        list::blocking::COMMANDS,
        list::move_many::COMMANDS,
        set::COMMANDS,
        set::card::COMMANDS,
        zset::COMMANDS,
        zset::blocking::COMMANDS,
        zset::move_members::COMMANDS,
        member_ttl::COMMANDS,
        stream::COMMANDS,
        stream::GROUP_COMMANDS,
        array::COMMANDS,
        vector::COMMANDS,
        sketch::bloom::COMMANDS,
        sketch::cuckoo::COMMANDS,
        sketch::count_min::COMMANDS,
        sketch::top_k::COMMANDS,
        sketch::t_digest::COMMANDS,
        json::document::COMMANDS,
        json::read::COMMANDS,
        json::inspect::COMMANDS,
        json::array::COMMANDS,
        json::scalar::COMMANDS,
        series::write::COMMANDS,
        series::read::COMMANDS,
        series::nrange::COMMANDS,
        series::follow::COMMANDS,
        series::rules::COMMANDS,
        suggest::COMMANDS,
    ]
    .into_iter()
    .flatten()
}
