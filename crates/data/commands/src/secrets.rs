//! Redaction of passwords and other sensitive arguments.

use slotward_resp::Args;

/// The arguments to redact in logs and `MONITOR` output.
#[derive(Debug, Clone, Copy, Default)]
pub enum Secrets {
    /// No argument is secret.
    #[default]
    None,
    /// All arguments from this index on.
    From(usize),
    /// A username and all following arguments, as in Redis. The audit log still shows the username.
    Rules(usize),
    /// The given number of arguments after each keyword.
    After(&'static [(&'static str, usize)]),
    /// In the name-value pairs from this index on, the values whose names satisfy the predicate.
    ValuesOf(usize, fn(&[u8]) -> bool),
}

/// Placeholder for a redacted argument.
const REDACTED: &[u8] = b"(redacted)";

impl Secrets {
    /// Returns the arguments with secrets redacted.
    pub fn redacted<'a>(&self, argv: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        redact(argv, self.secret_indexes(argv))
    }

    /// Like `redacted`, but keeps the username, which the audit log needs.
    pub(crate) fn redacted_for_audit<'a>(
        &self,
        argv: Args<'a>,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let secret_indexes = match *self {
            Secrets::Rules(name) => Secrets::From(name + 1).secret_indexes(argv),
            _ => self.secret_indexes(argv),
        };
        redact(argv, secret_indexes)
    }

    /// Returns the indexes of the secret arguments.
    pub(crate) fn secret_indexes(&self, argv: Args<'_>) -> Vec<usize> {
        match *self {
            Secrets::None => Vec::new(),
            Secrets::From(first) | Secrets::Rules(first) => (first..argv.len()).collect(),
            Secrets::After(words) => {
                let mut secret_indexes = Vec::new();
                let mut at = 1;
                while let Some(arg) = argv.get(at) {
                    let count = words
                        .iter()
                        .find(|(word, _)| arg.eq_ignore_ascii_case(word.as_bytes()))
                        .map_or(0, |(_, count)| *count);
                    secret_indexes.extend((at + 1..argv.len()).take(count));
                    // Do not skip ahead: this match may be another option's value, followed by the
                    // real keyword.
                    at += 1;
                }
                secret_indexes
            }
            Secrets::ValuesOf(first, is_secret) => (first..argv.len().saturating_sub(1))
                .step_by(2)
                .filter(|index| is_secret(&argv[*index]))
                .map(|index| index + 1)
                .collect(),
        }
    }
}

fn redact(argv: Args<'_>, secret_indexes: Vec<usize>) -> impl Iterator<Item = &[u8]> {
    argv.iter().enumerate().map(
        move |(index, arg)| {
            if secret_indexes.contains(&index) { REDACTED } else { arg }
        },
    )
}

#[cfg(test)]
mod tests {
    use slotward_resp::OwnedArgs;

    use super::*;

    #[test]
    fn secrets_are_redacted() {
        const AUTH: Secrets = Secrets::After(&[("AUTH", 2), ("KEY", 1)]);
        for (why, secrets, line, want) in [
            ("no secret", Secrets::None, "get auth", "get auth"),
            ("a password", Secrets::From(1), "auth me it", "auth (redacted) (redacted)"),
            ("nothing there", Secrets::From(1), "auth", "auth"),
            ("by word", AUTH, "hello 3 auth a b x", "hello 3 auth (redacted) (redacted) x"),
            ("a word that is a value", AUTH, "x key auth b", "x key (redacted) (redacted)"),
            ("truncated", AUTH, "hello 3 AUTH a", "hello 3 AUTH (redacted)"),
            (
                "by name",
                Secrets::ValuesOf(2, |name| name == b"pass"),
                "config set a 1 pass 2 b",
                "config set a 1 pass (redacted) b",
            ),
        ] {
            let args: OwnedArgs = line.split(' ').map(str::as_bytes).collect();
            let shown: Vec<&[u8]> = secrets.redacted(args.as_args()).collect();
            assert_eq!(String::from_utf8_lossy(&shown.join(&b' ')), want, "{why}");
        }
    }
}
