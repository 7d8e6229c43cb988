//! Differential tests of serialization, paths and changes against a simple tree model.

use proptest::prelude::*;

use crate::value::Number;
use crate::{Changes, Document, Location, Path, parse};

/// The reference model of a JSON value.
#[derive(Debug, Clone, PartialEq)]
enum Tree {
    Scalar(String),
    Array(Vec<Tree>),
    Object(Vec<(String, Tree)>),
}

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }

    fn pick<'a>(&mut self, from: &[&'a str]) -> &'a str {
        from[self.below(from.len())]
    }

    fn name(&mut self) -> String {
        match self.below(20) {
            0 => "n".repeat(self.below(300)),
            _ => self.pick(&["a", "b", "c", "name", "x-y", "é"]).to_owned(),
        }
    }

    fn tree(&mut self, depth: usize) -> Tree {
        let many = if self.below(30) == 0 { 90 } else { 6 };
        match self.below(if depth == 0 { 7 } else { 12 }) {
            0 => Tree::Scalar(self.pick(&["null", "true", "false"]).to_owned()),
            1..=2 => Tree::Scalar((self.below(200) as i64 - 50).to_string()),
            3 => {
                let shift = self.below(64);
                Tree::Scalar((self.below(usize::MAX) as i64 >> shift).to_string())
            }
            4 => {
                Tree::Scalar(self.pick(&["1.5", "0.1", "-2.5e300", "18446744073709551615"]).into())
            }
            5 => Tree::Scalar(format!("\"{}\"", "s".repeat(self.below(200)))),
            6 => Tree::Scalar(self.pick(&[r#""a\"b""#, r#""\u0001\\é""#, r#""""#]).to_owned()),
            7..=9 => {
                let count = self.below(many);
                Tree::Array((0..count).map(|_| self.tree(depth - 1)).collect())
            }
            _ => {
                let mut members: Vec<(String, Tree)> = Vec::new();
                for index in 0..self.below(many) {
                    let mut name = self.name();
                    if index > 6 {
                        name = index.to_string();
                    }
                    if members.iter().all(|(other, _)| *other != name) {
                        members.push((name, self.tree(depth - 1)));
                    }
                }
                Tree::Object(members)
            }
        }
    }
}

impl Tree {
    fn text(&self) -> String {
        match self {
            Tree::Scalar(text) => text.clone(),
            Tree::Array(members) => {
                format!("[{}]", members.iter().map(Tree::text).collect::<Vec<_>>().join(","))
            }
            Tree::Object(members) => {
                let member =
                    |(name, value): &(String, Tree)| format!("\"{name}\":{}", value.text());
                format!("{{{}}}", members.iter().map(member).collect::<Vec<_>>().join(","))
            }
        }
    }

    fn children(&self) -> Vec<&Tree> {
        match self {
            Tree::Scalar(_) => Vec::new(),
            Tree::Array(members) => members.iter().collect(),
            Tree::Object(members) => members.iter().map(|(_, value)| value).collect(),
        }
    }

    fn at(&self, route: &[usize]) -> &Tree {
        route.iter().fold(self, |tree, index| tree.children()[*index])
    }

    fn at_mut(&mut self, route: &[usize]) -> &mut Tree {
        route.iter().fold(self, |tree, index| match tree {
            Tree::Scalar(_) => unreachable!("a scalar has no members"),
            Tree::Array(members) => &mut members[*index],
            Tree::Object(members) => &mut members[*index].1,
        })
    }
}

/// A path selector in the model.
#[derive(Debug, Clone)]
enum Selector {
    All,
    Name(String),
    Indexes(Vec<i64>),
    Slice(i64, i64, usize),
}

fn steps(random: &mut Random) -> (Vec<(bool, Selector)>, String) {
    let mut text = "$".to_owned();
    let steps = (0..random.below(4)).map(|_| {
        let is_deep = random.below(5) == 0;
        let wanted = match random.below(5) {
            0..=1 => Selector::All,
            2 => Selector::Name(random.name()),
            3 => {
                let count = 1 + random.below(2);
                Selector::Indexes((0..count).map(|_| random.below(10) as i64 - 4).collect())
            }
            _ => Selector::Slice(
                random.below(8) as i64 - 4,
                random.below(12) as i64 - 4,
                1 + random.below(2),
            ),
        };
        text += if is_deep { ".." } else { "" };
        text += &match &wanted {
            Selector::All => "[*]".to_owned(),
            Selector::Name(name) => format!("[\"{name}\"]"),
            Selector::Indexes(indexes) => {
                let indexes: Vec<_> = indexes.iter().map(ToString::to_string).collect();
                format!("[{}]", indexes.join(","))
            }
            Selector::Slice(from, to, step) => format!("[{from}:{to}:{step}]"),
        };
        (is_deep, wanted)
    });
    (steps.collect(), text)
}

/// Reference path evaluation. Each match is a list of child indexes from the root.
fn find(tree: &Tree, route: &[usize], steps: &[(bool, Selector)], found: &mut Vec<Vec<usize>>) {
    let Some(((is_deep, wanted), rest)) = steps.split_first() else {
        found.push(route.to_vec());
        return;
    };
    let here = tree.at(route);
    let len = here.children().len();
    let from_end = |index: i64| if index < 0 { (len as i64 + index).max(0) } else { index };
    let selected: Vec<usize> = match (wanted, here) {
        (Selector::All, _) => (0..len).collect(),
        (Selector::Name(name), Tree::Object(members)) => {
            members.iter().position(|(other, _)| other == name).into_iter().collect()
        }
        (Selector::Indexes(indexes), Tree::Array(_)) => {
            let indexes =
                indexes.iter().map(|index| index + if *index < 0 { len as i64 } else { 0 });
            indexes
                .filter(|index| (0..len as i64).contains(index))
                .map(|index| index as usize)
                .collect()
        }
        (Selector::Slice(from, to, step), Tree::Array(_)) => {
            let [from, to] = [from, to].map(|at| from_end(*at).clamp(0, len as i64) as usize);
            (from..to.max(from)).step_by(*step).collect()
        }
        _ => Vec::new(),
    };
    let child = |index: usize| [route, &[index]].concat();
    selected.into_iter().for_each(|index| find(tree, &child(index), rest, found));
    if *is_deep {
        (0..len).for_each(|index| find(tree, &child(index), steps, found));
    }
}

fn text_at(document: &Document, location: Location) -> String {
    let mut text = Vec::new();
    crate::write(document.at(location), &crate::Format::default(), 0, &mut text);
    String::from_utf8(text).unwrap()
}

/// Applies one kind of change at some locations in both the document and the model. Returns its
/// description.
fn change(
    random: &mut Random,
    tree: &mut Tree,
    document: &mut Document,
    locations: &[(Vec<usize>, Location)],
) -> String {
    let new = random.tree(2);
    let packed = parse(&new.text()).unwrap();
    let mut changes = Changes::default();
    let kind = random.below(6);
    let (from, to) = (random.below(4), random.below(8));
    let name = format!("new {}", random.below(usize::MAX));
    // Reverse order keeps the routes valid and changes children before their parents.
    for (route, location) in locations.iter().rev() {
        let here = tree.at_mut(route);
        match (kind, here) {
            (0, here) => {
                changes.replace(document, *location, &packed);
                *here = new.clone();
            }
            (1, _) if !location.is_root() => {
                changes.remove(document, *location);
                let (last, parent) = route.split_last().unwrap();
                match tree.at_mut(parent) {
                    Tree::Scalar(_) => unreachable!(),
                    Tree::Array(members) => drop(members.remove(*last)),
                    Tree::Object(members) => drop(members.remove(*last)),
                }
            }
            (2, Tree::Array(members)) => {
                let index = from.min(members.len());
                changes.insert(document, *location, index, &[packed.clone(), packed.clone()]);
                members.splice(index..index, [new.clone(), new.clone()]);
            }
            (3, Tree::Array(members)) => {
                let (from, to) = (from.min(members.len()), to.min(members.len()));
                changes.trim(document, *location, from..to.max(from));
                members.truncate(to.max(from));
                members.drain(..from);
            }
            (4, Tree::Object(members)) => {
                changes.add_member(document, *location, &name, &packed);
                members.push((name.clone(), new.clone()));
            }
            (5, here @ Tree::Scalar(_)) => {
                changes.replace_number(document, *location, Number::Int(from as i64 * 1000));
                *here = Tree::Scalar((from * 1000).to_string());
            }
            _ => {}
        }
    }
    changes.apply(document).unwrap();
    format!("change {kind} at {locations:?}")
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]

    #[test]
    fn document_matches_tree_model(seed: u64) {
        let mut random = Random(seed);
        let mut tree = random.tree(4);
        let mut document = Document::parse(&tree.text()).unwrap();
        for _ in 0..12 {
            prop_assert_eq!(document.to_text(), tree.text().into_bytes());
            let (steps, path) = steps(&mut random);
            let locations = Path::parse(&path).unwrap().find(&document).unwrap();
            let mut routes = Vec::new();
            find(&tree, &[], &steps, &mut routes);
            let here: Vec<_> = locations.iter().map(|location| text_at(&document, *location)).collect();
            let there: Vec<_> = routes.iter().map(|route| tree.at(route).text()).collect();
            prop_assert_eq!(here, there, "{}", path);

            let mut both: Vec<_> = routes.into_iter().zip(locations).collect();
            both.sort_unstable();
            both.dedup();
            if random.below(2) == 0 {
                both.truncate(1);
            }
            let what = change(&mut random, &mut tree, &mut document, &both);
            prop_assert_eq!(document.to_text(), tree.text().into_bytes(), "{}", what);
            // Also checks the lengths and counts in container headers.
            let again = Document::parse(&tree.text()).unwrap();
            prop_assert!(document == again);
            prop_assert!(again == document);
            prop_assert!(Document::from_packed(document.root().packed().into_owned()) == again);
        }
    }
}

#[test]
fn errors_report_cause_and_position() {
    for (text, want) in [
        ("", "EOF while parsing a value at line 1 column 0"),
        ("{bad", "key must be a string at line 1 column 2"),
        ("[1,]", "trailing comma at line 1 column 4"),
        ("01", "invalid number at line 1 column 2"),
        ("{\"a\":-01}", "invalid number at line 1 column 8"),
        ("tru", "EOF while parsing a value at line 1 column 3"),
        ("nulx", "expected ident at line 1 column 4"),
        ("\"abc", "EOF while parsing a string at line 1 column 4"),
        ("{\"a\" 1}", "expected `:` at line 1 column 6"),
        ("{\"a\"", "EOF while parsing an object at line 1 column 4"),
        ("{\"a\":1 \"b\":2}", "expected `,` or `}` at line 1 column 8"),
        ("{\"a\":1]", "expected `,` or `}` at line 1 column 7"),
        ("[1 2]", "expected `,` or `]` at line 1 column 4"),
        ("[1", "EOF while parsing a list at line 1 column 2"),
        ("NaN", "expected value at line 1 column 1"),
        ("1e999", "number out of range at line 1 column 5"),
        ("1.", "EOF while parsing a value at line 1 column 2"),
        ("1.e", "invalid number at line 1 column 3"),
        ("-a", "invalid number at line 1 column 2"),
        (r#""\ud83d""#, "unexpected end of hex escape at line 1 column 8"),
        (r#""\udc00""#, "lone leading surrogate in hex escape at line 1 column 7"),
        (r#""\x""#, "invalid escape at line 1 column 3"),
        (r#""\u12""#, "EOF while parsing a string at line 1 column 6"),
        (
            "\"a\nb\"",
            "control character (\\u0000-\\u001F) found while parsing a string at line 2 column 0",
        ),
        ("\n\n  x\n", "expected value at line 3 column 3"),
        ("1 2", "trailing characters at line 1 column 3"),
    ] {
        assert_eq!(parse(text).unwrap_err().to_string(), want, "{text}");
    }
    let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
    assert!(parse(&nested(127)).is_ok());
    let error = parse(&nested(128)).unwrap_err().to_string();
    assert_eq!(error, "recursion limit exceeded at line 1 column 128");
}

#[test]
fn numbers_are_written_as_redis_does() {
    let text = "[1.0,1e2,1.5e300,1e20,123456789012345678901234567890,-0,0.1,1e-7,1E5,\
                9223372036854775808,18446744073709551616,-9223372036854775808,1e15,1e16,1.0e-5]";
    let want = "[1.0,100.0,1.5e300,1e20,1.2345678901234568e29,-0.0,0.1,1e-7,100000.0,\
                9223372036854775808,1.8446744073709552e19,-9223372036854775808,1000000000000000.0,\
                1e16,0.00001]";
    assert_eq!(Document::parse(text).unwrap().to_text(), want.as_bytes());
}

#[test]
fn last_duplicate_member_wins() {
    for (text, want) in [
        (r#"{"a":1,"a":2,"b":3}"#.to_owned(), r#"{"a":2,"b":3}"#.to_owned()),
        (r#"{"b":{"a":1,"c":0,"a":[]}}"#.to_owned(), r#"{"b":{"a":[],"c":0}}"#.to_owned()),
        {
            // Enough members to saturate the parser's name filter.
            let members = |to: usize| (0..to).map(|name| format!("\"{name}\":{}", name % 100));
            let many: Vec<_> = members(100).chain(members(100)).chain(members(90)).collect();
            let once: Vec<_> = members(100).collect();
            (format!("{{{}}}", many.join(",")), format!("{{{}}}", once.join(",")))
        },
    ] {
        let document = Document::parse(&text).unwrap();
        assert_eq!(document.to_text(), want.as_bytes(), "{text}");
        assert_eq!(document, Document::parse(&want).unwrap(), "the count is right");
    }
}

#[test]
fn changes_respect_depth_limit() {
    let deep = "[".repeat(100) + &"]".repeat(100);
    for paths in [vec!["$[0][0]"], vec!["$[0][0]", "$[1]"]] {
        let mut document = Document::parse("[[[1]],2]").unwrap();
        let packed = parse(&deep).unwrap();
        let put = |document: &mut Document, packed: &[u8]| {
            let mut changes = Changes::default();
            for path in &paths {
                let location = Path::parse(path).unwrap().find(document).unwrap()[0];
                changes.replace(document, location, packed);
            }
            changes.apply(document)
        };
        put(&mut document, &packed).unwrap();
        let before = document.clone();
        let too_deep = parse(&("[".repeat(126) + &"]".repeat(126))).unwrap();
        assert!(put(&mut document, &too_deep).is_err());
        assert_eq!(document, before);
        put(&mut document, &parse(&("[".repeat(125) + &"]".repeat(125))).unwrap()).unwrap();
    }
}

#[test]
fn serialized_size_is_limited() {
    let mut random = Random(1);
    for _ in 0..300 {
        let document = Document::parse(&random.tree(4).text()).unwrap();
        let len = document.to_text().len();
        assert!(document.clone().check_size(len).is_ok());
        assert!(document.clone().check_size(len - 1).is_err());
    }
    let mut document = Document::parse("[[false],[1]]").unwrap();
    let location = Path::parse("$[1]").unwrap().find(&document).unwrap()[0];
    for (text_bytes_max, is_short) in [(16, false), (17, true)] {
        let mut changes = Changes::with_limits(crate::ChangeLimits {
            text_bytes: text_bytes_max,
            ..Default::default()
        });
        changes.replace(&document, location, &parse("[false]").unwrap());
        assert_eq!(changes.apply(&mut document).is_ok(), is_short);
    }
    assert_eq!(document.to_text(), b"[[false],[false]]");
}

#[test]
fn patch_is_merged_at_all_locations() {
    for (target, path, patch, want) in [
        (
            r#"{"a":{"a":{"y":1},"z":[{"a":5}]}}"#,
            "$..a",
            r#"{"q":1}"#,
            r#"{"a":{"a":{"y":1,"q":1},"z":[{"a":{"q":1}}],"q":1}}"#,
        ),
        (r#"[{"x":1},{"x":2,"y":3}]"#, "$[*]", r#"{"x":null}"#, r#"[{},{"y":3}]"#),
        (r#"{"x":1}"#, "$", r#"{"x":null,"y":{"z":null}}"#, r#"{"y":{}}"#),
    ] {
        let mut document = Document::parse(target).unwrap();
        let locations = Path::parse(path).unwrap().find(&document).unwrap();
        let patch = Document::parse(patch).unwrap();
        crate::merge_at(&mut document, locations, patch.root(), Default::default()).unwrap();
        assert_eq!(String::from_utf8(document.to_text()).unwrap(), want);
    }
}

#[test]
fn strict_equality_distinguishes_integers_from_floats() {
    for (a, b, is_same) in [
        ("1", "1.0", false),
        ("[1.0]", "[1]", false),
        (r#"{"a":1,"b":2.0}"#, r#"{"b":2.0,"a":1}"#, true),
        ("18446744073709551615", "18446744073709551615", true),
    ] {
        let [a, b] = [a, b].map(|text| Document::parse(text).unwrap());
        assert_eq!(a.root().strict_eq(b.root()), is_same, "{a:?} {b:?}");
        assert_eq!(a, b, "by value they are equal");
    }
}

#[test]
fn patches_merge() {
    for (target, patch, want) in [
        (
            r#"{"a":1,"b":[1],"c":{"d":1}}"#,
            r#"{"a":null,"c":{"d":null,"e":2}}"#,
            r#"{"b":[1],"c":{"e":2}}"#,
        ),
        ("1", r#"{"q":null,"r":{"s":null}}"#, r#"{"r":{}}"#),
        (r#"{"a":1}"#, "null", "null"),
        (r#"{"a":[1,2]}"#, r#"{"a":[null]}"#, r#"{"a":[null]}"#),
    ] {
        let [target, patch] = [target, patch].map(|text| Document::parse(text).unwrap());
        let merged = Document::from_packed(crate::merge(Some(target.root()), patch.root()));
        assert_eq!(merged.to_text(), want.as_bytes());
    }
}

/// Generates objects that often share member names.
fn similar_objects() -> impl Strategy<Value = String> {
    let leaf = prop_oneof![Just("null".to_owned()), Just("[1]".to_owned()), "\"x{0,200}\""];
    leaf.prop_recursive(4, 40, 4, |inner| {
        prop::collection::vec(("[a-d]", inner), 0..4).prop_map(|members| {
            let members: Vec<_> =
                members.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
            format!("{{{}}}", members.join(","))
        })
    })
}

proptest! {
    #[test]
    fn in_place_merge_matches_rewrite(target in similar_objects(), patch in similar_objects()) {
        let [mut target, patch] = [target, patch].map(|text| Document::parse(&text).unwrap());
        let want = Document::from_packed(crate::merge(Some(target.root()), patch.root()));
        crate::merge_at(&mut target, vec![Location::ROOT], patch.root(), Default::default()).unwrap();
        prop_assert_eq!(target.to_text(), want.to_text());
    }
}
