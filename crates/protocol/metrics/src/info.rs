//! Parser for `INFO` output.

use std::collections::BTreeMap;
use std::ops::Bound;

/// The `INFO` section for metric inputs that no other section reports. Servers without this section
/// omit it.
pub const SECTION: &str = "metrics";

/// The fields of an `INFO` reply.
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

    /// A field as text, or an empty string if it is missing.
    pub(crate) fn text(&self, name: &str) -> &'t str {
        self.get(name).unwrap_or_default()
    }

    /// A field as a number.
    pub(crate) fn number(&self, name: &str) -> Option<f64> {
        number(self.get(name)?)
    }

    /// Iterates over the fields whose names start with `prefix`, with the prefix stripped.
    pub(crate) fn with_prefix<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'t str, &'t str)> + 'a {
        let from = self.fields.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(name, value)| Some((name.strip_prefix(prefix)?, *value)))
    }
}

/// Parses a value as a number. The status `ok` maps to 1, `err` and `fail` to 0.
pub(crate) fn number(value: &str) -> Option<f64> {
    match value {
        "ok" => Some(1.0),
        "err" | "fail" => Some(0.0),
        value => value.parse().ok().filter(|number: &f64| number.is_finite()),
    }
}
