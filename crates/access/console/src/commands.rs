//! The servers' command table: which commands are read-only, and where their keys are.
//!
//! Any command not known to be read-only counts as a write, including scripts and unknown commands.

use std::collections::HashMap;

use slotward_resp::Value;

/// The table returned by `COMMAND`. Subcommands are named like `config|get`.
#[derive(Debug, Default)]
pub(crate) struct Commands(HashMap<String, CommandInfo>);

/// A command's metadata.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct CommandInfo {
    reads: bool,
    writes: bool,
    blocks: bool,
    is_script: bool,
    pub(crate) is_dangerous: bool,
    pub(crate) has_subcommands: bool,
    /// Whether only the server can determine the key positions.
    pub(crate) has_movable_keys: bool,
    /// First key index, last key index and step. A negative last index counts from the end.
    keys: (i64, i64, i64),
}

/// The classification of a command invocation.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Classification {
    /// The command's name in the table.
    pub(crate) name: String,
    /// Whether the command may modify state.
    pub(crate) may_write: bool,
    /// Whether the command leaves the connection's state unchanged.
    pub(crate) keeps_connection_clean: bool,
    /// Whether the command is in the servers' command table.
    pub(crate) is_known: bool,
    /// The command's metadata; the default for an unknown command.
    pub(crate) info: CommandInfo,
}

/// Read-only introspection commands. Their flags do not distinguish them from commands that modify
/// the server.
const INTROSPECTION: &[&str] = &[
    "acl|cat",
    "acl|dryrun",
    "acl|getuser",
    "acl|help",
    "acl|list",
    "acl|users",
    "acl|whoami",
    "client|getname",
    "client|help",
    "client|id",
    "client|info",
    "client|list",
    "cluster|count-failure-reports",
    "cluster|countkeysinslot",
    "cluster|getkeysinslot",
    "cluster|getslotmigrations",
    "cluster|help",
    "cluster|info",
    "cluster|keyslot",
    "cluster|links",
    "cluster|myid",
    "cluster|myshardid",
    "cluster|nodes",
    "cluster|replicas",
    "cluster|shards",
    "cluster|slaves",
    "cluster|slot-stats",
    "cluster|slots",
    "command",
    "command|count",
    "command|docs",
    "command|getkeys",
    "command|getkeysandflags",
    "command|help",
    "command|info",
    "command|list",
    "commandlog|get",
    "commandlog|help",
    "commandlog|len",
    "config|get",
    "config|help",
    "echo",
    "function|dump",
    "function|help",
    "function|list",
    "function|stats",
    "hotkeys|get",
    "info",
    "lastsave",
    "latency|doctor",
    "latency|graph",
    "latency|help",
    "latency|histogram",
    "latency|history",
    "latency|latest",
    "lolwut",
    "memory|doctor",
    "memory|help",
    "memory|malloc-stats",
    "memory|stats",
    "module|help",
    "module|list",
    "ping",
    "pubsub|channels",
    "pubsub|help",
    "pubsub|numpat",
    "pubsub|numsub",
    "pubsub|shardchannels",
    "pubsub|shardnumsub",
    "role",
    "script|exists",
    "script|help",
    "slotward|history",
    "slotward|regions",
    "slotward|status",
    "slowlog|get",
    "slowlog|help",
    "slowlog|len",
    "time",
];

/// The reads that views send. They must also work for a user who may not run `COMMAND`.
const VIEW_READS: &[&str] = &[
    "ft._list",
    "ft.aggregate",
    "ft.explain",
    "ft.info",
    "ft.search",
    "hpexpiretime",
    "ts.range",
    "vemb",
    "vsim",
    "xpending",
];

/// Commands that the console rejects, with the reason.
const REJECTED_COMMANDS: &[(&[&str], &str)] = &[
    (
        &["subscribe", "psubscribe", "ssubscribe", "monitor", "sync", "psync"],
        "its reply does not end: use redis-cli, or the profiler in place of MONITOR",
    ),
    (
        &["multi", "exec", "discard", "watch", "unwatch", "client|reply"],
        "each command has a connection of its own here, so it would have no effect",
    ),
    (&["select"], "choose the database at the top of the page"),
    (&["auth", "hello", "quit", "reset"], "the page logs in and out"),
];

/// Returns the reason if the console rejects this command.
pub(crate) fn rejection_reason(name: &str) -> Option<&'static str> {
    REJECTED_COMMANDS.iter().find_map(|(names, why)| names.contains(&name).then_some(*why))
}

impl Commands {
    /// Parses the reply to `COMMAND`.
    pub(crate) fn parse(reply: &Value) -> Commands {
        let mut table = HashMap::new();
        reply
            .as_array()
            .unwrap_or_default()
            .iter()
            .for_each(|entry| add_command(entry, &mut table));
        Commands(table)
    }

    /// Whether the table is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Classifies a command invocation.
    pub(crate) fn classify<T: AsRef<[u8]>>(&self, arguments: &[T]) -> Classification {
        let word = |at: usize| {
            let word = arguments.get(at).map(AsRef::as_ref).unwrap_or_default();
            String::from_utf8_lossy(word).to_ascii_lowercase()
        };
        let mut name = word(0);
        // A literal `config|get` is not a valid command name.
        let is_name = !name.contains('|');
        let is_listed_container =
            || INTROSPECTION.iter().any(|it| it.starts_with(&format!("{name}|")));
        if self.0.get(&name).map_or_else(is_listed_container, |row| row.has_subcommands)
            && arguments.len() > 1
        {
            name = format!("{name}|{}", word(1));
        }
        let row = self.0.get(&name).filter(|_| is_name).cloned();
        let reads = row.as_ref().map_or(VIEW_READS.contains(&name.as_str()), |row| {
            row.reads && !row.writes && !row.is_script
        });
        let is_introspection = is_name && INTROSPECTION.contains(&name.as_str());
        let is_data = row.as_ref().is_some_and(|row| row.reads || row.writes);
        Classification {
            may_write: !reads && !is_introspection,
            keeps_connection_clean: is_data && row.as_ref().is_some_and(|row| !row.blocks),
            is_known: row.is_some(),
            info: row.unwrap_or_default(),
            name,
        }
    }
}

impl CommandInfo {
    /// Returns the arguments at the table's key positions. Incomplete for movable keys.
    pub(crate) fn keys<'a, T>(&self, arguments: &'a [T]) -> Vec<&'a T> {
        let (first, last, step) = self.keys;
        let end = if last < 0 { arguments.len() as i64 + last } else { last };
        let at = |index: i64| usize::try_from(index).ok().and_then(|index| arguments.get(index));
        if first <= 0 || step <= 0 {
            return Vec::new();
        }
        let indexes = (first..=end).step_by(step as usize);
        indexes.take(arguments.len()).filter_map(at).collect()
    }
}

fn add_command(entry: &Value, table: &mut HashMap<String, CommandInfo>) {
    let Some([name, _, flags, first, last, step, rest @ ..]) = entry.as_array() else { return };
    let Some(name) = name.as_str() else { return };
    let has = |list: Option<&Value>, word: &str| {
        let words = list.and_then(Value::as_array).unwrap_or_default();
        words.iter().any(|known| known.as_str() == Some(word))
    };
    let flag = |word: &str| has(Some(flags), word);
    let category = |word: &str| has(rest.first(), word);
    let number = |value: &Value| value.as_integer().unwrap_or(0);
    let subcommands = rest.get(3).and_then(Value::as_array).unwrap_or_default();
    let row = CommandInfo {
        reads: flag("readonly"),
        writes: flag("write"),
        blocks: flag("blocking"),
        is_script: category("@scripting"),
        is_dangerous: category("@dangerous"),
        has_subcommands: !subcommands.is_empty(),
        has_movable_keys: flag("movablekeys"),
        keys: (number(first), number(last), number(step)),
    };
    table.insert(name.to_ascii_lowercase(), row);
    for one in subcommands {
        add_command(one, table);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(words: &[&str]) -> Value {
        Value::Set(words.iter().map(|word| Value::Simple((*word).to_owned())).collect())
    }

    fn entry(
        name: &str,
        flags: &[&str],
        keys: [i64; 3],
        categories: &[&str],
        subcommands: Vec<Value>,
    ) -> Value {
        let [first, last, step] = keys.map(Value::Integer);
        let name = Value::Bulk(name.as_bytes().to_vec());
        let nothing = || Value::Array(Vec::new());
        let arity = Value::Integer(-1);
        let (flags, categories) = (words(flags), words(categories));
        let subcommands = Value::Array(subcommands);
        Value::Array(vec![
            name,
            arity,
            flags,
            first,
            last,
            step,
            categories,
            nothing(),
            nothing(),
            subcommands,
        ])
    }

    fn table() -> Commands {
        const NONE: [i64; 3] = [0, 0, 0];
        let config = vec![
            entry("config|get", &["admin"], NONE, &["@dangerous"], vec![]),
            entry("config|set", &["admin"], NONE, &["@dangerous"], vec![]),
        ];
        Commands::parse(&Value::Array(vec![
            entry("get", &["readonly"], [1, 1, 1], &["@read"], vec![]),
            entry("mset", &["write"], [1, -1, 2], &["@write"], vec![]),
            entry("eval_ro", &["readonly", "movablekeys"], NONE, &["@scripting"], vec![]),
            entry("blpop", &["write", "blocking"], [1, -2, 1], &[], vec![]),
            entry("info", &["loading"], NONE, &["@dangerous"], vec![]),
            entry("config", &[], NONE, &[], config),
            Value::Null,
        ]))
    }

    #[test]
    fn non_reads_count_as_writes() {
        let table = table();
        for (command, changes) in [
            ("GET a", false),
            ("INFO", false),
            ("config get x", false),
            ("mset a 1", true),
            ("eval_ro x 0", true),
            ("config set x 1", true),
            ("config rewrite", true),
            ("config", true),
            ("jackpot", true),
            ("config|get", true),
        ] {
            let words: Vec<&str> = command.split(' ').collect();
            assert_eq!(table.classify(&words).may_write, changes, "{command}");
        }
        assert!(
            Commands::default().classify(&["get", "a"]).may_write,
            "without a table all are unknown"
        );
        assert!(
            !table.classify(&["blpop", "a", "0"]).keeps_connection_clean,
            "its reply may come later"
        );
    }

    #[test]
    fn key_positions_follow_the_table() {
        let (table, arguments) = (table(), ["mset", "a", "1", "b", "2"]);
        assert_eq!(table.classify(&arguments).info.keys(&arguments), [&"a", &"b"]);
        let arguments = ["blpop", "a", "b", "0"];
        assert_eq!(table.classify(&arguments).info.keys(&arguments), [&"a", &"b"]);
        assert!(table.classify(&["get"]).info.keys(&["get"]).is_empty());
    }
}
