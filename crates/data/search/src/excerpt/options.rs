//! Options of `HIGHLIGHT` and `SUMMARIZE`.

use std::collections::BTreeMap;

use crate::arguments::Arguments;
use crate::definition::Definition;
use crate::error::{SearchError, text};

/// The `HIGHLIGHT` and `SUMMARIZE` options for all returned fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Excerpts {
    /// Defaults for options that are not set per field.
    defaults: Excerpt,
    /// Fields listed in these options or in `RETURN`. If there are any, other fields are left
    /// unchanged.
    fields: BTreeMap<Box<[u8]>, Excerpt>,
}

/// Rendering options for one field.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Excerpt {
    /// `HIGHLIGHT`
    pub tags: Option<Tags>,
    /// `SUMMARIZE`
    pub summary: Option<Summary>,
}

/// The tags that wrap matched terms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tags {
    /// Opening tag.
    pub open: Box<[u8]>,
    /// Closing tag.
    pub close: Box<[u8]>,
}

impl Default for Tags {
    fn default() -> Tags {
        Tags { open: b"<b>"[..].into(), close: b"</b>"[..].into() }
    }
}

/// `SUMMARIZE`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summary {
    /// `FRAGS`: maximum number of fragments.
    pub fragments_max: usize,
    /// `LEN`: words per fragment.
    pub fragment_words: usize,
    /// `SEPARATOR`: appended to each fragment.
    pub separator: Box<[u8]>,
}

impl Default for Summary {
    fn default() -> Summary {
        Summary { fragments_max: 3, fragment_words: 20, separator: b"... "[..].into() }
    }
}

impl Excerpts {
    /// The options for a field, or `None` if it is returned unchanged.
    pub fn for_field(&self, field: &[u8]) -> Option<Excerpt> {
        let per_field = self.fields.get(field);
        if per_field.is_none() && !self.fields.is_empty() {
            return None;
        }
        let per_field = per_field.cloned().unwrap_or_default();
        let effective = Excerpt {
            tags: per_field.tags.or_else(|| self.defaults.tags.clone()),
            summary: per_field.summary.or_else(|| self.defaults.summary.clone()),
        };
        (effective != Excerpt::default()).then_some(effective)
    }

    /// Whether all fields are returned unchanged.
    pub fn is_empty(&self) -> bool {
        let unset = Excerpt::default();
        self.defaults == unset && self.fields.values().all(|per_field| *per_field == unset)
    }

    /// Registers a field listed in `RETURN`.
    pub(crate) fn add_returned_field(&mut self, field: &[u8]) {
        self.field(field);
    }

    fn field(&mut self, field: &[u8]) -> &mut Excerpt {
        self.fields.entry(field.into()).or_default()
    }

    /// Reads `HIGHLIGHT` or `SUMMARIZE`, if one of them comes next.
    pub(crate) fn read(
        &mut self,
        arguments: &mut Arguments<'_>,
        definition: &Definition,
    ) -> Result<bool, SearchError> {
        let (fields, read) = if arguments.consume("SUMMARIZE") {
            let invalid = |_| SearchError::new("Bad arguments for SUMMARIZE");
            let fields = fields(arguments, "SUMMARIZE").map_err(invalid)?;
            let summary = Some(summary(arguments).map_err(invalid)?);
            (fields, Excerpt { tags: None, summary })
        } else if arguments.consume("HIGHLIGHT") {
            let invalid = |_| SearchError::new("Bad arguments for HIGHLIGHT");
            let fields = fields(arguments, "HIGHLIGHT").map_err(invalid)?;
            let mut tags = Tags::default();
            if arguments.consume("TAGS") {
                let [open, close] = arguments.take("HIGHLIGHT").map_err(invalid)?;
                tags = Tags { open: open.into(), close: close.into() };
            }
            (fields, Excerpt { tags: Some(tags), summary: None })
        } else {
            return Ok(false);
        };
        if let Some(unknown) = fields.iter().find(|name| definition.field(name).is_none()) {
            return Err(SearchError::new(format!("No such property `{}`", text(unknown))));
        }
        if fields.is_empty() {
            self.defaults.merge(read);
        } else {
            fields.iter().for_each(|name| self.field(name).merge(read.clone()));
        }
        Ok(true)
    }
}

impl Excerpt {
    fn merge(&mut self, other: Excerpt) {
        self.tags = other.tags.or(self.tags.take());
        self.summary = other.summary.or(self.summary.take());
    }
}

/// `[FIELDS count name …]`
fn fields<'a>(arguments: &mut Arguments<'a>, option: &str) -> Result<&'a [&'a [u8]], SearchError> {
    if arguments.consume("FIELDS") { arguments.list(option) } else { Ok(&[]) }
}

/// `[FRAGS count] [LEN words] [SEPARATOR text]`
fn summary(arguments: &mut Arguments<'_>) -> Result<Summary, SearchError> {
    let mut summary = Summary::default();
    loop {
        if arguments.consume("FRAGS") {
            summary.fragments_max = arguments.number("FRAGS")?;
        } else if arguments.consume("LEN") {
            summary.fragment_words = arguments.number("LEN")?;
        } else if arguments.consume("SEPARATOR") {
            summary.separator = arguments.value("SEPARATOR")?.into();
        } else {
            return Ok(summary);
        }
    }
}
