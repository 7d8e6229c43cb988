//! A document as a set of paths with values, which is how active regions merge it.
//!
//! Each member of an object is an element of its own. An array is one element, with all that it
//! contains. A path consists of member names, each preceded by [`SEPARATOR`].

use std::collections::BTreeMap;

use crate::path::bracketed;
use crate::{Document, Format, Location, Members, Value, write, write_quoted};

/// It does not occur in UTF-8.
pub const SEPARATOR: u8 = 0xff;
/// The text of an object whose members are elements.
const OBJECT: &[u8] = b"{}";
/// An object with a longer path is one element, since each member would repeat that path.
const PATH_BYTES_MAX: usize = 256;

fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == SEPARATOR).skip(1)
}

/// A value, and its path.
#[derive(Debug, Clone)]
pub struct Element<'a> {
    /// Empty for the root.
    pub path: Vec<u8>,
    value: Value<'a>,
}

impl<'a> Element<'a> {
    /// The document's root.
    pub fn root(document: &'a Document) -> Element<'a> {
        Element { path: Vec::new(), value: document.root() }
    }

    /// The element at a path.
    pub fn find(document: &'a Document, path: &[u8]) -> Option<Element<'a>> {
        names(path).try_fold(Element::root(document), |object, name| object.member(name))
    }

    /// The innermost element that is, or contains, the value at a location.
    pub fn enclosing(document: &'a Document, location: Location) -> Element<'a> {
        let mut element = Element::root(document);
        while let Some(mut members) = element.members().filter(|_| !element.is_at(location)) {
            let member = members.enclosing(location.at as usize);
            element = element.with_member(member.name.unwrap_or_default(), member.value);
        }
        element
    }

    /// Whether this is the value at a location.
    pub fn is_at(&self, location: Location) -> bool {
        self.offset() == location.at as usize
    }

    /// A number that grows in the order of the document.
    pub fn offset(&self) -> usize {
        self.value.at
    }

    /// Whether this is an object whose members are elements.
    pub fn has_elements(&self) -> bool {
        self.value.is_object() && self.path.len() <= PATH_BYTES_MAX
    }

    fn members(&self) -> Option<Members<'a>> {
        self.value.members().filter(|_| self.has_elements())
    }

    /// The element of a member.
    pub fn member(&self, name: &[u8]) -> Option<Element<'a>> {
        Some(self.with_member(name, self.members()?.by_name(name)?.value))
    }

    /// The path that a member with this name has, or would have.
    pub fn path_of(&self, name: &[u8]) -> Vec<u8> {
        [&self.path[..], &[SEPARATOR], name].concat()
    }

    fn with_member(&self, name: &[u8], value: Value<'a>) -> Element<'a> {
        Element { path: self.path_of(name), value }
    }

    /// The value, without the members that are elements themselves.
    pub fn text(&self) -> Vec<u8> {
        if self.has_elements() {
            return OBJECT.to_vec();
        }
        let mut text = Vec::new();
        write(self.value, &Format::default(), 0, &mut text);
        text
    }

    /// This element and all inside it, in the order of the document.
    pub fn walk(self) -> impl Iterator<Item = Element<'a>> {
        let mut open = Vec::<(Element<'a>, Members<'a>)>::new();
        std::iter::successors(Some(self), move |last| {
            open.extend(last.members().map(|members| (last.clone(), members)));
            loop {
                let (object, members) = open.last_mut()?;
                if let Some(member) = members.next() {
                    return Some(object.with_member(member.name?, member.value));
                }
                open.pop();
            }
        })
    }
}

/// A path as commands take it.
pub fn path_argument(path: &[u8]) -> String {
    names(path).fold("$".to_owned(), |text, name| text + &bracketed(&String::from_utf8_lossy(name)))
}

/// Joins elements with the objects among them that they are in. Returns the paths and texts of the
/// outermost ones. Members keep their order.
pub fn assemble<'a>(elements: &[(&'a [u8], &'a [u8])]) -> Vec<(&'a [u8], Vec<u8>)> {
    let objects =
        elements.iter().filter(|(path, text)| *text == OBJECT && path.len() <= PATH_BYTES_MAX);
    let mut members: MembersByObject<'a> = objects.map(|(path, _)| (*path, Vec::new())).collect();
    let mut outermost = Vec::new();
    for &(path, text) in elements {
        let end = path.iter().rposition(|byte| *byte == SEPARATOR);
        end.and_then(|end| members.get_mut(&path[..end]))
            .unwrap_or(&mut outermost)
            .push((path, text));
    }
    let join = |(path, text)| {
        let mut joined = Vec::new();
        write_joined(path, text, &members, &mut joined);
        (path, joined)
    };
    outermost.into_iter().map(join).collect()
}

type MembersByObject<'a> = BTreeMap<&'a [u8], Vec<(&'a [u8], &'a [u8])>>;

/// The length of an object's path bounds the recursion.
fn write_joined(path: &[u8], text: &[u8], objects: &MembersByObject<'_>, out: &mut Vec<u8>) {
    let Some(members) = objects.get(path) else { return out.extend_from_slice(text) };
    out.push(b'{');
    for (index, (inner, text)) in members.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write_quoted(&inner[path.len() + 1..], out);
        out.push(b':');
        write_joined(inner, text, objects, out);
    }
    out.push(b'}');
}
