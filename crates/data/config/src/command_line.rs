//! The command line of `redis-server`: `[file] [-] [--option value…]…`.

use crate::file::{UnbalancedQuotes, split_raw_words};
use crate::text::bytes_of;

/// A parsed command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandLine {
    /// Print the version and exit.
    Version,
    /// Print usage and exit.
    Help,
    /// Start the server.
    Start {
        /// The configuration file.
        file: Option<String>,
        /// Whether to read more configuration from standard input.
        stdin: bool,
        /// Whether `--sentinel` was among the options.
        sentinel: bool,
        /// The options, each as a tokenized config file directive.
        directives: Vec<Vec<String>>,
    },
}

/// Parses the arguments, excluding the program name. Each must have been converted with
/// [`text_of`](crate::text_of).
///
/// # Errors
/// If an option has unbalanced quotes, or a value appears where an option is expected.
pub fn parse_command_line(arguments: &[String]) -> Result<CommandLine, String> {
    match arguments {
        [only] if only == "-v" || only == "--version" => return Ok(CommandLine::Version),
        [only] if only == "-h" || only == "--help" => return Ok(CommandLine::Help),
        _ => {}
    }
    let (file, options) = match arguments {
        [first, rest @ ..] if !first.starts_with('-') => (Some(first.clone()), rest),
        all => (None, all),
    };
    let mut stdin = false;
    let mut sentinel = false;
    let mut directives: Vec<Vec<String>> = Vec::new();
    // Once an option has its first value, `--` starts the next option.
    let mut option_complete = true;
    for (index, word) in options.iter().enumerate() {
        let is_first_or_last = (index == 0 && file.is_none()) || index + 1 == options.len();
        if word == "-" && option_complete && is_first_or_last {
            stdin = true;
            continue;
        }
        let Some(option) = word.strip_prefix("--").filter(|_| option_complete) else {
            match directives.last_mut() {
                Some(directive) => {
                    directive.push(word.clone());
                    option_complete = true;
                }
                // Like Redis, accept an option without dashes here.
                None if file.is_some() => directives.push(vec![word.clone()]),
                None => return Err(format!("'{word}' is neither a file nor an option")),
            }
            continue;
        };
        let words = split_raw_words(&bytes_of(option));
        let mut words = words.map_err(|error: UnbalancedQuotes| error.to_string())?;
        let next_is_option = options.get(index + 1).is_none_or(|next| next.starts_with("--"));
        match words.first().map(|name| name.to_ascii_lowercase()).as_deref() {
            None => return Err(format!("'{word}' names no option")),
            Some("sentinel") if words.len() == 1 && next_is_option => sentinel = true,
            // `--save` without a value switches snapshots off.
            Some("save") if words.len() == 1 && next_is_option => {
                words.push(String::new());
                directives.push(words);
            }
            Some(_) => {
                option_complete = words.len() > 1;
                directives.push(words);
            }
        }
    }
    Ok(CommandLine::Start { file, stdin, sentinel, directives })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::split_words;

    fn parse(line: &str) -> (Option<String>, bool, bool, Vec<String>) {
        let arguments: Vec<String> = split_words(line).unwrap();
        match parse_command_line(&arguments) {
            Ok(CommandLine::Start { file, stdin, sentinel, directives }) => {
                (file, stdin, sentinel, directives.iter().map(|d| d.join("|")).collect())
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn options_become_directives() {
        for (why, line, file, stdin, sentinel, want) in [
            ("nothing", "", None, false, false, vec![]),
            ("a file", "redis.conf", Some("redis.conf"), false, false, vec![]),
            (
                "file and options",
                "r.conf --port 7000 --save '' --loglevel verbose",
                Some("r.conf"),
                false,
                false,
                vec!["port|7000", "save|", "loglevel|verbose"],
            ),
            (
                "several values",
                "--save 900 1 --port 1",
                None,
                false,
                false,
                vec!["save|900|1", "port|1"],
            ),
            ("in one argument", "'--port 7000'", None, false, false, vec!["port|7000"]),
            (
                "save without a value",
                "--save --port 1",
                None,
                false,
                false,
                vec!["save|", "port|1"],
            ),
            ("save at the end", "--save", None, false, false, vec!["save|"]),
            (
                "the first value may look like an option",
                "--port --loglevel verbose",
                None,
                false,
                false,
                vec!["port|--loglevel|verbose"],
            ),
            ("standard input", "--port 1 -", None, true, false, vec!["port|1"]),
            ("standard input only", "-", None, true, false, vec![]),
            (
                "negative value",
                "--list-max-listpack-size -2",
                None,
                false,
                false,
                vec!["list-max-listpack-size|-2"],
            ),
            (
                "forgotten dashes",
                "r.conf loglevel verbose '--port 1'",
                Some("r.conf"),
                false,
                false,
                vec!["loglevel|verbose", "port|1"],
            ),
            ("sentinel", "s.conf --sentinel", Some("s.conf"), false, true, vec![]),
        ] {
            let want = want.into_iter().map(str::to_owned).collect();
            assert_eq!(parse(line), (file.map(str::to_owned), stdin, sentinel, want), "{why}");
        }
    }

    #[test]
    fn version_and_help() {
        assert_eq!(parse_command_line(&["-v".into()]), Ok(CommandLine::Version));
        assert_eq!(parse_command_line(&["--help".into()]), Ok(CommandLine::Help));
        assert!(parse_command_line(&["-x".into()]).is_err());
    }
}
