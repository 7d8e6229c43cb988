//! The manifest that lists the files of an AOF, in the Redis 7 format.
//!
//! ```text
//! file appendonly.aof.2.base.rdb seq 2 type b     the data set as it was at the last rewrite
//! file appendonly.aof.1.incr.aof seq 1 type h     obsolete, to be removed
//! file appendonly.aof.2.incr.aof seq 2 type i     later writes, in order
//! ```

use std::fmt::Write;

use slotward_config::{normalize_text, quote_word, split_words};

/// Maximum line length, as in Redis.
const LINE_BYTES_MAX: usize = 1024;

/// The format of a base file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BaseFormat {
    /// As an RDB file.
    Rdb,
    /// As commands.
    Commands,
}

/// The file names of one AOF.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileNames {
    stem: String,
}

impl FileNames {
    /// Names that begin with `appendfilename`.
    pub fn new(appendfilename: &str) -> FileNames {
        FileNames { stem: appendfilename.to_owned() }
    }

    /// The single file of Redis before version 7.
    pub fn legacy_file(&self) -> &str {
        &self.stem
    }

    /// The name of the manifest, which is the only file that is found without being listed.
    pub fn manifest(&self) -> String {
        format!("{}.manifest", self.stem)
    }

    /// Temporary name of a manifest that is being written.
    pub fn manifest_temporary(&self) -> String {
        format!("temp-{}.manifest", self.stem)
    }

    /// Temporary name of an increment whose base is not installed yet.
    pub fn increment_temporary(&self) -> String {
        format!("temp-{}.incr", self.stem)
    }

    /// Whether this is the name of a temporary file, which its writer renames on completion.
    pub fn is_temporary(&self, name: &str) -> bool {
        name.strip_prefix("temp-")
            .and_then(|rest| rest.strip_prefix(&self.stem))
            .is_some_and(|rest| rest.starts_with('.'))
    }

    /// Whether this is the name of a base.
    pub(super) fn is_base(&self, name: &str) -> bool {
        matches!(self.suffix(name), Some("base.rdb" | "base.aof"))
    }

    /// Whether this is the name of an increment.
    pub(super) fn is_increment(&self, name: &str) -> bool {
        self.suffix(name) == Some("incr.aof")
    }

    /// What follows the sequence number.
    fn suffix<'n>(&self, name: &'n str) -> Option<&'n str> {
        let rest = name.strip_prefix(&self.stem)?.strip_prefix('.')?;
        let (sequence, suffix) = rest.split_once('.')?;
        sequence.parse::<u64>().is_ok().then_some(suffix)
    }

    fn base(&self, sequence: u64, format: BaseFormat) -> String {
        let suffix = match format {
            BaseFormat::Rdb => "rdb",
            BaseFormat::Commands => "aof",
        };
        format!("{}.{sequence}.base.{suffix}", self.stem)
    }

    fn increment(&self, sequence: u64) -> String {
        format!("{}.{sequence}.incr.aof", self.stem)
    }
}

/// One file of an AOF.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AofPart {
    /// The file name, without a directory.
    pub name: String,
    /// The sequence number among files of its type.
    pub sequence: u64,
}

/// The files of an AOF.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Manifest {
    /// The base file, loaded first.
    pub base: Option<AofPart>,
    /// Obsolete files awaiting removal, which Redis calls history files. They stay listed so that a
    /// crash before their removal does not leak them.
    pub history: Vec<AofPart>,
    /// The incremental files, in load order.
    pub increments: Vec<AofPart>,
}

/// A manifest parse error. The messages match Redis's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{why} (line {line}: '{text}')")]
pub struct ManifestError {
    /// The error message.
    pub why: &'static str,
    /// The 1-based line number.
    pub line: usize,
    /// The line.
    pub text: String,
}

impl Manifest {
    /// Reads a manifest.
    ///
    /// # Errors
    /// If Redis would reject the manifest.
    pub fn parse(bytes: &[u8]) -> Result<Manifest, ManifestError> {
        let bytes = normalize_text(bytes).map_err(|_| ManifestError {
            why: "The AOF manifest file is in UTF-16",
            line: 0,
            text: String::new(),
        })?;
        let text = String::from_utf8_lossy(&bytes);
        let mut manifest = Manifest::default();
        let error =
            |why, line, text: &str| ManifestError { why, line, text: text.trim().to_owned() };
        if text.is_empty() {
            return Err(error("Found an empty AOF manifest", 0, ""));
        }
        for (index, line) in text.split_inclusive('\n').enumerate() {
            if line.starts_with('#') {
                continue;
            }
            manifest.line(line).map_err(|why| error(why, index + 1, line))?;
        }
        Ok(manifest)
    }

    fn line(&mut self, line: &str) -> Result<(), &'static str> {
        const INVALID: &str = "Invalid AOF manifest file format";
        if !line.ends_with('\n') || line.len() > LINE_BYTES_MAX {
            return Err("The AOF manifest file contains too long line");
        }
        let words = split_words(line).map_err(|_| INVALID)?;
        if words.len() < 6 || !words.len().is_multiple_of(2) {
            return Err(INVALID);
        }
        let value = |key: &str| {
            let pair =
                words.as_chunks::<2>().0.iter().rfind(|pair| pair[0].eq_ignore_ascii_case(key));
            pair.map(|pair| pair[1].as_str())
        };
        let name = value("file").filter(|name| !name.is_empty()).ok_or(INVALID)?.to_owned();
        if name.contains(['/', '\\']) {
            return Err("File can't be a path, just a filename");
        }
        let sequence = value("seq").and_then(|seq| seq.parse().ok()).filter(|seq| *seq > 0);
        let part = AofPart { name, sequence: sequence.ok_or(INVALID)? };
        match value("type").and_then(|kind| kind.bytes().next()).ok_or(INVALID)? {
            b'b' if self.base.is_some() => return Err("Found duplicate base file information"),
            b'b' => self.base = Some(part),
            b'h' => self.history.push(part),
            b'i' if self.increments.last().is_some_and(|last| last.sequence >= part.sequence) => {
                return Err("Found a non-monotonic sequence number");
            }
            b'i' => self.increments.push(part),
            _ => return Err("Unknown AOF file type"),
        }
        Ok(())
    }

    /// Serializes the manifest.
    pub fn render(&self) -> String {
        let base = self.base.iter().map(|part| (part, 'b'));
        let history = self.history.iter().map(|part| (part, 'h'));
        let increments = self.increments.iter().map(|part| (part, 'i'));
        let mut text = String::new();
        for (AofPart { name, sequence }, kind) in base.chain(history).chain(increments) {
            let _result = writeln!(text, "file {} seq {sequence} type {kind}", quote_word(name));
        }
        text
    }

    /// Whether there is nothing to load.
    pub fn is_empty(&self) -> bool {
        self.base.is_none() && self.increments.is_empty()
    }

    /// The files that hold the data set, in the order in which they are loaded.
    pub fn parts(&self) -> impl Iterator<Item = &AofPart> {
        self.base.iter().chain(&self.increments)
    }

    /// The base with the next sequence number.
    pub fn next_base(&self, names: &FileNames, format: BaseFormat) -> AofPart {
        let sequence = self.base.as_ref().map_or(0, |base| base.sequence) + 1;
        AofPart { name: names.base(sequence, format), sequence }
    }

    /// The increment with the next sequence number.
    pub fn next_increment(&self, names: &FileNames) -> AofPart {
        let mut sequence = self.increments.last().map_or(0, |last| last.sequence) + 1;
        // Without a live increment, numbering starts over. The name of an obsolete file must not
        // return, or that file's removal would delete the new one.
        while self.history.iter().any(|part| part.name == names.increment(sequence)) {
            sequence += 1;
        }
        AofPart { name: names.increment(sequence), sequence }
    }

    /// Takes the files in use off the list of obsolete ones. Version 0.3 could list a file as both.
    pub(super) fn keep_live_files(&mut self) {
        let live: Vec<String> = self.parts().map(|part| part.name.clone()).collect();
        self.history.retain(|part| !live.contains(&part.name));
    }

    /// Replaces the old base, and the increments before sequence `from`, with a new base.
    pub fn replace_base(&mut self, base: AofPart, from: u64) {
        let index = self.increments.partition_point(|part| part.sequence < from);
        let obsolete = self.increments.drain(..index).chain(self.base.replace(base));
        // Redis puts the newest first: the increments, then the base that they followed.
        let mut history: Vec<AofPart> = obsolete.collect();
        let base_at = history.len().saturating_sub(1);
        history[..base_at].reverse();
        history.append(&mut self.history);
        self.history = history;
    }

    /// Whether to adopt a pre-7 Redis single-file AOF: it exists, and the manifest is empty or an
    /// earlier upgrade was interrupted.
    pub fn should_adopt_legacy_file(
        &self,
        names: &FileNames,
        legacy_exists: bool,
        moved_exists: bool,
    ) -> bool {
        let upgrade_interrupted = self.increments.is_empty()
            && self.base.as_ref().is_some_and(|base| base.name == names.legacy_file())
            && !moved_exists;
        legacy_exists && (self.is_empty() || upgrade_interrupted)
    }

    /// A manifest whose base is a pre-7 Redis single-file AOF.
    pub fn for_legacy_file(names: &FileNames) -> Manifest {
        let base = AofPart { name: names.legacy_file().to_owned(), sequence: 1 };
        Manifest { base: Some(base), ..Manifest::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> FileNames {
        FileNames::new("appendonly.aof")
    }

    #[test]
    fn invalid_manifests_fail_with_redis_messages() {
        let long = format!("file a seq 1 type b {}\n", "x y ".repeat(300));
        for (text, why) in [
            ("", "Found an empty AOF manifest"),
            ("file a seq 1 type b\n\n", "Invalid AOF manifest file format"),
            ("filx a seq 1 type b\n", "Invalid AOF manifest file format"),
            ("file a type b\n", "Invalid AOF manifest file format"),
            ("file a seq 1 type i newkey\n", "Invalid AOF manifest file format"),
            ("file a seq 0 type i\n", "Invalid AOF manifest file format"),
            ("file \"a seq 1 type i\n", "Invalid AOF manifest file format"),
            ("file ../a seq 1 type b\n", "File can't be a path, just a filename"),
            ("file a seq 1 type b\nfile b seq 2 type b\n", "Found duplicate base file information"),
            ("file a seq 2 type i\nfile b seq 1 type i\n", "Found a non-monotonic sequence number"),
            ("file a seq 1 type x\n", "Unknown AOF file type"),
            ("file a seq 1 type b", "The AOF manifest file contains too long line"),
            (&long, "The AOF manifest file contains too long line"),
        ] {
            let error = Manifest::parse(text.as_bytes()).expect_err(text);
            assert_eq!(error.why, why, "{text:?}");
        }
    }

    #[test]
    fn accepts_manifests_that_redis_accepts() {
        let text = "# a comment\nfile a.1.base.rdb seq 1 type b newkey newvalue\n\
                    file a.1.incr.aof seq 1 type i\nfile a.3.incr.aof seq 3 type i\n";
        let manifest = Manifest::parse(text.as_bytes()).unwrap();
        let parts: Vec<&str> = manifest.parts().map(|part| part.name.as_str()).collect();
        assert_eq!(parts, ["a.1.base.rdb", "a.1.incr.aof", "a.3.incr.aof"]);
    }

    #[test]
    fn unusual_names_round_trip() {
        let names = FileNames::new(" file seq \n\n.aof ");
        let mut manifest = Manifest::default();
        manifest.replace_base(manifest.next_base(&names, BaseFormat::Rdb), 1);
        assert_eq!(manifest.render(), "file \" file seq \\n\\n.aof .1.base.rdb\" seq 1 type b\n");
        assert_eq!(Manifest::parse(manifest.render().as_bytes()), Ok(manifest));
    }

    #[test]
    fn manifest_after_rewrite_matches_redis() {
        let mut manifest = Manifest::default();
        for round in 1..=3 {
            manifest.increments.push(manifest.next_increment(&names()));
            manifest.replace_base(manifest.next_base(&names(), BaseFormat::Rdb), round);
        }
        assert_eq!(
            manifest.render(),
            "file appendonly.aof.3.base.rdb seq 3 type b\n\
             file appendonly.aof.2.incr.aof seq 2 type h\n\
             file appendonly.aof.2.base.rdb seq 2 type h\n\
             file appendonly.aof.1.incr.aof seq 1 type h\n\
             file appendonly.aof.1.base.rdb seq 1 type h\n\
             file appendonly.aof.3.incr.aof seq 3 type i\n"
        );
    }

    #[test]
    fn legacy_file_is_adopted_once() {
        let names = names();
        let begun = Manifest::for_legacy_file(&names);
        let mut done = begun.clone();
        done.increments.push(done.next_increment(&names));
        for (why, manifest, old, moved, want) in [
            ("nothing but the old file", Manifest::default(), true, false, true),
            ("nothing at all", Manifest::default(), false, false, false),
            ("interrupted before the file was moved", begun.clone(), true, false, true),
            ("moved, and another one of that name beside", begun, true, true, false),
            ("long done", done, true, false, false),
        ] {
            assert_eq!(manifest.should_adopt_legacy_file(&names, old, moved), want, "{why}");
        }
    }
}
