//! Command permissions: a bitmap and the rules that produced it.

use slotward_commands::{CommandId, Registry, category};
use slotward_resp::Args;

use crate::{RuleError, is_space};

/// The commands that are allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommandRules {
    /// A bit for every command of the registry.
    allowed: Box<[u64]>,
    /// Whether the rules start from `+@all` rather than `-@all`.
    starts_from_all: bool,
    /// Subsequent rules in order: allow or deny, and a lowercase command or `@category`.
    rules: Vec<(bool, Box<str>)>,
    /// Commands that are allowed with these first arguments only.
    first_args: Vec<(CommandId, Box<str>)>,
}

impl CommandRules {
    /// Allows all commands or none.
    pub(crate) fn new(registry: &Registry, all: bool) -> CommandRules {
        let words = registry.built_in_ids().len().div_ceil(64);
        let mut rules = CommandRules {
            allowed: vec![0; words].into(),
            starts_from_all: all,
            rules: Vec::new(),
            first_args: Vec::new(),
        };
        if all {
            registry.built_in_ids().for_each(|id| rules.set(id, true));
        }
        rules
    }

    /// Whether a command is allowed with any arguments.
    #[inline]
    pub(crate) fn allows_any_args(&self, id: CommandId) -> bool {
        self.allowed[id.index() / 64] & 1 << (id.index() % 64) != 0
    }

    fn set(&mut self, id: CommandId, allow: bool) {
        let word = &mut self.allowed[id.index() / 64];
        let bit = 1 << (id.index() % 64);
        if allow { *word |= bit } else { *word &= !bit }
    }

    /// Whether every command is allowed.
    pub(crate) fn allows_all(&self, registry: &Registry) -> bool {
        let is_built_in = |target: &str| match target.strip_prefix('@') {
            Some(name) => category(name.as_bytes()).is_some(),
            None => registry.by_name(target.as_bytes()).is_some_and(|id| registry.is_built_in(id)),
        };
        registry.built_in_ids().all(|id| self.allows_any_args(id))
            && self.rules.iter().all(|(allow, target)| *allow || is_built_in(target))
    }

    /// Whether a command is allowed with these arguments.
    #[inline]
    pub(crate) fn allows(&self, registry: &Registry, id: CommandId, argv: Args<'_>) -> bool {
        if !registry.is_built_in(id) {
            return self.allows_module_command(registry, id, argv);
        }
        self.allows_any_args(id) || (!self.first_args.is_empty() && self.allows_first_arg(id, argv))
    }

    /// Evaluates the rules themselves, since the module may have been loaded after they were set.
    #[cold]
    fn allows_module_command(&self, registry: &Registry, id: CommandId, argv: Args<'_>) -> bool {
        let name = registry.full_name(id);
        let container = name.split('|').next().unwrap_or(name);
        let applies = |target: &str| {
            if let Some(category) = target.strip_prefix('@') {
                // As for built-in commands, a rule for a container covers its subcommands.
                let mut ids = registry.by_name(container.as_bytes()).into_iter().chain([id]);
                return ids.any(|id| registry.has_category(id, category));
            }
            match target.split_once('|') {
                Some((command, word)) => {
                    command == container
                        && argv.get(1).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
                }
                None => target == container,
            }
        };
        self.rules
            .iter()
            .rfind(|(_, target)| applies(target))
            .map_or(self.starts_from_all, |(allow, _)| *allow)
    }

    /// Whether a rule names this command, one of its subcommands, or this `@category`.
    pub(crate) fn has_rule_for(&self, target: &str) -> bool {
        self.rules.iter().any(|(_, known)| known.split('|').next() == Some(target))
    }

    fn allows_first_arg(&self, id: CommandId, argv: Args<'_>) -> bool {
        let Some(first) = argv.get(1) else { return false };
        let mut allowed = self.first_args.iter();
        allowed.any(|(command_id, word)| {
            *command_id == id && first.eq_ignore_ascii_case(word.as_bytes())
        })
    }

    /// Applies a rule. `allow` is true for `+`, and `target` is the text after the sign.
    pub(crate) fn apply(
        &mut self,
        registry: &Registry,
        allow: bool,
        target: &[u8],
    ) -> Result<(), RuleError> {
        if target.iter().copied().any(is_space) {
            return Err(RuleError::Syntax);
        }
        let text =
            std::str::from_utf8(target).map_err(|_| RuleError::Unknown)?.to_ascii_lowercase();
        match text.strip_prefix('@') {
            Some("all") => {
                *self = CommandRules::new(registry, allow);
                return Ok(());
            }
            Some(name) => match category(name.as_bytes()) {
                Some(category) => self.set_category(registry, category, allow),
                None if registry.categories().any(|known| known == name) => {}
                None => return Err(RuleError::Unknown),
            },
            None => self.set_by_name(registry, &text, allow)?,
        }
        self.record(allow, text);
        Ok(())
    }

    fn set_by_name(
        &mut self,
        registry: &Registry,
        name: &str,
        allow: bool,
    ) -> Result<(), RuleError> {
        if let Some(id) = registry.by_name(name.as_bytes()) {
            self.set_command(registry, id, allow);
            return Ok(());
        }
        // Neither a command nor a subcommand, so this is a first-argument rule, which can only
        // allow.
        let (command, arg) = name.rsplit_once('|').ok_or(RuleError::Unknown)?;
        let id = registry.by_name(command.as_bytes()).ok_or(RuleError::Unknown)?;
        if allow && command.contains('|') {
            return Err(RuleError::ArgOfSubcommand);
        }
        if !allow || !registry.subcommands(id).is_empty() {
            return Err(RuleError::Unknown);
        }
        if arg.is_empty() || arg.ends_with(')') {
            return Err(RuleError::Syntax);
        }
        if !self
            .first_args
            .iter()
            .any(|(command_id, existing)| *command_id == id && **existing == *arg)
        {
            self.first_args.push((id, arg.into()));
            // Sort so that equality does not depend on rule order.
            self.first_args.sort_unstable();
        }
        Ok(())
    }

    /// Allows or denies a command and all its subcommands.
    fn set_command(&mut self, registry: &Registry, id: CommandId, allow: bool) {
        if !registry.is_built_in(id) {
            return;
        }
        self.set(id, allow);
        self.first_args.retain(|(command_id, _)| *command_id != id);
        registry.subcommands(id).iter().for_each(|id| self.set(*id, allow));
    }

    fn set_category(&mut self, registry: &Registry, category: usize, allow: bool) {
        registry
            .built_in_ids()
            .filter(|id| registry.is_in_category(*id, category))
            .for_each(|id| self.set_command(registry, id, allow));
    }

    /// Records a rule, replacing earlier rules for the same target or its subcommands.
    fn record(&mut self, allow: bool, target: String) {
        self.rules.retain(|(_, existing)| {
            let rest = existing.strip_prefix(target.as_str());
            !rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        });
        self.rules.push((allow, target.into()));
    }

    /// Appends the rules, separated by spaces.
    pub(crate) fn describe(&self, out: &mut Vec<u8>) {
        out.extend(if self.starts_from_all { b"+@all" } else { b"-@all" });
        for (allow, target) in &self.rules {
            out.extend(if *allow { b" +" } else { b" -" });
            out.extend(target.as_bytes());
        }
    }
}
