//! Splits a `credential_process` into its arguments.

use anyhow::{Context, ensure};

/// Follows Python's `shlex.split`, which the AWS CLI and boto3 use. Unlike a shell, and the crates that
/// imitate one, it knows no comments, and inside double quotes it escapes only `"` and `\`.
pub(super) fn split_command(command: &str) -> anyhow::Result<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut letters = command.chars();
    while let Some(letter) = letters.next() {
        match (quote, letter) {
            (None, ' ' | '\t' | '\r' | '\n') => words.extend(word.take()),
            (None, '\'' | '"') => {
                quote = Some(letter);
                word.get_or_insert_default();
            }
            (Some(open), _) if letter == open => quote = None,
            (None | Some('"'), '\\') => {
                let escaped = letters.next().context("credential_process ends in a backslash")?;
                let word = word.get_or_insert_default();
                if quote.is_some() && !matches!(escaped, '"' | '\\') {
                    word.push('\\');
                }
                word.push(escaped);
            }
            _ => word.get_or_insert_default().push(letter),
        }
    }
    ensure!(quote.is_none(), "credential_process has no closing quotation mark");
    words.extend(word);
    ensure!(!words.is_empty(), "credential_process is empty");
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected words are Python's.
    #[test]
    fn commands_are_split_as_by_botocore() {
        for (command, want) in [
            ("sh -c 'cat \"a b\"'", &["sh", "-c", "cat \"a b\""][..]),
            (r#"a\ b "c\"d\\e\$f" 'g\h'"#, &["a b", r#"c"d\e\$f"#, r"g\h"]),
            ("run --name='' #1\n x\"y\"z ''", &["run", "--name=", "#1", "xyz", ""]),
        ] {
            assert_eq!(split_command(command).unwrap(), want, "{command}");
        }
        for command in ["a 'b", "a \"b", "a \\", " "] {
            assert!(split_command(command).is_err(), "{command}");
        }
    }
}
