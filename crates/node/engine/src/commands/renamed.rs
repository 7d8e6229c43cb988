//! `rename-command`: renamed and disabled commands.
//!
//! ACLs, statistics and the log use the original names, so replicas and AOFs do not depend on these
//! settings.

use std::collections::BTreeMap;

use slotward_commands::{CommandId, CommandLookup, Registry};
use slotward_config::bytes_of;
use slotward_resp::{Args, OwnedArgs};

/// Names added (`Some`) or removed (`None`) by the configuration.
pub(crate) struct CommandRenames(BTreeMap<Vec<u8>, Option<CommandId>>);

impl CommandRenames {
    /// Parses directives of the form `old new`. Returns `None` if there are none.
    ///
    /// # Errors
    /// When a command is unknown or a name is taken.
    pub(crate) fn new(registry: &Registry, lines: &[Vec<String>]) -> anyhow::Result<Option<Self>> {
        let mut renamed = CommandRenames(BTreeMap::new());
        for line in lines {
            let [from, to] = &line[..] else {
                anyhow::bail!("rename-command takes a name and a new name, which may be \"\"");
            };
            let from = from.to_ascii_lowercase();
            let to = to.to_ascii_lowercase();
            let new = bytes_of(&to);
            let id = renamed.top_level(registry, from.as_bytes());
            let id =
                id.ok_or_else(|| anyhow::anyhow!("No such command in rename-command: '{from}'"))?;
            if !to.is_empty() && renamed.top_level(registry, &new).is_some() {
                anyhow::bail!("Target command name already exists: '{to}'");
            }
            renamed.0.insert(from.into(), None);
            if !to.is_empty() {
                renamed.0.insert(new, Some(id));
            }
        }
        Ok(Some(renamed).filter(|renamed| !renamed.0.is_empty()))
    }

    fn top_level(&self, registry: &Registry, name: &[u8]) -> Option<CommandId> {
        match self.0.get(&name.to_ascii_lowercase()) {
            Some(id) => *id,
            None if name.contains(&b'|') => None,
            None => registry.by_name(name),
        }
    }

    /// Looks up a command, applying the renames.
    pub(crate) fn find(&self, registry: &Registry, argv: Args<'_>) -> CommandLookup {
        let id = argv.get(0).and_then(|name| self.top_level(registry, name));
        let Some(id) = id else { return CommandLookup::Unknown };
        let subcommands = registry.subcommands(id);
        let Some(word) = argv.get(1).filter(|_| !subcommands.is_empty()) else {
            return CommandLookup::Command(id);
        };
        let has_name =
            |sub: &&CommandId| registry.command(**sub).name.as_bytes().eq_ignore_ascii_case(word);
        subcommands
            .iter()
            .find(has_name)
            .map_or(CommandLookup::UnknownSubcommand(id), |id| CommandLookup::Command(*id))
    }

    /// Returns the command under its original name, if it was called by an alias.
    pub(crate) fn with_original_name(
        &self,
        registry: &Registry,
        argv: Args<'_>,
    ) -> Option<OwnedArgs> {
        let id = (*self.0.get(&argv[0].to_ascii_lowercase())?)?;
        let name = registry.command(id).name.as_bytes();
        Some(std::iter::once(name).chain(argv.from(1).iter()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_renamed_and_disabled() {
        let registry = Registry::new([]);
        let line = |from: &str, to: &str| vec![from.to_owned(), to.to_owned()];
        let lines =
            [line("SET", "put"), line("get", ""), line("object", "thing"), line("del", "set")];
        let renamed = CommandRenames::new(&registry, &lines).unwrap().expect("there are some");
        let id = |name: &str| registry.by_name(name.as_bytes()).map(CommandLookup::Command);
        for (words, want) in [
            ("PUT k v", id("set")),
            ("set k", id("del")),
            ("get k", None),
            ("del k", None),
            ("thing ENCODING k", id("object|encoding")),
            ("object encoding k", None),
            ("strlen k", id("strlen")),
        ] {
            let args: OwnedArgs = words.split(' ').map(str::as_bytes).collect();
            let found = renamed.find(&registry, args.as_args());
            assert_eq!(found, want.unwrap_or(CommandLookup::Unknown), "{words}");
        }
        let args: OwnedArgs = [&b"Put"[..], b"k", b"v"].into_iter().collect();
        let own = renamed.with_original_name(&registry, args.as_args()).expect("it was renamed");
        assert_eq!(own.as_args().iter().collect::<Vec<_>>(), [&b"set"[..], b"k", b"v"]);
        for (lines, want) in [
            (vec![line("none", "x")], "No such command"),
            (vec![line("get", "set")], "already exists"),
            (vec![line("get", ""), line("get", "x")], "No such command"),
        ] {
            let error = CommandRenames::new(&registry, &lines).err().expect(want).to_string();
            assert!(error.contains(want), "{error}");
        }
    }
}
