//! Selects the commands or keys of a rollback file.

use std::sync::LazyLock;

use clap::Args;
use slotward_commands::{CommandLookup, Registry};
use slotward_types::glob_match;

static REGISTRY: LazyLock<Registry> = LazyLock::new(|| Registry::new([]));

/// The filter options. An empty list selects everything.
#[derive(Debug, Clone, Default, Args)]
pub(super) struct Filter {
    /// Only keys that match this glob, and the commands and transactions on them; may be repeated
    #[arg(long = "match", value_name = "PATTERN", requires = "files")]
    patterns: Vec<String>,
    /// Only this command, and the transactions that contain it; may be repeated
    #[arg(long = "command", value_name = "NAME", requires = "files")]
    commands: Vec<String>,
}

impl Filter {
    pub(super) fn has_commands(&self) -> bool {
        !self.commands.is_empty()
    }

    pub(super) fn selects_key(&self, key: &[u8]) -> bool {
        self.patterns.is_empty()
            || self.patterns.iter().any(|pattern| glob_match(pattern.as_bytes(), key))
    }

    pub(super) fn selects_command(&self, argv: slotward_resp::Args<'_>) -> bool {
        let is_named = |name: &String| argv[0].eq_ignore_ascii_case(name.as_bytes());
        (self.commands.is_empty() || self.commands.iter().any(is_named))
            && (self.patterns.is_empty() || self.selects_a_key_of(argv))
    }

    fn selects_a_key_of(&self, argv: slotward_resp::Args<'_>) -> bool {
        let CommandLookup::Command(id) = REGISTRY.find(argv) else {
            // In the commands that only a server knows, a key comes first if there is one.
            return argv.get(1).is_some_and(|key| self.selects_key(key));
        };
        let mut indexes = Vec::new();
        REGISTRY.command(id).arity.accepts(argv.len())
            && REGISTRY.key_indexes(id, argv, &mut indexes).is_ok()
            && indexes.into_iter().any(|index| self.selects_key(&argv[index]))
    }
}
