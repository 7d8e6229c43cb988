//! Merges the configuration sources: defaults, file, standard input, environment and command line.

use std::collections::BTreeSet;
use std::fmt;

use crate::Kind;
use crate::environment::{CONFIG_FILE, Variable, setting_name, variable};
use crate::field::BadValue;
use crate::file::{Line, lines, quote_line};
use crate::secrets::parse_secret_file;
use crate::sentinel;
use crate::store::{Config, closest_name, find, split_value};
use crate::table::RETIRED;
use crate::text::{bytes_of, normalize_text, text_of};
use crate::yaml::{self, Directive};

/// Maximum nesting depth of `include`.
const INCLUDE_DEPTH_MAX: usize = 16;

/// Reads the files that match a path or glob pattern, and returns their paths and contents in
/// order.
pub type ReadFiles<'a> = dyn FnMut(&str) -> Result<Vec<(String, Vec<u8>)>, String> + 'a;

/// The configuration sources, supplied by the caller. Strings must have been converted with
/// [`text_of`].
pub struct Sources<'a> {
    /// The config file. It is parsed as YAML if it ends in `.yaml` or `.yml` (ignoring case), and
    /// otherwise as `redis.conf`.
    pub file: Option<&'a str>,
    /// The contents of standard input, if requested.
    pub stdin: Option<&'a [u8]>,
    /// All environment variables. Only `SLOTWARD_*` are used.
    pub environment: &'a [(String, String)],
    /// The options of the command line.
    pub directives: &'a [Vec<String>],
    /// Reads files.
    pub read: &'a mut ReadFiles<'a>,
}

/// A fatal configuration error, with its location, line and cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadError {
    location: String,
    line: String,
    cause: String,
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "*** FATAL CONFIG FILE ERROR (Slotward {}) ***", env!("CARGO_PKG_VERSION"))?;
        writeln!(f, "{}", self.location)?;
        if !self.line.is_empty() {
            writeln!(f, ">>> '{}'", self.line)?;
        }
        f.write_str(&self.cause)
    }
}

impl std::error::Error for LoadError {}

/// Loads the settings on top of `base` (the defaults, which differ between server and sentinel).
///
/// # Errors
/// If a source is unreadable, has an unknown setting or invalid value, or settings conflict. The
/// error gives the location.
pub fn load(base: Config, sources: Sources<'_>) -> Result<Config, LoadError> {
    let mut loader = Loader { config: base, seen: BTreeSet::new(), read: sources.read };
    let outcome =
        loader.load_sources(sources.file, sources.stdin, sources.environment, sources.directives);
    let config = loader.config;
    // A module may have settings without a prefix, and its `loadmodule` may come after them.
    if let Some((_, error)) = config.unknown_options.first()
        && config.settings().loadmodule.0.is_empty()
    {
        return Err(error.clone());
    }
    outcome?;
    config.settings().check().map_err(|(name, cause)| LoadError {
        location: "Checking the settings against each other".to_owned(),
        line: offending_line(&config, name),
        cause,
    })?;
    Ok(config)
}

/// Whether a file of this name is YAML.
pub fn is_yaml(path: &str) -> bool {
    let extension = path.rsplit_once('.').map(|(_, extension)| extension.to_ascii_lowercase());
    matches!(extension.as_deref(), Some("yaml" | "yml"))
}

/// Parses the settings of `text`, or only of its includes, using the include contents cached in
/// `config`. Errors are ignored, since the text was loaded before.
pub(crate) fn reparse(text: &str, config: &Config, only_included: bool) -> Config {
    let mut read = |path: &str| Ok(config.included(path));
    let mut loader = Loader { config: Config::new(), seen: BTreeSet::new(), read: &mut read };
    for Line { words, .. } in lines(&bytes_of(text.trim_start_matches('\u{feff}'))) {
        let words = words.unwrap_or_default();
        let is_include = words.first().is_some_and(|name| name.eq_ignore_ascii_case("include"));
        if is_include || !only_included {
            let _ignored = loader.apply_directive(&words, "", "", 0);
        }
    }
    loader.config
}

struct Loader<'a> {
    config: Config,
    /// Settings already set by the current source. Repeated list directives from that source
    /// append.
    seen: BTreeSet<&'static str>,
    read: &'a mut ReadFiles<'a>,
}

impl Loader<'_> {
    fn load_sources(
        &mut self,
        file: Option<&str>,
        stdin: Option<&[u8]>,
        environment: &[(String, String)],
        directives: &[Vec<String>],
    ) -> Result<(), LoadError> {
        let named_file = environment.iter().find(|(key, _)| key == CONFIG_FILE);
        if let Some(path) = file.or(named_file.map(|(_, path)| path.as_str())) {
            self.load_file(path, 0, "Opening the configuration file")?;
        }
        if let Some(bytes) = stdin {
            let location = "the standard input";
            let text = normalize_text(bytes).map_err(|error| LoadError {
                location: format!("Reading {location}"),
                line: String::new(),
                cause: error.to_string(),
            })?;
            self.text(location, &text, 0)?;
        }
        self.load_environment(environment)?;
        self.load_command_line(directives)
    }

    fn load_file(&mut self, path: &str, depth: usize, location: &str) -> Result<(), LoadError> {
        let fail = |cause: String| LoadError {
            location: location.to_owned(),
            line: path.to_owned(),
            cause,
        };
        if depth > INCLUDE_DEPTH_MAX {
            return Err(fail("includes are nested too deeply".to_owned()));
        }
        let files = (self.read)(path).map_err(fail)?;
        if depth > 0 {
            self.config.cache_include(path, &files);
        }
        for (path, bytes) in files {
            let text = normalize_text(&bytes).map_err(|error| fail(error.to_string()))?;
            if is_yaml(&path) {
                self.load_yaml(&path, &text, depth)?;
            } else {
                self.text(&path, &text, depth)?;
            }
        }
        Ok(())
    }

    fn text(&mut self, path: &str, text: &[u8], depth: usize) -> Result<(), LoadError> {
        for Line { number, bytes, words } in lines(text) {
            let location = format!("Reading the configuration file {path}, at line {number}");
            let line = String::from_utf8_lossy(bytes);
            let words = words.map_err(|error| LoadError {
                location: location.clone(),
                line: redact_line(&line, &split_lenient(&line)),
                cause: error.to_string(),
            })?;
            self.apply_directive(&words, &location, &line, depth)?;
        }
        Ok(())
    }

    fn load_yaml(&mut self, path: &str, text: &[u8], depth: usize) -> Result<(), LoadError> {
        let fail = |cause| LoadError {
            location: format!("Reading the configuration file {path}"),
            line: String::new(),
            cause,
        };
        for Directive { line, words, is_null } in yaml::directives(text).map_err(fail)? {
            let location = format!("Reading the configuration file {path}, at line {line}");
            if is_null {
                self.reject_null_password(&words, &location)?;
            }
            self.apply_directive(&words, &location, &quote_line(&words), depth)?;
            self.warn_if_no_password(&words, &format!("line {line} of {path}"));
        }
        Ok(())
    }

    fn load_environment(&mut self, variables: &[(String, String)]) -> Result<(), LoadError> {
        self.seen.clear();
        for (key, value) in variables {
            // Strip Windows line endings.
            let value = value.trim_end_matches('\r');
            let Some(variable) = variable(key, value) else { continue };
            // A template leaves a variable empty if its own is not set. That must not turn off the
            // file's password, key or snapshots. An empty number or choice is refused below.
            if let Variable::Value(row) = variable
                && (row.kind == Kind::Text && value.is_empty()
                    || row.kind.is_multi_word() && value.trim_ascii().is_empty())
            {
                let has_file =
                    variables.iter().any(|(it, _)| it.strip_suffix("_FILE") == Some(key));
                if !has_file && !self.config.is_explicit(row.name) {
                    let words = [row.name.to_owned(), String::new()];
                    self.warn_if_no_password(&words, &format!("the environment variable {key}"));
                }
                continue;
            }
            let location = format!("Reading the environment variable {key}");
            let words = match variable {
                Variable::Unknown => vec![setting_name(key), value.to_owned()],
                // An empty list is written as in `redis.conf`.
                Variable::Value(row) if row.kind == Kind::Words && value == "\"\"" => {
                    vec![row.name.to_owned(), String::new()]
                }
                Variable::Value(row) => [
                    vec![row.name.to_owned()],
                    split_value(row.kind, normalize_bool(row.kind, value)),
                ]
                .concat(),
                Variable::InFile(row) => vec![row.name.to_owned(), self.secret(value, &location)?],
            };
            self.apply_directive(&words, &location, &quote_line(&words), 0)?;
            if let Some(row) = find(&words[0]).filter(|row| row.secret) {
                self.config.set_external(row, Some(&words[1..]));
            }
        }
        Ok(())
    }

    /// Reads a secret from a file.
    fn secret(&mut self, path: &str, location: &str) -> Result<String, LoadError> {
        let fail = |cause: String| LoadError {
            location: location.to_owned(),
            line: path.to_owned(),
            cause,
        };
        let files = (self.read)(path).map_err(fail)?;
        let bytes = files.into_iter().map(|(_, bytes)| bytes).next().unwrap_or_default();
        let secret = parse_secret_file(&bytes).map_err(|error| fail(error.to_string()))?;
        if secret.is_empty() {
            return Err(fail("the file is empty: it must contain the secret".to_owned()));
        }
        if secret.contains(&b'\n') || secret.trim_ascii().len() < secret.len() {
            self.config.warn(format!(
                "the secret in {path} has several lines or surrounding whitespace, all of which is part of the secret"
            ));
        }
        Ok(text_of(secret))
    }

    /// Rejects a null YAML password. An unquoted password that starts with `#` parses as a comment.
    fn reject_null_password(&self, words: &[String], location: &str) -> Result<(), LoadError> {
        match find(&words[0]).filter(|row| row.empty_disables_auth) {
            None => Ok(()),
            Some(row) => Err(LoadError {
                location: location.to_owned(),
                line: format!("{}:", row.name),
                cause: format!(
                    "the password is missing. Quote a password that begins with #. For no \
                     password, omit the line or write {}: \"\"",
                    row.name
                ),
            }),
        }
    }

    /// Warns that authentication is disabled, since an empty password is usually a mistake.
    fn warn_if_no_password(&mut self, words: &[String], location: &str) {
        if let [name, value] = words
            && value.is_empty()
            && find(name).is_some_and(|row| row.empty_disables_auth)
        {
            self.config.warn(format!("{name} is empty in {location}: clients need no password"));
        }
    }

    fn load_command_line(&mut self, directives: &[Vec<String>]) -> Result<(), LoadError> {
        // Command-line save points are appended to the file's, as in Redis.
        self.seen.clear();
        self.seen.extend(self.config.is_explicit("save").then_some("save"));
        for words in directives {
            self.apply_directive(words, "Reading the command line", &quote_line(words), 0)?;
            self.warn_if_no_password(words, "the command line");
            // The command line replaces a value from the environment, but adds to a list of lines.
            let row = words.first().and_then(|name| find(name));
            if let Some(row) = row.filter(|row| row.kind != Kind::Lines) {
                self.config.set_external(row, None);
            }
        }
        Ok(())
    }

    fn apply_directive(
        &mut self,
        words: &[String],
        location: &str,
        line: &str,
        depth: usize,
    ) -> Result<(), LoadError> {
        let [name, values @ ..] = words else { return Ok(()) };
        let fail = |cause: String| LoadError {
            location: location.to_owned(),
            line: redact_line(line, words),
            cause,
        };
        if name.eq_ignore_ascii_case("include") {
            if values.is_empty() {
                return Err(fail(BadValue::WrongCount.to_string()));
            }
            return values.iter().try_for_each(|path| self.load_file(path, depth + 1, location));
        }
        if RETIRED.iter().any(|retired| retired.eq_ignore_ascii_case(name)) {
            return Ok(());
        }
        if is_module_option(name) && find(name).is_none() {
            self.config
                .warn(format!("the option '{name}' is for a module, and none is loaded here"));
            return Ok(());
        }
        if is_module_setting(name) && !values.is_empty() {
            self.config.set_module_setting(name, Some(values.join(" ")));
            return Ok(());
        }
        let Some(row) = find(name) else {
            let error = fail(unknown_option_message(name));
            if values.is_empty() {
                return Err(error);
            }
            self.config.unknown_options.push((name.clone(), error));
            self.config.set_module_setting(name, Some(values.join(" ")));
            return Ok(());
        };
        let first = self.seen.insert(row.name);
        // Several arguments may be quoted as one: `--save "60 1"`.
        let split = match values {
            [value] if row.kind == Kind::Words => split_value(row.kind, value),
            _ => Vec::new(),
        };
        let values = if split.is_empty() { values } else { &split };
        self.config.apply(row, values, first).map_err(|cause| fail(cause.to_string()))
    }
}

/// Sources other than `redis.conf` accept `true` and `false` for `yes` and `no`.
pub(crate) fn normalize_bool(kind: Kind, value: &str) -> &str {
    let is_boolean = match kind {
        Kind::Bool => true,
        Kind::Choice(choices) => choices.contains(&"yes") || choices.contains(&"no"),
        _ => false,
    };
    match value {
        _ if is_boolean && value.eq_ignore_ascii_case("true") => "yes",
        _ if is_boolean && value.eq_ignore_ascii_case("false") => "no",
        _ => value,
    }
}

/// Whether the name has the form of a loadable module's setting, `module.name`.
pub(crate) fn is_module_setting(name: &str) -> bool {
    let is_word = |word: &str| {
        !word.is_empty()
            && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    name.split_once('.').is_some_and(|(module, setting)| is_word(module) && is_word(setting))
        && find(name).is_none()
}

/// Whether the option belongs to a module bundled with Redis. Like `loadmodule`, such options do
/// not prevent startup.
fn is_module_option(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    ["search-", "ts-"].iter().any(|prefix| name.starts_with(prefix))
}

/// Detects invisible non-ASCII whitespace, common in text copied from web pages.
pub(crate) fn has_unicode_space(text: &str) -> bool {
    text.contains(|c: char| {
        !c.is_ascii() && (c.is_whitespace() || matches!(c, '\u{200b}' | '\u{feff}'))
    })
}

pub(crate) const UNICODE_SPACE_HINT: &str =
    "it contains a no-break space instead of a regular space";

/// The name and separator in a word such as `requirepass=PASSWORD`.
fn secret_prefix(word: &str) -> Option<&str> {
    let (at, separator) =
        word.char_indices().find(|(_, c)| !c.is_ascii_alphanumeric() && *c != '-')?;
    let prefix = &word[..at + separator.len_utf8()];
    (crate::is_secret(&word[..at]) && prefix != word).then_some(prefix)
}

fn unknown_option_message(name: &str) -> String {
    let hint = match closest_name(name) {
        _ if has_unicode_space(name) => format!("; {UNICODE_SPACE_HINT}"),
        Some(known) => format!("; did you mean '{known}'?"),
        None => String::new(),
    };
    let name =
        secret_prefix(name).map_or_else(|| name.to_owned(), |prefix| format!("{prefix}(hidden)"));
    format!("Bad directive or wrong number of arguments: there is no option '{name}'{hint}")
}

/// Formats the conflicting setting as a config line.
fn offending_line(config: &Config, name: &str) -> String {
    if let Some(words) = config.settings().sentinel.orphaned_line().filter(|_| name == "sentinel") {
        let words = [&[name.to_owned()][..], words].concat();
        return redact_line(&words.join(" "), &words);
    }
    let value = find(name).map_or_else(String::new, |row| row.value(config.settings()));
    redact_line(&format!("{name} {value}"), &[name.to_owned(), value])
}

/// Splits a line with unbalanced quotes well enough for [`redact_line`].
fn split_lenient(line: &str) -> Vec<String> {
    line.split_ascii_whitespace().map(|word| word.replace(['"', '\''], "")).collect()
}

/// Redacts passwords in a line, since errors are logged. `words` are the line's arguments.
fn redact_line(line: &str, words: &[String]) -> String {
    let Some((name, values)) = words.split_first() else { return line.to_owned() };
    if let Some(prefix) = secret_prefix(name) {
        return format!("{prefix}(hidden)");
    }
    // Also redact if the setting's name is misspelled.
    let row = find(name).or_else(|| closest_name(name).and_then(find));
    let public_len = match row.filter(|row| row.secret).map(|row| row.name) {
        None => return line.to_owned(),
        Some("sentinel") => sentinel::public_arg_count(values),
        Some("user") => {
            values.iter().take_while(|word| !word.starts_with(['>', '<', '#', '!'])).count()
        }
        Some(_) => 0,
    };
    if public_len < values.len() {
        format!("{} (hidden)", words[..=public_len].join(" "))
    } else {
        line.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        crate::split_words(line).unwrap()
    }

    /// Loads from files given as (path, text), environment and command line.
    fn check(
        files: &[(&str, &str)],
        environment: &[(&str, &str)],
        options: &[&str],
    ) -> Result<Config, String> {
        let environment: Vec<(String, String)> =
            environment.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let directives: Vec<Vec<String>> = options.iter().map(|line| words(line)).collect();
        let mut read = |path: &str| {
            let found = files.iter().find(|(name, _)| *name == path);
            let (name, text) = found.ok_or_else(|| format!("{path}: not found"))?;
            Ok(vec![((*name).to_owned(), text.as_bytes().to_vec())])
        };
        load(
            Config::new(),
            Sources {
                file: files.first().map(|(path, _)| *path),
                stdin: None,
                environment: &environment,
                directives: &directives,
                read: &mut read,
            },
        )
        .map_err(|error| error.to_string())
    }

    #[test]
    fn arguments_may_be_quoted_together() {
        for (line, name, want) in [
            (r#"save "60 1 300 10""#, "save", "60 1 300 10"),
            (r#"save """#, "save", ""),
            (r#"bind "127.0.0.1 ::1""#, "bind", "127.0.0.1 ::1"),
        ] {
            let config = check(&[], &[], &[line]).unwrap();
            assert_eq!(find(name).unwrap().value(config.settings()), want, "{line}");
        }
    }

    #[test]
    fn later_sources_win() {
        let config = check(
            &[
                ("a.conf", "port 1\nmaxclients 1\nhz 1\ninclude b.yml\ntimeout 7\n"),
                ("b.yml", "hz: 50\ntimeout: 3\nsentinels: ['127.0.0.1:1']"),
            ],
            &[("SLOTWARD_MAXCLIENTS", "2"), ("SLOTWARD_PORT", "2"), ("HOME", "/")],
            &["port 3"],
        )
        .unwrap();
        let settings = config.settings();
        assert_eq!(
            (settings.port, settings.maxclients, settings.hz, settings.timeout),
            (3, 2, 50, 7)
        );
        assert_eq!(settings.sentinels[0].grpc_port, 1_001);
        assert!(config.is_explicit("port") && !config.is_explicit("databases"));
    }

    #[test]
    fn secrets_come_from_files() {
        let files = [("a.conf", "port 1"), ("/run/secret", "a b\n")];
        let variable = ("SLOTWARD_REQUIREPASS_FILE", "/run/secret");
        let config = check(&files, &[variable], &[]).unwrap();
        assert_eq!(config.settings().requirepass, b"a b");
        let error = check(&files, &[("SLOTWARD_MASTERAUTH_FILE", "/nowhere")], &[]).unwrap_err();
        assert!(
            error.contains("SLOTWARD_MASTERAUTH_FILE") && error.contains("/nowhere"),
            "{error}"
        );
        let error = check(&files, &[("SLOTWARD_PORT_FILE", "/run/secret")], &[]).unwrap_err();
        assert!(error.contains("port-file"), "only secrets can come from files: {error}");
        let files = [("a.conf", "tls-key-file x"), ("/run/secret", "a b\n")];
        let config = check(&files, &[("SLOTWARD_TLS_KEY_FILE", "/run/secret")], &[]).unwrap();
        assert_eq!(
            config.settings().tls_key_file,
            "/run/secret",
            "a setting whose own name ends in -file"
        );
    }

    #[test]
    fn lists_add_within_a_source_and_replace_across_sources() {
        let config = check(
            &[("a.conf", "save 900 1\nsave 300 10\nuser default on\nuser b off\n")],
            &[],
            &["save 1 1"],
        )
        .unwrap();
        // Command-line values are appended, as in Redis.
        assert_eq!(config.get(&["save"])[0].1, "900 1 300 10 1 1");
        assert_eq!(config.settings().user.0.len(), 2);
        let config = check(&[("a.conf", "save 900 1")], &[("SLOTWARD_SAVE", "1 1")], &[]).unwrap();
        assert_eq!(config.get(&["save"])[0].1, "1 1");
        let config = check(&[("a.conf", "save 900 1\nsave 300 10\n")], &[], &[]).unwrap();
        assert_eq!(config.get(&["save"])[0].1, "900 1 300 10");
    }

    #[test]
    fn errors_give_the_location_and_option() {
        for (why, file, environment, option, parts) in [
            (
                "unknown",
                "hz 1\nmaxmemry 1",
                None,
                None,
                &["line 2", "'maxmemry'", "'maxmemory'"][..],
            ),
            ("bad value", "port abc", None, None, &["line 1", "'port abc'", "integer"]),
            ("quotes", "dir \"x", None, None, &["Unbalanced quotes"]),
            ("copied from a page", "hz\u{a0}1", None, None, &["no-break space"]),
            ("environment", "", Some(("SLOTWARD_MAXMEMRY", "1")), None, &["SLOTWARD_MAXMEMRY"]),
            (
                "command line",
                "",
                None,
                Some("port --loglevel verbose"),
                &["'port \"--loglevel\" \"verbose\"'", "wrong number of arguments"],
            ),
            ("no file", "include nowhere.conf", None, None, &["nowhere.conf", "not found"]),
            ("loop", "include a.conf", None, None, &["too deep"]),
            (
                "cluster replica",
                "cluster-enabled yes",
                None,
                Some("replicaof a 1"),
                &["not allowed in cluster mode"],
            ),
            ("lease", "lease-ms 5000", None, None, &["lease-ms", "down-after-ms"]),
        ] {
            let environment: Vec<_> = environment.into_iter().collect();
            let options: Vec<_> = option.into_iter().collect();
            let error = check(&[("a.conf", file)], &environment, &options).unwrap_err();
            for part in parts {
                assert!(error.contains(part), "{why}: {error}");
            }
        }
    }

    #[test]
    fn errors_redact_passwords() {
        for wrong in ["requirepass hunter2 x", "sentinel auth-pass nobody hunter2"] {
            let error = check(&[("a.conf", wrong)], &[], &[]).unwrap_err();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn sentinel_directive_errors_redact_passwords() {
        for (line, public_len) in [
            ("sentinel auth-pass m hunter2 x", "sentinel auth-pass m (hidden)"),
            ("sentinel auth-pas m hunter2", "sentinel auth-pas m (hidden)"),
            ("sentinel sentinel-pass \"hunter2", "sentinel sentinel-pass (hidden)"),
            ("sentinel monitor m h x 2", "sentinel monitor m h x 2"),
            (
                "sentinel down-after-milliseconds other 5",
                "sentinel down-after-milliseconds other 5",
            ),
            ("sentinel leader 5", "sentinel leader 5"),
            ("requirepas hunter2", "requirepas (hidden)"),
            ("requirepass \"hunter2", "requirepass (hidden)"),
        ] {
            let error = check(&[("a.conf", line)], &[], &[]).unwrap_err();
            assert!(error.contains(&format!(">>> '{public_len}'\n")), "{line}: {error}");
        }
    }

    #[test]
    fn boms_and_other_encodings_are_handled() {
        let load = |path: &str, bytes: &[u8]| {
            let mut read = |_: &str| Ok(vec![(path.to_owned(), bytes.to_vec())]);
            let sources = Sources {
                file: Some(path),
                stdin: None,
                environment: &[("SLOTWARD_MASTERAUTH_FILE".to_owned(), path.to_owned())],
                directives: &[],
                read: &mut read,
            };
            load(Config::new(), sources).map_err(|error| error.to_string())
        };
        for (path, bytes) in [
            ("a.conf", &b"\xef\xbb\xbfport 7\n# gr\xf6\xdfer\r\nrequirepass gr\xf6\xdfe\r\n"[..]),
            ("A.YAML", b"\xef\xbb\xbfport: 7 # gr\xf6\xdfer\r\nrequirepass: gr\xf6\xdfe\r\n"),
        ] {
            let config = load(path, bytes).unwrap();
            assert_eq!(
                (config.settings().port, &config.settings().requirepass[..]),
                (7, &b"gr\xf6\xdfe"[..])
            );
            let masterauth = &config.settings().masterauth;
            assert!(
                masterauth.starts_with(b"port") && masterauth.ends_with(b"e"),
                "{masterauth:?}"
            );
        }
        let error = load("a.conf", b"\xff\xfep\0o\0r\0t\0 \x007\0").unwrap_err();
        assert!(error.contains("UTF-16") && error.contains("a.conf"), "{error}");
        let error = load("a.conf", b"dir gr\xf6\xdfe\n").unwrap_err();
        assert!(error.contains("line 1") && error.contains("not valid UTF-8"), "{error}");
    }

    #[test]
    fn an_empty_password_must_be_explicit() {
        let warnings = |files: &[(&str, &str)], environment: &[(&str, &str)], options: &[&str]| {
            check(files, environment, options).map(|config| config.warnings().to_vec())
        };
        assert_eq!(
            warnings(&[("a.conf", "requirepass \"\"")], &[], &[]),
            Ok(vec![]),
            "Redis's way"
        );
        let error = warnings(&[("a.yml", "\nrequirepass: #secret")], &[], &[]).unwrap_err();
        assert!(error.contains("line 2") && error.contains("password is missing"), "{error}");
        for warned in [
            warnings(&[("a.yml", "requirepass: ''")], &[], &[]),
            warnings(&[], &[("SLOTWARD_REQUIREPASS", "")], &[]),
            warnings(&[], &[], &["requirepass ''"]),
        ] {
            assert!(warned.unwrap()[0].contains("clients need no password"));
        }
        let files = [("a.conf", ""), ("/run/secret", "\n")];
        let error = warnings(&files, &[("SLOTWARD_REQUIREPASS_FILE", "/run/secret")], &[]);
        assert!(error.unwrap_err().contains("the file is empty"));
    }

    #[test]
    fn environment_accepts_boolean_spellings() {
        let config = check(
            &[],
            &[
                ("SLOTWARD_APPENDONLY", "true"),
                ("SLOTWARD_TLS_AUTH_CLIENTS", "False"),
                ("SLOTWARD_REQUIREPASS", "true"),
                ("SLOTWARD_MASTERUSER", "a\r"),
                ("SLOTWARD_SERVICE_HOST", "10.0.0.1"),
            ],
            &[],
        );
        let settings = config.unwrap().settings().clone();
        assert!(settings.appendonly);
        assert_eq!(settings.tls_auth_clients, "no");
        assert_eq!(
            (&settings.requirepass[..], &settings.masteruser[..]),
            (&b"true"[..], &b"a"[..])
        );
    }

    #[test]
    fn module_options_do_not_prevent_startup() {
        let lines = "search-workers 4\nts-compaction-policy max:1m:1d\nts-encoding uncompressed\n";
        let config = check(&[("a.conf", lines)], &[], &[]).unwrap();
        assert!(config.warnings()[0].contains("'search-workers' is for a module"));
        assert!(config.warnings()[1].contains("'ts-compaction-policy' is for a module"));
        assert_eq!(config.settings().ts_encoding, "uncompressed");
    }

    #[test]
    fn settings_without_effect_are_reported() {
        let config =
            check(&[("a.conf", "aof-rewrite-incremental-fsync yes\nport 1\n")], &[], &[]).unwrap();
        assert_eq!(
            config.ignored_settings().collect::<Vec<_>>(),
            ["aof-rewrite-incremental-fsync"]
        );
    }
}
