//! Argument descriptions for `COMMAND DOCS`, completion and the documentation.

/// One argument, or a group of them.
#[derive(Debug, Clone, Copy)]
pub struct Arg {
    /// Display name.
    pub name: &'static str,
    /// Argument type.
    pub kind: ArgKind,
    /// The token that precedes the argument, or the argument itself for [`ArgKind::Token`].
    pub token: Option<&'static str>,
    /// The version that introduced the argument, if later than the command.
    pub since: Option<&'static str>,
    /// Whether the argument may be omitted.
    pub optional: bool,
    /// Whether the argument may be repeated.
    pub multiple: bool,
    /// Whether the token is repeated with each value.
    pub multiple_token: bool,
    /// Index of the key specification, for arguments that refer to keys.
    pub key_spec: u8,
    /// The nested arguments of a group.
    pub args: &'static [Arg],
}

/// The type of an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum ArgKind {
    String,
    Integer,
    Double,
    Key,
    Pattern,
    UnixTime,
    /// A literal token.
    Token,
    /// Exactly one of the nested arguments.
    OneOf,
    /// All nested arguments, in order.
    Block,
}

impl ArgKind {
    /// The argument type's name in `COMMAND DOCS`.
    pub const fn name(self) -> &'static str {
        match self {
            ArgKind::String => "string",
            ArgKind::Integer => "integer",
            ArgKind::Double => "double",
            ArgKind::Key => "key",
            ArgKind::Pattern => "pattern",
            ArgKind::UnixTime => "unix-time",
            ArgKind::Token => "pure-token",
            ArgKind::OneOf => "oneof",
            ArgKind::Block => "block",
        }
    }
}

impl Arg {
    const fn new(name: &'static str, kind: ArgKind, args: &'static [Arg]) -> Arg {
        Arg {
            name,
            kind,
            token: None,
            since: None,
            optional: false,
            multiple: false,
            multiple_token: false,
            key_spec: 0,
            args,
        }
    }

    /// A key that uses the command's first key specification.
    pub const fn key(name: &'static str) -> Arg {
        Arg::new(name, ArgKind::Key, &[])
    }

    /// A binary-safe string.
    pub const fn string(name: &'static str) -> Arg {
        Arg::new(name, ArgKind::String, &[])
    }

    /// A 64-bit integer.
    pub const fn integer(name: &'static str) -> Arg {
        Arg::new(name, ArgKind::Integer, &[])
    }

    /// A floating-point number.
    pub const fn double(name: &'static str) -> Arg {
        Arg::new(name, ArgKind::Double, &[])
    }

    /// A glob pattern.
    pub const fn pattern(name: &'static str) -> Arg {
        Arg::new(name, ArgKind::Pattern, &[])
    }

    /// A Unix timestamp in seconds or milliseconds.
    pub const fn unix_time(name: &'static str) -> Arg {
        Arg::new(name, ArgKind::UnixTime, &[])
    }

    /// A literal token.
    pub const fn word(name: &'static str, word: &'static str) -> Arg {
        Arg::new(name, ArgKind::Token, &[]).token(word)
    }

    /// A choice between arguments.
    pub const fn one_of(name: &'static str, args: &'static [Arg]) -> Arg {
        Arg::new(name, ArgKind::OneOf, args)
    }

    /// A sequence of arguments.
    pub const fn block(name: &'static str, args: &'static [Arg]) -> Arg {
        Arg::new(name, ArgKind::Block, args)
    }

    /// Sets the preceding token.
    #[must_use]
    pub const fn token(self, word: &'static str) -> Arg {
        Arg { token: Some(word), ..self }
    }

    /// Marks the argument as optional.
    #[must_use]
    pub const fn optional(self) -> Arg {
        Arg { optional: true, ..self }
    }

    /// Marks the argument as repeatable.
    #[must_use]
    pub const fn multiple(self) -> Arg {
        Arg { multiple: true, ..self }
    }

    /// Marks the argument as repeatable together with its token.
    #[must_use]
    pub const fn multiple_token(self) -> Arg {
        Arg { multiple: true, multiple_token: true, ..self }
    }

    /// Sets the version that introduced the argument.
    #[must_use]
    pub const fn since(self, version: &'static str) -> Arg {
        Arg { since: Some(version), ..self }
    }

    /// Sets the zero-based index of the key specification.
    #[must_use]
    pub const fn key_spec(self, index: u8) -> Arg {
        Arg { key_spec: index, ..self }
    }

    /// Minimum number of arguments that this takes on the wire.
    pub fn min_len(&self) -> usize {
        if self.optional {
            return 0;
        }
        let value_len = match self.kind {
            ArgKind::Token => return 1,
            ArgKind::OneOf => self.args.iter().map(Arg::min_len).min().unwrap_or(0),
            ArgKind::Block => self.args.iter().map(Arg::min_len).sum(),
            _ => 1,
        };
        value_len + usize::from(self.token.is_some_and(|token| !token.is_empty()))
    }
}
