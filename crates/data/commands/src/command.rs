//! The command table's entry type.

use slotward_keyspace::ValueRef;
use slotward_resp::Args;

use crate::access_scope::AccessScope;
use crate::active::Merge;
use crate::arg::Arg;
use crate::call::Call;
use crate::error::CmdError;
use crate::keys::{Access, KeySpec};
use crate::proxy_policy::ProxyPolicy;
use crate::secrets::Secrets;

/// The metadata and handler of a command or subcommand.
///
/// Rows are written as `Command { name: "strlen", …, ..Command::BLANK }`.
#[derive(Debug, Clone, Copy)]
pub struct Command {
    /// The lowercase name. For a subcommand, only its own part (`encoding`, not `object|encoding`).
    pub name: &'static str,
    /// Number of arguments, including the command and subcommand names.
    pub arity: Arity,
    /// Flags that control when and where the command may run.
    pub flags: Flags,
    /// When this write is allowed in an active region. Its handler must then report its
    /// [changes](crate::Changes).
    pub merge: Merge,
    /// The command group.
    pub group: Group,
    /// ACL categories in addition to those implied by the flags and group, without `@`. A leading
    /// `-` removes a category.
    pub categories: &'static [&'static str],
    /// Key specifications.
    pub keys: &'static [KeySpec],
    /// When the handler looks at the values of its keys.
    pub value_use: ValueUse,
    /// Whether a write may edit or move the old value. One that only replaces it, deletes it or changes
    /// its TTL need not wait for a snapshot that still refers to it.
    pub edits_values: bool,
    /// Whether an option can make a `FAST` command remove any number of elements.
    pub has_count: bool,
    /// Whether the first argument becomes the connection's database.
    pub selects_database: bool,
    /// How a node command behaves inside a script or a module's command.
    pub nesting: Nesting,
    /// How a cluster's proxy port handles the command, unless that follows from its keys, group and
    /// tips. A container's policy covers its subcommands.
    pub proxy: Option<ProxyPolicy>,
    /// Other resources that the command accesses, such as channels and databases.
    pub scope: AccessScope,
    /// Arguments to redact.
    pub secrets: Secrets,
    /// Argument descriptions for documentation and completion.
    pub args: &'static [Arg],
    /// The Redis version that introduced the command.
    pub since: &'static str,
    /// One-sentence description.
    pub summary: &'static str,
    /// Time complexity.
    pub complexity: &'static str,
    /// Deprecation notice, if any.
    pub deprecated: Option<Deprecated>,
    /// Changes by version.
    pub history: &'static [(&'static str, &'static str)],
    /// Hints to clients and proxies, in Redis's notation (`request_policy:multi_shard`).
    pub tips: &'static [&'static str],
    /// The subcommands of a container.
    pub subcommands: &'static [Command],
    /// The handler.
    pub run: Run,
    /// An example session that doubles as a test: `> COMMAND` lines, each followed by the reply as
    /// `redis-cli` prints it, without terminal decoration.
    pub script: &'static str,
}

/// When a command looks at the values of its keys. A wrong answer costs time, but changes no result.
#[derive(Debug, Clone, Copy)]
pub enum ValueUse {
    /// With any arguments.
    Always,
    /// It only replaces or deletes them, or uses the keys' metadata.
    Never,
    /// With some arguments.
    If(fn(Args<'_>) -> bool),
    /// Always, and also those of other keys. The function asks for all that it can derive so far.
    Derived(fn(Args<'_>, &mut dyn ValueProbe)),
}

/// Learns which values a command will read, so that they can be fetched from the disk first.
pub trait ValueProbe {
    /// Announces a read of the key.
    fn announce(&mut self, key: &[u8]);

    /// Announces a read of the key, and shows its value to `visit` if it exists. Returns `false` if
    /// the value is not available yet.
    fn read(&mut self, key: &[u8], visit: &mut dyn FnMut(ValueRef<'_>)) -> bool;
}

/// How a node command behaves inside a script or a module's command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nesting {
    /// It runs once. If it can wait and has no keys, all slots are locked for it.
    Plain,
    /// It has no effect outside its connection, so a script that calls it can run again.
    Repeatable,
    /// It visits only some slots, which a script locks as it reaches them.
    LocksOnDemand,
    /// A module may call it, although it is flagged `NOSCRIPT`.
    ModulesOnly,
}

impl Command {
    /// Defaults for the fields that an entry omits.
    pub const BLANK: Command = Command {
        name: "",
        arity: Arity::Exactly(1),
        flags: Flags::NONE,
        merge: Merge::Never,
        group: Group::Generic,
        categories: &[],
        keys: &[],
        value_use: ValueUse::Always,
        edits_values: true,
        has_count: false,
        selects_database: false,
        nesting: Nesting::Plain,
        proxy: None,
        scope: AccessScope::KEYS,
        secrets: Secrets::None,
        args: &[],
        since: "",
        summary: "",
        complexity: "O(1)",
        deprecated: None,
        history: &[],
        tips: &[],
        subcommands: &[],
        run: Run::Container,
        script: "",
    };

    /// Whether an offloaded value must be loaded before this call runs.
    #[inline]
    pub fn needs_values(&self, argv: Args<'_>) -> bool {
        match self.value_use {
            ValueUse::Always | ValueUse::Derived(_) => true,
            ValueUse::Never => false,
            ValueUse::If(applies) => applies(argv),
        }
    }

    /// Sets the hints to clients and proxies.
    #[must_use]
    pub const fn with_tips(self, tips: &'static [&'static str]) -> Command {
        Command { tips, ..self }
    }

    /// Marks the command for audit logging.
    #[must_use]
    pub const fn audited(self) -> Command {
        Command { flags: self.flags.union(Flags::AUDITED), ..self }
    }

    /// Whether the command may modify data.
    #[inline]
    pub const fn is_write(&self) -> bool {
        self.flags.contains(Flags::WRITE)
    }

    /// Whether any key specification allows a write.
    pub fn writes_a_key(&self) -> bool {
        self.keys
            .iter()
            .any(|keys| !keys.access.contains(Access::RO) && !keys.access.contains(Access::NOT_KEY))
    }

    /// The command's ACL categories in Redis's order, without `@`.
    pub fn acl_categories(&self) -> Vec<&'static str> {
        let container = matches!(self.run, Run::Container);
        let flag = |flag, name| self.flags.contains(flag).then_some(name);
        let mut found: Vec<&'static str> = [
            flag(Flags::WRITE, "write"),
            // `@read` must not grant scripting, even for read-only scripts.
            flag(Flags::READ, "read").filter(|_| self.group != Group::Scripting),
            if container { None } else { self.group.acl_category() },
            flag(Flags::ADMIN, "admin"),
            flag(Flags::ADMIN, "dangerous"),
            flag(Flags::PUBSUB, "pubsub"),
            flag(Flags::BLOCKING, "blocking"),
            Some(if self.flags.contains(Flags::FAST) { "fast" } else { "slow" }),
        ]
        .into_iter()
        .flatten()
        .chain(self.categories.iter().copied())
        .collect();
        found.sort_by_key(|name| ACL_CATEGORIES.iter().position(|known| known == name));
        found.dedup();
        let is_removed =
            |name: &str| self.categories.iter().any(|other| other.strip_prefix('-') == Some(name));
        found.retain(|name| !name.starts_with('-') && !is_removed(name));
        found
    }
}

/// All ACL categories, in the order Redis lists them.
pub const ACL_CATEGORIES: &[&str] = &[
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "array",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
    "bloom",
    "cuckoo",
    "cms",
    "topk",
    "tdigest",
    "json",
    "timeseries",
    "search",
];

/// Number of arguments of a command, including its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Arity {
    /// An exact count.
    Exactly(u16),
    /// A minimum count.
    AtLeast(u16),
}

impl Arity {
    /// Whether `argc` satisfies the arity.
    #[inline]
    pub const fn accepts(self, argc: usize) -> bool {
        match self {
            Arity::Exactly(count) => argc == count as usize,
            Arity::AtLeast(count) => argc >= count as usize,
        }
    }

    /// Redis's notation: negative means "at least".
    pub const fn as_redis(self) -> i64 {
        match self {
            Arity::Exactly(count) => count as i64,
            Arity::AtLeast(count) => -(count as i64),
        }
    }

    /// Minimum number of arguments.
    pub const fn min(self) -> usize {
        match self {
            Arity::Exactly(count) | Arity::AtLeast(count) => count as usize,
        }
    }
}

/// Command flags, used by pre-execution checks and by clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Flags(u32);

macro_rules! flags {
    ($($(#[$doc:meta])* $name:ident = $bit:expr, $text:expr;)*) => {
        impl Flags {
            $($(#[$doc])* pub const $name: Flags = Flags(1 << $bit);)*

            /// Flag names, in `COMMAND INFO` order.
            const NAMED: &'static [(Flags, &'static str)] = &[$((Flags::$name, $text)),*];
        }
    };
}

flags! {
    /// May change data; refused by replicas and by a node that may not write.
    WRITE = 0, "write";
    /// Reads data and changes none.
    READ = 1, "readonly";
    /// May allocate; rejected when out of memory.
    DENYOOM = 2, "denyoom";
    /// An administrative command.
    ADMIN = 3, "admin";
    /// A Pub/Sub command.
    PUBSUB = 4, "pubsub";
    /// Not allowed in scripts.
    NOSCRIPT = 5, "noscript";
    /// May block the client.
    BLOCKING = 6, "blocking";
    /// Allowed while the data set is loading.
    LOADING = 7, "loading";
    /// Allowed on a replica that lost its master and must not serve stale data.
    STALE = 8, "stale";
    /// Not shown to `MONITOR`.
    SKIP_MONITOR = 9, "skip_monitor";
    /// Not in the slow log.
    SKIP_SLOWLOG = 10, "skip_slowlog";
    /// Works on an importing slot without `ASKING`.
    ASKING = 11, "asking";
    /// Runs in constant or logarithmic time.
    FAST = 12, "fast";
    /// Allowed before authentication.
    NO_AUTH = 13, "no_auth";
    /// The command's key specifications may find no key at all.
    NO_MANDATORY_KEYS = 15, "no_mandatory_keys";
    /// Allowed while a script is running past its time limit.
    ALLOW_BUSY = 16, "allow_busy";
    /// Not allowed while a replica loads a new data set beside the old one.
    NO_ASYNC_LOADING = 17, "no_async_loading";
    /// Not allowed in a transaction.
    NO_MULTI = 18, "no_multi";
    /// Not all keys are at fixed positions.
    MOVABLEKEYS = 19, "movablekeys";
    /// A module command.
    MODULE = 21, "module";
}

impl Flags {
    /// The empty set.
    pub const NONE: Flags = Flags(0);
    /// A write that active regions refuse. Derived from [`Command::merge`].
    pub const UNMERGEABLE: Flags = Flags(1 << 20);
    /// Allocates memory for TTLs of fields or members, although Redis does not flag it `denyoom`.
    pub const SETS_MEMBER_TTLS: Flags = Flags(1 << 14);
    /// Allowed in any state of the data set: `LOADING` and `STALE`.
    pub const ANYTIME: Flags = Flags::LOADING.union(Flags::STALE);
    /// Sent by replicas over the replication link (`REPLCONF`). Has no name on the wire.
    pub const REPLICA_LINK: Flags = Flags(1 << 24);
    /// Changes whole databases at once (`FLUSHALL`, `SWAPDB`). Has no name on the wire.
    pub const WHOLE_DATABASES: Flags = Flags(1 << 25);
    /// May need to lock additional slots if compaction rules cross slots. Has no name on the wire.
    pub const FOLLOWS_COMPACTION_RULES: Flags = Flags(1 << 22);
    /// Each execution is logged with the calling client. Has no name on the wire.
    pub const AUDITED: Flags = Flags(1 << 23);
    /// May be replicated although it is not a write (`PUBLISH`, scripts). Has no name on the wire.
    pub const MAY_REPLICATE: Flags = Flags(1 << 26);
    /// Touches keys that its arguments do not name. Has no name on the wire.
    pub const TOUCHES_ARBITRARY_KEYS: Flags = Flags(1 << 27);
    /// O(1) per argument, although Redis does not mark it `FAST`. Has no name on the wire.
    pub const USUALLY_FAST: Flags = Flags(1 << 28);
    /// Runs a transaction's queued commands (`EXEC`). Has no name on the wire.
    pub const RUNS_QUEUE: Flags = Flags(1 << 29);
    /// Runs even in RESP2's subscribed mode. Has no name on the wire.
    pub const WHILE_SUBSCRIBED: Flags = Flags(1 << 30);
    /// Acts at once inside `MULTI` instead of being queued (`EXEC`, `DISCARD`, `WATCH`, `QUIT`…).
    /// Has no name on the wire.
    pub const NOT_QUEUED: Flags = Flags(1 << 31);

    /// Returns the union.
    #[must_use]
    pub const fn union(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// Returns the intersection.
    #[must_use]
    pub const fn intersection(self, other: Flags) -> Flags {
        Flags(self.0 & other.0)
    }

    /// Returns the difference.
    #[must_use]
    pub const fn without(self, other: Flags) -> Flags {
        Flags(self.0 & !other.0)
    }

    /// Whether all of `other` are in the set.
    #[inline]
    pub const fn contains(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether the command reads or writes data.
    #[inline]
    pub const fn accesses_data(self) -> bool {
        self.contains(Flags::READ) || self.contains(Flags::WRITE)
    }

    /// The names on the wire, in `COMMAND INFO`'s order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Flags::NAMED.iter().filter(move |(flag, _)| self.contains(*flag)).map(|(_, name)| *name)
    }
}

/// A command's group, which determines its documentation section and ACL category.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Group {
    Generic,
    String,
    List,
    Set,
    SortedSet,
    Hash,
    PubSub,
    Transactions,
    Connection,
    Server,
    Scripting,
    HyperLogLog,
    Cluster,
    Sentinel,
    Geo,
    Stream,
    Bitmap,
    Array,
    VectorSet,
    Bloom,
    Cuckoo,
    CountMin,
    TopK,
    TDigest,
    Json,
    TimeSeries,
    Search,
    /// A loadable module, with its name.
    Module(&'static str),
}

impl Group {
    /// The group's name in `COMMAND DOCS`.
    pub const fn name(self) -> &'static str {
        match self {
            Group::Generic => "generic",
            Group::String => "string",
            Group::List => "list",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Hash => "hash",
            Group::PubSub => "pubsub",
            Group::Transactions => "transactions",
            Group::Connection => "connection",
            Group::Server => "server",
            Group::Scripting => "scripting",
            Group::HyperLogLog => "hyperloglog",
            Group::Cluster => "cluster",
            Group::Sentinel => "sentinel",
            Group::Geo => "geo",
            Group::Stream => "stream",
            Group::Bitmap => "bitmap",
            Group::Array => "array",
            Group::VectorSet => "vector_set",
            Group::Bloom => "bf",
            Group::Cuckoo => "cf",
            Group::CountMin => "cms",
            Group::TopK => "topk",
            Group::TDigest => "tdigest",
            Group::Json => "json",
            Group::TimeSeries => "timeseries",
            Group::Search => "search",
            Group::Module(_) => "module",
        }
    }

    const fn acl_category(self) -> Option<&'static str> {
        match self {
            Group::Generic => Some("keyspace"),
            Group::SortedSet => Some("sortedset"),
            Group::Bloom => Some("bloom"),
            Group::Cuckoo => Some("cuckoo"),
            Group::Transactions => Some("transaction"),
            Group::Server
            | Group::Cluster
            | Group::Sentinel
            | Group::VectorSet
            | Group::Module(_) => None,
            other => Some(other.name()),
        }
    }
}

/// A deprecation notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deprecated {
    /// The Redis version that deprecated the command.
    pub since: &'static str,
    /// The suggested replacement.
    pub replaced_by: &'static str,
}

/// The kind of handler that runs a command.
#[derive(Clone, Copy)]
pub enum Run {
    /// A handler of this crate.
    Data(fn(&mut Call<'_>) -> Result<(), CmdError>),
    /// A server handler, looked up by [`crate::CommandId`].
    Node,
    /// No handler: a subcommand is required.
    Container,
}

impl std::fmt::Debug for Run {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Run::Data(_) => "Data",
            Run::Node => "Node",
            Run::Container => "Container",
        })
    }
}
