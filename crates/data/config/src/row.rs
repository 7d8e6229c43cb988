//! The entry type of the settings table.

use crate::Settings;
use crate::field::BadValue;

/// The type of a setting's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `yes` or `no`.
    Bool,
    /// An integer in this inclusive range.
    Int(i64, i64),
    /// An integer that is clamped to this range.
    Clamped(i64, i64),
    /// File permissions in octal.
    Octal,
    /// A number of bytes with an optional unit, within the range.
    Memory(i64, i64),
    /// A number of bytes, or a percentage of `maxmemory`.
    MemoryOrPercent,
    /// A number of bytes, or a percentage of the memory available to the process.
    MemoryLimit,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// Any text.
    Text,
    /// A name of letters, digits, `-`, `_` and `.`.
    Name,
    /// A list of arguments.
    Words,
    /// A repeatable directive.
    Lines,
}

impl Kind {
    /// Whether a single-string value (from `CONFIG SET`, the environment or YAML) is split at
    /// whitespace.
    pub(crate) const fn is_multi_word(self) -> bool {
        matches!(self, Kind::Words | Kind::Lines)
    }

    /// Describes the type for the reference page.
    pub fn describe(self) -> String {
        match self {
            Kind::Bool => "yes or no".to_owned(),
            Kind::Int(low, i64::MAX) => format!("an integer, at least {low}"),
            Kind::Int(low, high) => format!("an integer from {low} to {high}"),
            Kind::Clamped(low, high) => format!("an integer, clamped between {low} and {high}"),
            Kind::Octal => "octal permissions".to_owned(),
            Kind::Memory(..) => "bytes (units b, k, kb, m, mb, g, gb)".to_owned(),
            Kind::MemoryLimit => "bytes (units b, k, kb, m, mb, g, gb), or a percentage".to_owned(),
            Kind::MemoryOrPercent => "bytes, or a percentage".to_owned(),
            Kind::Choice(choices) => choices.join(", "),
            Kind::Text => "text".to_owned(),
            Kind::Name => "a name".to_owned(),
            Kind::Words => "a list".to_owned(),
            Kind::Lines => "a repeatable directive".to_owned(),
        }
    }
}

/// When a setting may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutability {
    /// At any time, by `CONFIG SET`.
    Live,
    /// Only at startup.
    AtStart,
    /// By `CONFIG SET` only where `enable-protected-configs` permits it.
    Protected,
}

/// Whether a setting has any effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Works as documented.
    Active,
    /// Accepted and stored for compatibility with existing files, but has no effect.
    Stored,
}

/// The complete definition of one setting.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// The setting's name.
    pub name: &'static str,
    /// Alternative names.
    pub aliases: &'static [&'static str],
    /// The value's type.
    pub kind: Kind,
    /// The default, in config file syntax.
    pub default: &'static str,
    /// When the setting may change.
    pub mutability: Mutability,
    /// Whether the setting has any effect.
    pub effect: Effect,
    /// Whether the value must be redacted in logs, listings and the console.
    pub secret: bool,
    /// Whether `CONFIG GET` matches the setting only by exact name, not by pattern.
    pub hidden: bool,
    /// Whether the setting is node-specific and cannot be set cluster-wide.
    pub per_node: bool,
    /// Whether an empty value disables authentication.
    pub empty_disables_auth: bool,
    /// One line of documentation.
    pub doc: &'static str,
    pub(crate) update: fn(&mut Settings, &[String], bool) -> Result<(), BadValue>,
    pub(crate) render: fn(&Settings) -> String,
}

impl Setting {
    /// Returns this setting's value in `settings`, as `CONFIG GET` prints it.
    pub fn value(&self, settings: &Settings) -> String {
        (self.render)(settings)
    }
}

/// The attributes that a table entry specifies. The table macro derives the remaining [`Setting`]
/// fields.
pub(crate) struct Row {
    pub(crate) kind: Kind,
    pub(crate) aliases: &'static [&'static str],
    pub(crate) mutability: Mutability,
    pub(crate) effect: Effect,
    pub(crate) secret: bool,
    pub(crate) hidden: bool,
    pub(crate) per_node: bool,
    pub(crate) empty_disables_auth: bool,
}

/// Creates an entry for an active setting that can be changed at run time.
pub(crate) const fn row(kind: Kind) -> Row {
    Row {
        kind,
        aliases: &[],
        mutability: Mutability::Live,
        effect: Effect::Active,
        secret: false,
        hidden: false,
        per_node: false,
        empty_disables_auth: false,
    }
}

impl Row {
    pub(crate) const fn alias(mut self, aliases: &'static [&'static str]) -> Row {
        self.aliases = aliases;
        self
    }

    pub(crate) const fn at_start(mut self) -> Row {
        self.mutability = Mutability::AtStart;
        self
    }

    pub(crate) const fn protected(mut self) -> Row {
        self.mutability = Mutability::Protected;
        self
    }

    pub(crate) const fn stored(mut self) -> Row {
        self.effect = Effect::Stored;
        self
    }

    pub(crate) const fn hidden(mut self) -> Row {
        self.hidden = true;
        self
    }

    pub(crate) const fn per_node(mut self) -> Row {
        self.per_node = true;
        self
    }

    pub(crate) const fn empty_disables_auth(mut self) -> Row {
        self.empty_disables_auth = true;
        self
    }

    pub(crate) const fn secret(mut self) -> Row {
        self.secret = true;
        self
    }
}
