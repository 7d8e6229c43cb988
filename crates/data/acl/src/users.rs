//! User lists and the ACL file format.

use std::collections::BTreeMap;

use slotward_commands::Registry;

use crate::{Defaults, PasswordHash, RuleError, User, UsersError, is_space};

/// The user of a connection before it authenticates.
pub const DEFAULT_USER: &[u8] = b"default";

/// Users by name. Always contains `default`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Users(BTreeMap<Box<[u8]>, User>);

/// Whether `name` is a valid username.
pub fn is_valid_name(name: &[u8]) -> bool {
    !name.is_empty() && !name.iter().copied().any(is_space)
}

/// Merges each parenthesized selector that spans several arguments into one rule.
///
/// # Errors
/// When a parenthesis is not closed.
pub fn merge_selector_args<'a>(
    words: impl IntoIterator<Item = &'a [u8]>,
) -> Result<Vec<Vec<u8>>, UsersError> {
    let mut rules: Vec<Vec<u8>> = Vec::new();
    let mut open: Option<(&[u8], Vec<u8>)> = None;
    for word in words {
        match &mut open {
            None if word.starts_with(b"(") && !word.ends_with(b")") => {
                open = Some((word, word.to_vec()));
            }
            None => rules.push(word.to_vec()),
            Some((_, rule)) => {
                rule.push(b' ');
                rule.extend(word);
                if word.ends_with(b")") {
                    rules.extend(open.take().map(|(_, rule)| rule));
                }
            }
        }
    }
    match open {
        None => Ok(rules),
        Some((start, _)) => Err(UsersError::UnmatchedParenthesis(lossy_string(start))),
    }
}

fn lossy_string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl User {
    /// Returns a copy with all rules applied. A selector may span several arguments.
    ///
    /// # Errors
    /// Returns the error of the first invalid rule.
    pub fn with_rules<'a>(
        &self,
        registry: &Registry,
        defaults: Defaults,
        words: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<User, UsersError> {
        let mut user = self.clone();
        for rule in merge_selector_args(words)? {
            user.apply(registry, defaults, &rule)
                .map_err(|error| UsersError::Rule { rule: lossy_string(&rule), error })?;
        }
        Ok(user)
    }
}

impl UsersError {
    /// Removes passwords and hashes from the error, for logging.
    #[must_use]
    pub fn redacted(mut self) -> UsersError {
        if let UsersError::Rule { rule, .. } | UsersError::UnmatchedParenthesis(rule) = &mut self
            && let Some(at) = rule.find(['>', '<', '#', '!'])
        {
            rule.replace_range(at + 1.., "(redacted)");
        }
        self
    }
}

impl Users {
    /// Builds users from names and rules. Adds `default` unless it is among them.
    ///
    /// # Errors
    /// Returns the error of the first invalid user.
    pub fn from_rules<'a, W>(
        registry: &Registry,
        defaults: Defaults,
        default: User,
        users: impl IntoIterator<Item = (&'a [u8], W)>,
    ) -> Result<Users, UsersError>
    where
        W: IntoIterator<Item = &'a [u8]>,
    {
        let mut found = BTreeMap::new();
        for (name, words) in users {
            if !is_valid_name(name) {
                return Err(UsersError::InvalidName);
            }
            let user = User::new(registry, defaults).with_rules(registry, defaults, words)?;
            if found.insert(name.into(), user).is_some() {
                return Err(UsersError::Duplicate(lossy_string(name)));
            }
        }
        found.entry(DEFAULT_USER.into()).or_insert(default);
        Ok(Users(found))
    }

    /// Makes this the only password of the default user, unless it is one of its passwords already.
    /// In that case the others remain, because a rotation may be in progress.
    pub fn require_default_password(&mut self, registry: &Registry, password: &[u8]) {
        let hash = PasswordHash::of(password);
        let Some(user) = self.0.get_mut(DEFAULT_USER) else { return };
        if user.passwords().contains(&hash) {
            return;
        }
        for rule in ["resetpass".to_owned(), format!("#{hash}")] {
            user.apply(registry, Defaults::default(), rule.as_bytes()).expect("the rule is valid");
        }
    }

    /// Returns the users that a config file must declare, given the `included` users of its include
    /// files. Also returns the names of included users that were since changed or deleted. The file
    /// cannot express that, because a user can be declared only once.
    pub fn without_included<'a, W>(
        &self,
        registry: &Registry,
        defaults: Defaults,
        included: impl IntoIterator<Item = (&'a [u8], W)>,
    ) -> (Users, Vec<String>)
    where
        W: IntoIterator<Item = &'a [u8]>,
    {
        let mut remaining = self.clone();
        let mut changed = Vec::new();
        for (name, words) in included {
            let declared = User::new(registry, defaults).with_rules(registry, defaults, words);
            if declared.ok().as_ref() != self.0.get(name) {
                changed.push(lossy_string(name));
            }
            remaining.0.remove(name);
        }
        (remaining, changed)
    }

    /// Parses an ACL file: `user NAME RULES` lines and `#` comments. Adds `default` unless it is
    /// declared. `file` is the name used in errors.
    ///
    /// # Errors
    /// Returns all errors joined into one line.
    pub fn parse(
        registry: &Registry,
        defaults: Defaults,
        default: User,
        content: &[u8],
        file: &str,
    ) -> Result<Users, String> {
        let mut found = BTreeMap::new();
        let mut errors = String::new();
        for (index, line) in content.split(|byte| *byte == b'\n').enumerate() {
            let number = index + 1;
            let mut words = line.split(|byte| is_space(*byte)).filter(|word| !word.is_empty());
            let Some(first) = words.next().filter(|word| !word.starts_with(b"#")) else { continue };
            let Some(name) = words.next().filter(|_| first == b"user") else {
                errors += &format!(
                    "{file}:{number} should start with user keyword followed by the username. "
                );
                continue;
            };
            if found.contains_key(name) {
                let name = lossy_string(name);
                errors += &format!("WARNING: Duplicate user '{name}' found on line {number}. ");
                continue;
            }
            match User::new(registry, defaults).with_rules(registry, defaults, words) {
                Ok(user) => {
                    found.insert(name.into(), user);
                }
                Err(error) => errors += &format!("{file}:{number}: {}. ", error.redacted()),
            }
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        found.entry(DEFAULT_USER.into()).or_insert(default);
        Ok(Users(found))
    }

    /// Parses text written by another version, skipping rules for unknown commands. A user with any
    /// other error is `off`. Also returns the number of skipped rules.
    pub fn parse_lenient(registry: &Registry, default: User, text: &[u8]) -> (Users, usize) {
        let defaults = Defaults::default();
        let mut users = BTreeMap::from([(DEFAULT_USER.into(), default)]);
        let mut skipped = 0;
        for line in text.split(|byte| *byte == b'\n') {
            let mut words = line.split(|byte| *byte == b' ').skip(1);
            let Some(name) = words.next() else { continue };
            let mut user = User::new(registry, defaults);
            for rule in merge_selector_args(words).unwrap_or_default() {
                match user.apply(registry, defaults, &rule) {
                    Ok(()) => {}
                    Err(RuleError::Unknown) => skipped += 1,
                    Err(_) => {
                        user = User::new(registry, defaults);
                        break;
                    }
                }
            }
            users.insert(name.into(), user);
        }
        (Users(users), skipped)
    }

    /// Looks up a user by name.
    pub fn get(&self, name: &[u8]) -> Option<&User> {
        self.0.get(name)
    }

    /// Inserts or replaces a user.
    pub fn insert(&mut self, name: &[u8], user: User) {
        self.0.insert(name.into(), user);
    }

    /// Removes a user and returns whether it existed. The default user cannot be removed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        name != DEFAULT_USER && self.0.remove(name).is_some()
    }

    /// All users, by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &User)> {
        self.0.iter().map(|(name, user)| (&**name, user))
    }

    /// Consumes the list, yielding each name and user.
    #[allow(clippy::should_implement_trait)] // Only this one module takes them apart.
    pub fn into_iter(self) -> impl Iterator<Item = (Box<[u8]>, User)> {
        self.0.into_iter()
    }

    /// Serializes the users as an ACL file.
    pub fn to_acl_file(&self) -> Vec<u8> {
        let mut text = Vec::new();
        for (name, user) in self.iter() {
            text.extend(user.to_acl_line(name));
            text.push(b'\n');
        }
        text
    }
}

impl FromIterator<(Box<[u8]>, User)> for Users {
    /// # Panics
    /// When the default user is not among them.
    fn from_iter<I: IntoIterator<Item = (Box<[u8]>, User)>>(users: I) -> Users {
        let users: BTreeMap<_, _> = users.into_iter().collect();
        assert!(users.contains_key(DEFAULT_USER), "the default user must exist");
        Users(users)
    }
}

impl User {
    /// Returns the ACL file line for this user under `name`.
    pub fn to_acl_line(&self, name: &[u8]) -> Vec<u8> {
        [b"user ", name, b" ", &self.describe()].concat()
    }
}

impl IntoIterator for Users {
    type Item = (Box<[u8]>, User);
    type IntoIter = std::collections::btree_map::IntoIter<Box<[u8]>, User>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}
