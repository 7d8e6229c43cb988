//! Path matching and syntax errors, checked against the replies of Redis Stack 7.4.

use super::{InsertTarget, Path};
use crate::{Document, Format, write};

const DOCUMENT: &str = r#"{"a":1,"b":[1,2,{"a":2.5,"s":"foo"},"x",[5,6,7],null,true],"s":"foo","o":{"a":"q",
    "b":{"a":7},"x y":3,"a-b":4,"a.b":5,"0":"zero"},"max":2,"l":[{"p":1,"q":"abc","r":true,"t":[1,2]},
    {"p":2,"q":"abd","r":false},{"p":2.0,"q":"b","z":null},{"p":"1"},{"w":1},5],"q'q":13,"d\"d":14}"#;

fn find(path: &str) -> String {
    let document = Document::parse(DOCUMENT).unwrap();
    let locations = Path::parse(path).unwrap().find(&document).unwrap();
    let mut text = Vec::new();
    for location in locations {
        text.push(if text.is_empty() { b'[' } else { b',' });
        write(document.at(location), &Format::default(), 0, &mut text);
    }
    String::from_utf8(text).unwrap() + "]"
}

#[test]
fn paths_match_as_in_redis() {
    let (one, two, three) = (
        r#"{"p":1,"q":"abc","r":true,"t":[1,2]}"#,
        r#"{"p":2,"q":"abd","r":false}"#,
        r#"{"p":2.0,"q":"b","z":null}"#,
    );
    let others = r#"{"p":"1"},{"w":1},5"#;
    for (path, want) in [
        ("$.b[1,0]", "[2,1]".to_owned()),
        ("$.b[-1,0]", "[true,1]".to_owned()),
        ("$.b[1::2]", r#"[2,"x",null]"#.to_owned()),
        ("$.b[:-5]", "[1,2]".to_owned()),
        ("$.b..[0]", "[1,5]".to_owned()),
        ("$..a", r#"[1,2.5,"q",7]"#.to_owned()),
        ("$..['a','s']", r#"[1,"foo",2.5,"foo","q",7]"#.to_owned()),
        ("$.b..*", r#"[1,2,{"a":2.5,"s":"foo"},"x",[5,6,7],null,true,2.5,"foo",5,6,7]"#.to_owned()),
        ("$.o.a-b", "[4]".to_owned()),
        ("$.o['a.b']", "[5]".to_owned()),
        ("$.o.0", "[\"zero\"]".to_owned()),
        (r#"$["q'q"]"#, "[13]".to_owned()),
        (r#"$['q\'q']"#, "[13]".to_owned()),
        (r#"$["d\"d"]"#, "[14]".to_owned()),
        ("b[ 0 , 1 ]", "[1,2]".to_owned()),
        ("[\"a\"]", "[1]".to_owned()),
        ("$.l[?(@.p)].p", "[1,2,2.0,\"1\"]".to_owned()),
        ("$.l[?(@.p==2)]", format!("[{two},{three}]")),
        ("$.l[?(@.p!=2)]", format!("[{one},{others}]")),
        ("$.l[?(@.p>=1)].q", r#"["abc","abd","b"]"#.to_owned()),
        ("$.l[?(@.q>\"abc\")].q", r#"["abd","b"]"#.to_owned()),
        ("$.l[?(@.q=~\"ab\")].q", r#"["abc","abd"]"#.to_owned()),
        ("$.l[?(@.q=~\"(?i)AB.\")].q", r#"["abc","abd"]"#.to_owned()),
        ("$.l[?(@.q=~\"[\")]", "]".to_owned()),
        ("$.l[?(@.q=~@.q)].q", r#"["abc","abd","b"]"#.to_owned()),
        ("$.l[?(@.z==null)].q", r#"["b"]"#.to_owned()),
        ("$.l[?(@.p==$.max)].q", r#"["abd","b"]"#.to_owned()),
        ("$.l[?(@.p==$.nope)]", "]".to_owned()),
        ("$.l[?(@.p==1 || @.p==2 && @.q==\"b\")].q", r#"["abc","b"]"#.to_owned()),
        ("$.l[?((@.p==1 || @.p==2) && @.q==\"b\")].q", r#"["b"]"#.to_owned()),
        ("$.l[?@.p==1].q", r#"["abc"]"#.to_owned()),
        ("$.l[?(@.t[*]==1)]", "]".to_owned()),
        ("$.l[?(@.t[0]==1)].p", "[1]".to_owned()),
        ("$.b[?(@==$.b[4])]", "[[5,6,7]]".to_owned()),
        ("$.b[?(@>=null)]", "[null]".to_owned()),
        ("$.o[?(@>3)]", "[4,5]".to_owned()),
        ("$.a[?(@==1)]", "[1]".to_owned()),
        ("$..[?(@.a==7)]", "[{\"a\":7}]".to_owned()),
        ("$.b[99999999999999999999]", "]".to_owned()),
    ] {
        assert_eq!(find(path), want, "{path}");
    }
}

#[test]
fn errors_list_expected_tokens() {
    for (path, want) in [
        ("$.", r#"2, "$. <<<<----", expected one of the following: <string>, '*'."#),
        ("", r#"2, "$. <<<<----", expected one of the following: <string>, '*'."#),
        ("$.a b", r#"4, "$.a  ---->>>> b", expected one of the following: EOI, '..'."#),
        ("a b", r#"4, "$.a  ---->>>> b", expected one of the following: EOI, '..'."#),
        ("$...a", r#"3, "$.. ---->>>> .a", expected one of the following: <string>, '*'."#),
        ("$.b[1,]", r#"6, "$.b[1, ---->>>> ]", expected one of the following: '<number>'."#),
        ("$.b[::x]", r#"6, "$.b[:: ---->>>> x]", expected one of the following: pos_number."#),
        (
            "$.l[?(@.p==1]",
            r#"12, "$.l[?(@.p==1 ---->>>> ]", expected one of the following: and, or."#,
        ),
        ("$.l[?()]", r#"6, "$.l[?( ---->>>> )]", expected one of the following: single_filter."#),
    ] {
        let error = Path::parse(path).unwrap_err().to_string();
        assert_eq!(error, format!("Error occurred on position {want}"), "{path}");
    }
    let nested = format!("$[?{}1{}]", "(".repeat(100), ")".repeat(100));
    assert!(Path::parse(&nested).is_err());
    for path in ["$[\"é\\", "$[?(@.a==\"é", "$[é]"] {
        assert!(Path::parse(path).is_err(), "{path}");
    }
}

#[test]
fn unmatched_paths_report_insertion_target() {
    let document = Document::parse(DOCUMENT).unwrap();
    for (path, want) in [
        ("$.new", Some("new")),
        ("$.o.b.new", Some("new")),
        ("$.a.new", None),
        ("$.nope.new", None),
    ] {
        let path = Path::parse(path).unwrap();
        let name = match path.insert_target(&document).unwrap() {
            InsertTarget::Member(_, name) => Some(name),
            InsertTarget::NoParent => None,
            other => panic!("{other:?}"),
        };
        assert_eq!(name, want);
    }
    for (path, want) in [("$..new", InsertTarget::Ambiguous), ("$.b[9]", InsertTarget::Element)] {
        assert_eq!(Path::parse(path).unwrap().insert_target(&document).unwrap(), want);
    }
}

#[test]
fn path_cost_is_bounded() {
    let text = format!("[{}]", vec!["[[[[[[1]]]]]]"; 10_000].join(","));
    let document = Document::parse(&text).unwrap();
    for path in ["$..[*,*]..[*,*]..[*,*]..[*,*]..[*,*]", "$..[?($==$)]"] {
        assert!(Path::parse(path).unwrap().find(&document).is_err(), "{path}");
    }
    assert_eq!(Path::parse("$..*").unwrap().find(&document).unwrap().len(), 70_000);
}

#[test]
fn paths_match_as_in_rfc_9535_and_are_not_portable() {
    let document = Document::parse(DOCUMENT).unwrap();
    for (text, want) in [
        ("$.b[-8]", "]"),
        ("$.b[-8,1]", "[2]"),
        ("$.b[4][::-1]", "[7,6,5]"),
        ("$.b[-1:0:-3]", r#"[true,"x"]"#),
        ("$.b[::0]", "]"),
        ("$.b[::-9223372036854775808]", "[true]"),
        ("$.b[4][2,:1,?@>5,'a']", "[7,5,6,7]"),
        (r"$['\u0061']", "[1]"),
        ("$ .a", "[1]"),
        ("$.日", "]"),
        ("$.l[?!@.p]", r#"[{"w":1},5]"#),
        ("$.l[?!(@.p>1)&&@.q].p", "[1]"),
        ("$.l[?@.t.*].p", "[1]"),
        ("$.l[?length(@.q)==1].p", "[2.0]"),
        ("$.l[?count(@.*)==4].p", "[1]"),
        ("$.l[?value(@..w)==1e0].w", "[1]"),
        ("$.l[?match(@.q,'a|b')].p", "[2.0]"),
        ("$.l[?search(@.q,$.l[2].q)].p", "[1,2,2.0]"),
    ] {
        assert_eq!(find(text), want, "{text}");
        let path = Path::parse(text).unwrap();
        path.find(&document).unwrap();
        assert!(!path.is_portable(), "{text}");
    }
    let nested = format!("$[?{}@{}==1]", "length(".repeat(100), ")".repeat(100));
    for text in [
        "$[?length(@)]",
        "$[?count(1)==1]",
        "$[?!@.a==1]",
        r"$['\ud800']",
        r"$['\é']",
        "$[?match(@)]",
        &nested,
    ] {
        assert!(Path::parse(text).is_err(), "{text}");
    }
}

#[test]
fn replayed_paths_match_as_they_did_on_an_older_master() {
    let document = Document::parse(DOCUMENT).unwrap();
    for (text, count) in [("$.b[-8]", 1), ("$.l[?(@.t.*)]", 0)] {
        assert_eq!(Path::parse(text).unwrap().replayed(true).find(&document).unwrap().len(), count);
    }
}

#[test]
fn absolute_queries_are_evaluated_once() {
    let text = format!(r#"{{"items":[{}2],"limit":1}}"#, "1,".repeat(100_000));
    let path = Path::parse("$.items[?@>$..limit]").unwrap();
    assert_eq!(path.find(&Document::parse(&text).unwrap()).unwrap().len(), 1);
}

#[test]
fn large_regular_expressions_match_or_fail() {
    assert_eq!(find(r"$.l[?@.q=~'^\\w{3,30}$'].p"), "[1,2]");
    assert!(Path::parse(r"$[?!match(@,'\\w{9999}')]").is_err());
}
