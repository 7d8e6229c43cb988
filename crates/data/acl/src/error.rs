//! ACL rule errors.

/// An error in an ACL rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    /// Malformed rule.
    #[error("Syntax error")]
    Syntax,
    /// No command or category has this name.
    #[error("Unknown command or category name in ACL")]
    Unknown,
    /// A key pattern follows `allkeys`.
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have \
         any effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    /// A channel pattern follows `allchannels`.
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not \
         have any effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    /// The password to remove does not exist.
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    /// Not 64 hexadecimal digits in lower case.
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
         characters"
    )]
    BadHash,
    /// A first-argument rule on a subcommand, such as `+config|get|appendonly`.
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgOfSubcommand,
    /// The database index is out of range.
    #[error("The provided database ID is out of range")]
    DatabaseOutOfRange,
}

/// An error in a list of user definitions.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UsersError {
    /// Unmatched `(`. Holds the start of the selector.
    #[error("Unmatched parenthesis in acl selector starting at '{0}'.")]
    UnmatchedParenthesis(String),
    /// A rule is invalid.
    #[error("Error in ACL SETUSER modifier '{rule}': {error}")]
    Rule {
        /// The rule's original text.
        rule: String,
        /// The cause.
        error: RuleError,
    },
    /// The name is empty or contains whitespace.
    #[error("Usernames can't contain spaces or null characters")]
    InvalidName,
    /// A user is defined twice.
    #[error("Duplicate user '{0}' found. A user can only be defined once in config files")]
    Duplicate(String),
}
