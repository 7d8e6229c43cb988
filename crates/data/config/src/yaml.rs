//! YAML configuration, with flat or nested setting names.
//!
//! `cluster: {enabled: yes}` equals `cluster-enabled: yes`. Scalars are kept verbatim, so a
//! password such as `1.50` or `010` is not parsed as a number. Only this module uses the YAML
//! parser.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle, Span, StrInput, Tag};

use crate::load::{UNICODE_SPACE_HINT, has_unicode_space, normalize_bool};
use crate::row::Kind;
use crate::store::{find, split_value};
use crate::text::text_of;

/// Maximum file size, checked before parsing.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// Maximum nesting depth; no setting name has this many parts.
const DEPTH_MAX: usize = 16;
/// Maximum number of values after alias expansion.
const VALUES_MAX: usize = 100_000;

/// The equivalent of a `redis.conf` line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Directive {
    /// One-based line number of the value.
    pub(crate) line: usize,
    /// The setting name and its arguments.
    pub(crate) words: Vec<String>,
    /// Whether the value is missing or a YAML null.
    pub(crate) is_null: bool,
}

/// The directives of a YAML file.
pub(crate) fn directives(text: &[u8]) -> Result<Vec<Directive>, String> {
    if text.len() > TEXT_BYTES_MAX {
        return Err("the file is too long".to_owned());
    }
    // Comments and passwords may contain non-UTF-8 bytes.
    let text = text_of(text);
    let mut collector = DirectiveCollector::default();
    match Reader::new(&text).document()? {
        None => {}
        Some(node) => match &*node {
            Node { value: Value::Mapping(_), .. } => collector.walk("", &node)?,
            Node { value: Value::Scalar { is_null: true, .. }, .. } => {}
            _ => return Err("a mapping of names to values is expected".to_owned()),
        },
    }
    Ok(collector.directives)
}

struct Node {
    line: usize,
    value: Value,
}

enum Value {
    Scalar { text: String, is_null: bool },
    Sequence(Vec<Rc<Node>>),
    Mapping(Vec<(String, Rc<Node>)>),
}

/// Builds a tree from the parser's events.
struct Reader<'a> {
    text: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Rc<Node>>,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str) -> Reader<'a> {
        Reader { text, parser: Parser::new_from_str(text), anchors: BTreeMap::new() }
    }

    fn next(&mut self) -> Result<(Event<'a>, Span), String> {
        match self.parser.next_event() {
            Some(Ok(event)) => Ok(event),
            Some(Err(error)) => {
                let line = error.marker().line();
                // The parser often reports a no-break space only on the following line.
                let mut before = self.text.lines().enumerate().take(line);
                let suspect_line = before.find(|(_, line)| has_unicode_space(line));
                let hint = suspect_line.map_or_else(String::new, |(at, _)| {
                    format!(" (line {}: {UNICODE_SPACE_HINT})", at + 1)
                });
                Err(format!("line {line}: {}{hint}", error.info()))
            }
            None => Err("unexpected end of file".to_owned()),
        }
    }

    /// Parses the file's single document, if any.
    fn document(&mut self) -> Result<Option<Rc<Node>>, String> {
        let mut found = None;
        loop {
            match self.next()? {
                (Event::StreamEnd, _) => return Ok(found),
                (Event::DocumentStart(_), span) if found.is_some() => {
                    let line = span.start.line();
                    return Err(format!(
                        "line {line}: a second document begins; only one is allowed"
                    ));
                }
                (Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd, _) => {}
                (event, span) => found = Some(self.node(event, span, 0)?),
            }
        }
    }

    fn node(&mut self, event: Event<'a>, span: Span, depth: usize) -> Result<Rc<Node>, String> {
        let line = span.start.line();
        if depth > DEPTH_MAX {
            return Err(format!("line {line}: the values are nested too deep"));
        }
        let (anchor, tag, value) = match event {
            Event::Alias(anchor) => {
                let known = self.anchors.get(&anchor).cloned();
                return known.ok_or_else(|| format!("line {line}: recursive alias"));
            }
            Event::Scalar(text, style, anchor, tag) => (anchor, tag, scalar(&text, style)),
            Event::SequenceStart(anchor, tag) => (anchor, tag, self.sequence(depth)?),
            Event::MappingStart(anchor, tag) => (anchor, tag, self.mapping(depth)?),
            _ => return Err(format!("line {line}: a value is expected")),
        };
        if tag.as_deref().is_some_and(|tag| !is_core_tag(tag)) {
            // The value may be a password, so the error omits it.
            return Err(format!(
                "line {line}: a value with a tag is not supported; quote a value that begins with !"
            ));
        }
        let node = Rc::new(Node { line, value });
        if anchor > 0 {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn sequence(&mut self, depth: usize) -> Result<Value, String> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(Value::Sequence(items)),
                (event, span) => items.push(self.node(event, span, depth + 1)?),
            }
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<Value, String> {
        let mut entries = Vec::new();
        let mut seen = BTreeSet::new();
        loop {
            let (event, span) = self.next()?;
            if event == Event::MappingEnd {
                return Ok(Value::Mapping(entries));
            }
            let line = span.start.line();
            let key = self.node(event, span, depth + 1)?;
            let Value::Scalar { text: key, .. } = &key.value else {
                return Err(format!("line {line}: a name is expected"));
            };
            if !seen.insert(key.clone()) {
                return Err(format!("line {line}: '{key}' is a duplicate key"));
            }
            let (event, span) = self.next()?;
            entries.push((key.clone(), self.node(event, span, depth + 1)?));
        }
    }
}

fn scalar(text: &str, style: ScalarStyle) -> Value {
    let (text, is_null) = match style {
        ScalarStyle::Plain if matches!(text, "" | "~" | "null" | "Null" | "NULL") => ("", true),
        // A block scalar's trailing newline is not part of the value.
        ScalarStyle::Literal | ScalarStyle::Folded => (text.trim_end_matches('\n'), false),
        _ => (text, false),
    };
    Value::Scalar { text: text.to_owned(), is_null }
}

/// Whether a tag leaves the value unchanged.
fn is_core_tag(tag: &Tag) -> bool {
    const CORE_TAGS: &[&str] = &["str", "int", "float", "bool", "null", "seq", "map"];
    (tag.is_yaml_core_schema() && CORE_TAGS.contains(&tag.suffix.as_str()))
        || (tag.handle.is_empty() && tag.suffix == "!")
}

/// Collects directives while walking the tree.
#[derive(Default)]
struct DirectiveCollector {
    directives: Vec<Directive>,
    value_count: usize,
}

impl DirectiveCollector {
    fn walk(&mut self, name: &str, node: &Node) -> Result<(), String> {
        let line = node.line;
        self.value_count += 1;
        if self.value_count > VALUES_MAX {
            return Err(format!("line {line}: there are too many values"));
        }
        let kind = find(name).map_or(Kind::Text, |row| row.kind);
        match &node.value {
            Value::Mapping(entries) => {
                for (key, value) in entries {
                    let key = key.replace('_', "-");
                    let name = if name.is_empty() { key } else { format!("{name}-{key}") };
                    self.walk(&name, value)?;
                }
            }
            Value::Sequence(items) => self.list(name, kind, line, items)?,
            Value::Scalar { text, is_null } => {
                self.push(name, line, split_value(kind, normalize_bool(kind, text)), *is_null);
            }
        }
        Ok(())
    }

    fn list(
        &mut self,
        name: &str,
        kind: Kind,
        line: usize,
        items: &[Rc<Node>],
    ) -> Result<(), String> {
        let mut words = Vec::new();
        for item in items {
            let Value::Scalar { text, .. } = &item.value else {
                return Err(format!("line {}: '{name}' holds a nested list", item.line));
            };
            self.value_count += 1;
            let item_words = split_value(kind, text);
            match kind {
                Kind::Lines => self.push(name, item.line, item_words, false),
                _ => words.extend(item_words),
            }
        }
        if kind != Kind::Lines || items.is_empty() {
            let words = if items.is_empty() { vec![String::new()] } else { words };
            self.push(name, line, words, false);
        }
        Ok(())
    }

    fn push(&mut self, name: &str, line: usize, args: Vec<String>, is_null: bool) {
        let words = [vec![name.to_owned()], args].concat();
        self.directives.push(Directive { line, words, is_null });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<String>, String> {
        let directives = directives(text.as_bytes())?;
        Ok(directives.iter().map(|directive| directive.words.join("|")).collect())
    }

    #[test]
    fn keys_are_flat_or_nested() {
        let text = "port: 7000\ncluster:\n  enabled: true\n  node_timeout: 5000\n\
                    maxmemory: 1gb\nappendonly: no\nsave: ['900 1', '300 10']\n\
                    sentinels: [a:1, 'b:2']\nbind: []\nrename-command: [a b, c d]\n";
        assert_eq!(
            read(text).unwrap(),
            [
                "port|7000",
                "cluster-enabled|yes",
                "cluster-node-timeout|5000",
                "maxmemory|1gb",
                "appendonly|no",
                "save|900|1|300|10",
                "sentinels|a:1|b:2",
                "bind|",
                "rename-command|a|b",
                "rename-command|c|d",
            ]
        );
    }

    #[test]
    fn scalars_are_kept_verbatim() {
        for typed in [
            "1.50",
            "12e4",
            "010",
            "0x10",
            "+5",
            "yes",
            "no",
            "True",
            "false",
            "2024-01-31",
            "12345678901234567890123",
            "1_000",
            ".5",
            "12:30:45",
            "a#b",
        ] {
            assert_eq!(
                read(&format!("requirepass: {typed}")).unwrap(),
                [format!("requirepass|{typed}")]
            );
        }
        assert_eq!(read("requirepass: |\n  a b\n").unwrap(), ["requirepass|a b"]);
        assert_eq!(read("requirepass: !!str 010").unwrap(), ["requirepass|010"]);
        assert_eq!(read("a: &x 1.50\nb: *x").unwrap(), ["a|1.50", "b|1.50"]);
    }

    #[test]
    fn null_differs_from_an_empty_string() {
        for (text, want) in
            [("a:", true), ("a: ~", true), ("a: null", true), ("a: # b", true), ("a: ''", false)]
        {
            let found = directives(text.as_bytes()).unwrap();
            let want = Directive { line: 1, words: vec!["a".into(), String::new()], is_null: want };
            assert_eq!(found, [want], "{text}");
        }
    }

    #[test]
    fn non_mappings_are_rejected() {
        for (why, text, want) in [
            ("a list", "- a\n- b\n", "mapping"),
            ("lists in lists", "\na: [[1]]", "line 2"),
            ("not closed", "a: {", "did not find"),
            ("twice", "a: 1\nb: 2\na: 3", "line 3: 'a' is a duplicate key"),
            ("two documents", "a: 1\n---\nb: 1", "line 2"),
            ("an encrypted value", "a: !vault x", "a value with a tag"),
            ("copied from a page", "a:\u{a0}b\nc: d", "line 1: it contains a no-break space"),
            ("part of itself", "a: &a [*a]", "line 1"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(want), "{why}: {error}");
        }
        assert_eq!(read(""), Ok(vec![]));
        assert_eq!(read("# nothing\n---\n"), Ok(vec![]));
    }

    #[test]
    fn alias_expansion_is_bounded() {
        let mut text = "a0: &a0 {x: 1, y: 1}\n".to_owned();
        for level in 1..14 {
            let before = format!("*a{}", level - 1);
            text += &format!("a{level}: &a{level} {{x: {before}, y: {before}, z: {before}}}\n");
        }
        assert!(read(&text).unwrap_err().contains("too many"));
        let deep = format!("a: {}", "[".repeat(50_000));
        assert!(read(&deep).is_err());
    }
}
