//! Fuzzes JSON documents, paths and payloads. Parsed values must round-trip, and editing a path's matches must leave a
//! valid document.
#![no_main]

use libfuzzer_sys::fuzz_target;
use slotward_json::{ChangeLimits, Changes, Document, Path, merge_at, parse};
use slotward_types::{InvalidParts, ReadParts};

/// Payload fields: numbers are one byte and strings are length-prefixed.
struct Parts<'a>(&'a [u8]);

impl Parts<'_> {
    fn take(&mut self, count: usize) -> Result<&[u8], InvalidParts> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(InvalidParts("the end"))?;
        self.0 = rest;
        Ok(taken)
    }
}

impl ReadParts for Parts<'_> {
    type Error = InvalidParts;

    fn number(&mut self) -> Result<u64, InvalidParts> {
        Ok(self.take(1)?[0].into())
    }

    fn double(&mut self) -> Result<f64, InvalidParts> {
        Ok(f64::from_le_bytes(self.take(8)?.try_into().expect("eight bytes")))
    }

    fn string(&mut self) -> Result<Vec<u8>, InvalidParts> {
        let len = self.number()?;
        Ok(self.take(len as usize)?.to_vec())
    }
}

fn check(document: &Document) {
    let text = String::from_utf8(document.to_text()).expect("text is UTF-8");
    assert!(
        document.clone().check_size(text.len()).is_ok()
            && document.clone().check_size(text.len() - 1).is_err()
    );
    let again = Document::parse(&text).expect("what was written can be read");
    assert!(again == *document, "{text}");
}

fuzz_target!(|bytes: &[u8]| {
    let Some((choice, bytes)) = bytes.split_first() else { return };
    if let version @ (0 | 2..=4) = u64::from(*choice) {
        if let Ok(document) = Document::load(version, &mut Parts(bytes)) {
            check(&document);
        }
        return;
    }
    // The input is a path and a document, separated by a newline.
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let Some((path, text)) = text.split_once('\n') else { return };
    let (path, document) = (Path::parse(path), Document::parse(text));
    let Ok(mut document) = document else { return };
    check(&document);
    let Ok(path) = path else { return };
    let Ok(places) = path.find(&document) else { return };
    let patch = Document::parse(r#"{"a":[1,{"b":null}],"c":null}"#).expect("it is JSON");
    let mut changes = Changes::default();
    match choice % 4 {
        0 => places.iter().for_each(|place| {
            changes.replace(&document, *place, &parse("[null,\"x\"]").expect("it is JSON"));
        }),
        1 => {
            let members = places.iter().filter(|place| !place.is_root());
            members.for_each(|place| changes.remove(&document, *place));
        }
        2 => _ = merge_at(&mut document, places, patch.root(), ChangeLimits::default()),
        _ => _ = path.insert_target(&document),
    }
    if changes.apply(&mut document).is_ok() {
        check(&document);
    }
});
