//! The text of `INFO`, taken apart.

use std::collections::BTreeMap;
use std::ops::Bound;

/// The section of `INFO` that holds what metrics need and no other section tells. Servers that have no such section
/// leave it out.
pub const SECTION: &str = "metrics";

/// The fields of an `INFO`.
#[derive(Debug)]
pub(crate) struct Info<'t> {
    fields: BTreeMap<&'t str, &'t str>,
}

impl<'t> Info<'t> {
    pub(crate) fn new(text: &'t str) -> Info<'t> {
        Info { fields: slotward_resp::info::fields(text).collect() }
    }

    /// A field, if the server has it.
    pub(crate) fn get(&self, name: &str) -> Option<&'t str> {
        self.fields.get(name).copied()
    }

    /// The same as text, empty if the server does not have it.
    pub(crate) fn text(&self, name: &str) -> &'t str {
        self.get(name).unwrap_or_default()
    }

    /// A field as a number.
    pub(crate) fn number(&self, name: &str) -> Option<f64> {
        number(self.get(name)?)
    }

    /// The fields whose names begin so, without that.
    pub(crate) fn beginning<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'t str, &'t str)> + 'a {
        let from = self.fields.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(name, value)| Some((name.strip_prefix(prefix)?, *value)))
    }
}

/// A value as a number. Words that say how something went are numbers, too.
pub(crate) fn number(value: &str) -> Option<f64> {
    match value {
        "ok" => Some(1.0),
        "err" | "fail" => Some(0.0),
        value => value.parse().ok().filter(|number: &f64| number.is_finite()),
    }
}
