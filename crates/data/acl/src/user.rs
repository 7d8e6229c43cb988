//! A user's credentials and permissions.

use slotward_commands::Registry;

use crate::channels::ChannelRules;
use crate::databases::DatabaseRules;
use crate::keys::KeyPermissions;
use crate::{AclFastPath, AclRequest, Denied, PasswordHash, Permissions, RuleError, is_space};

/// Default permissions of new users.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Defaults {
    /// All channels (`acl-pubsub-default allchannels`).
    pub all_channels: bool,
}

impl Defaults {
    pub(crate) fn channels(self) -> ChannelRules {
        if self.all_channels { ChannelRules::All } else { ChannelRules::NONE }
    }
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    enabled: bool,
    nopass: bool,
    sanitize_payload: bool,
    passwords: Vec<PasswordHash>,
    /// Never empty. The first is the root selector, changed by rules outside parentheses.
    permissions: Vec<Permissions>,
    /// Whether any selector allows everything.
    unlimited: bool,
}

impl User {
    /// Creates a disabled user with no permissions.
    pub fn new(registry: &Registry, defaults: Defaults) -> User {
        User {
            enabled: false,
            nopass: false,
            sanitize_payload: true,
            passwords: Vec::new(),
            permissions: vec![Permissions::new(registry, defaults)],
            unlimited: false,
        }
    }

    /// Creates a user with all permissions and no password.
    pub fn unlimited(registry: &Registry) -> User {
        User::with_all_keys(registry, &["&*", "+@all"])
    }

    /// Creates an internal user with access to all keys, no password, and these further rules.
    ///
    /// # Panics
    /// If a rule is invalid.
    pub fn with_all_keys(registry: &Registry, rules: &[&str]) -> User {
        let mut user = User::new(registry, Defaults::default());
        for rule in ["on", "nopass", "~*"].iter().chain(rules) {
            user.apply(registry, Defaults::default(), rule.as_bytes()).expect("the rule is valid");
        }
        user
    }

    /// Applies one `ACL SETUSER` rule.
    ///
    /// # Errors
    /// If the rule is invalid or does not apply to this user. The user is left unchanged.
    pub fn apply(
        &mut self,
        registry: &Registry,
        defaults: Defaults,
        rule: &[u8],
    ) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => return Ok(()),
            b"on" => self.enabled = true,
            b"off" => self.enabled = false,
            b"sanitize-payload" => self.sanitize_payload = true,
            b"skip-sanitize-payload" => self.sanitize_payload = false,
            b"nopass" => self.reset_passwords(true),
            b"resetpass" => self.reset_passwords(false),
            b"clearselectors" => self.permissions.truncate(1),
            b"reset" => *self = User::new(registry, defaults),
            [b'>' | b'#', ..] => {
                let password = parse_password(rule)?;
                if !self.passwords.contains(&password) {
                    self.passwords.push(password);
                }
                self.nopass = false;
            }
            [b'<' | b'!', ..] => {
                let password = parse_password(rule)?;
                let known = self.passwords.iter().position(|known| *known == password);
                self.passwords.remove(known.ok_or(RuleError::NoSuchPassword)?);
            }
            [b'(', inner @ .., b')'] => {
                let inner = &rule[1..=inner.len()];
                self.permissions.push(parse_selector(registry, defaults, inner)?);
            }
            _ => self.permissions[0].apply(registry, rule)?,
        }
        self.unlimited =
            self.permissions.iter().any(|permissions| permissions.allows_everything(registry));
        Ok(())
    }

    fn reset_passwords(&mut self, nopass: bool) {
        self.passwords.clear();
        self.nopass = nopass;
    }

    /// Whether the user is enabled (`on`).
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Whether the user accepts any password (`nopass`).
    pub fn is_nopass(&self) -> bool {
        self.nopass
    }

    /// Whether the user has all permissions, so that ACL checks can be skipped.
    pub fn is_unlimited(&self) -> bool {
        self.unlimited
    }

    /// Whether the user is enabled and accepts this password.
    pub fn accepts_password(&self, password: &[u8]) -> bool {
        let given = PasswordHash::of(password);
        let known = self
            .passwords
            .iter()
            .fold(false, |found, known| found | known.constant_time_eq(&given));
        self.enabled && (self.nopass || known)
    }

    /// Whether a command is allowed with its arguments.
    ///
    /// # Errors
    /// Returns the reason for the denial.
    #[inline]
    pub fn check(&self, request: &AclRequest<'_>) -> Result<(), Denied> {
        if self.unlimited {
            return Ok(());
        }
        let mut most_specific = Denied::Command;
        for permissions in &self.permissions {
            match permissions.check(request) {
                Ok(()) => return Ok(()),
                Err(denied) => most_specific = most_specific.max(denied),
            }
        }
        Err(most_specific)
    }

    /// Precomputes the user's authorization fast path.
    pub fn fast_path(&self, registry: &Registry) -> AclFastPath {
        AclFastPath::new(registry, &self.permissions)
    }

    /// Returns the option, if any, that makes the command read undeclared keys, unless the user may
    /// read all keys.
    pub fn denied_option(&self, request: &AclRequest<'_>) -> Option<&'static str> {
        let option = request.registry.command(request.id).scope.any_key?(request.argv)?;
        let allows = |selector: &Permissions| {
            selector.allows_reading_all() && selector.check(request).is_ok()
        };
        (!self.permissions.iter().any(allows)).then_some(option)
    }

    /// Whether a single selector allows both the command and its access to undeclared keys.
    pub fn allows_indirect(
        &self,
        request: &AclRequest<'_>,
        access: slotward_commands::IndirectAccess<'_>,
    ) -> bool {
        self.permissions
            .iter()
            .any(|selector| selector.allows_indirect(access) && selector.check(request).is_ok())
    }

    /// Whether the user may read this key in a database that passes `is_allowed`.
    fn may_read_where(&self, key: &[u8], is_allowed: impl Fn(&DatabaseRules) -> bool) -> bool {
        self.permissions.iter().any(|selector| {
            is_allowed(&selector.databases) && selector.keys.allows(key, KeyPermissions::READ)
        })
    }

    /// Whether the key patterns let the user read this key in this database.
    pub fn may_read(&self, db: u16, key: &[u8]) -> bool {
        self.may_read_where(key, |databases| databases.allows(db))
    }

    /// Like [`User::may_read`], for at least one database.
    pub fn may_read_in_any_db(&self, key: &[u8]) -> bool {
        self.may_read_where(key, |_| true)
    }

    /// Like [`User::may_read`], for all databases.
    pub fn may_read_in_every_db(&self, key: &[u8]) -> bool {
        self.may_read_where(key, |databases| *databases == DatabaseRules::All)
    }

    /// Whether the user may subscribe to a channel or pattern.
    pub fn may_subscribe(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.permissions.iter().any(|permissions| permissions.allows_channel(channel, is_pattern))
    }

    /// The user's flags, in the order of its description.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        let enabled = if self.enabled { "on" } else { "off" };
        let payloads =
            if self.sanitize_payload { "sanitize-payload" } else { "skip-sanitize-payload" };
        [Some(enabled), self.nopass.then_some("nopass"), Some(payloads)].into_iter().flatten()
    }

    /// The user's password hashes.
    pub fn passwords(&self) -> &[PasswordHash] {
        &self.passwords
    }

    /// The root selector: the rules outside parentheses.
    pub fn permissions(&self) -> &Permissions {
        &self.permissions[0]
    }

    /// The additional selectors.
    pub fn selectors(&self) -> &[Permissions] {
        &self.permissions[1..]
    }

    /// Whether any rule names this command or `@category`.
    pub fn has_rule_for(&self, target: &str) -> bool {
        self.permissions.iter().any(|permissions| permissions.commands.has_rule_for(target))
    }

    /// Returns the rules that recreate this user.
    pub fn describe(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for flag in self.flags() {
            out.extend(flag.as_bytes());
            out.push(b' ');
        }
        for password in &self.passwords {
            out.extend(format!("#{password} ").as_bytes());
        }
        self.permissions[0].describe(&mut out);
        for permissions in self.selectors() {
            out.extend(b" (");
            permissions.describe(&mut out);
            out.push(b')');
        }
        out
    }
}

/// Parses the text after the sign: a password for `>` and `<`, a hash for `#` and `!`.
fn parse_password(rule: &[u8]) -> Result<PasswordHash, RuleError> {
    match rule {
        [b'>' | b'<', cleartext @ ..] => Ok(PasswordHash::of(cleartext)),
        _ => PasswordHash::from_hex(&rule[1..]).ok_or(RuleError::BadHash),
    }
}

fn parse_selector(
    registry: &Registry,
    defaults: Defaults,
    rules: &[u8],
) -> Result<Permissions, RuleError> {
    let mut permissions = Permissions::new(registry, defaults);
    for rule in rules.split(|byte| is_space(*byte)).filter(|rule| !rule.is_empty()) {
        // When serialized, this rule would close the selector early.
        if rule.ends_with(b")") {
            return Err(RuleError::Syntax);
        }
        permissions.apply(registry, rule)?;
    }
    Ok(permissions)
}
