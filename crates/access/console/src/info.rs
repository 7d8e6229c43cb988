//! Parser for `INFO`.

use slotward_resp::info::{field, fields, subfield};

/// The text of `INFO`.
#[derive(Debug, Clone, Default)]
pub(crate) struct Info(pub(crate) String);

impl Info {
    /// The value of a field.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        field(&self.0, name)
    }

    /// A numeric field.
    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }

    /// All fields with their values.
    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        fields(&self.0)
    }

    /// Total number of keys in all databases.
    pub(crate) fn key_count(&self) -> u64 {
        let databases = self.fields().filter(|(name, _)| {
            name.strip_prefix("db").is_some_and(|number| number.parse::<u32>().is_ok())
        });
        databases.filter_map(|(_, value)| subfield(value, "keys")?.parse::<u64>().ok()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn field_names_match_exactly() {
        let info = Info(
            "# X\r\nused_memory_rss:9\r\nused_memory:5\r\ndb0:keys=2,expires=1\r\n\
                         db12:keys=3,expires=0\r\ndbsize:keys=7\r\n"
                .to_owned(),
        );
        assert_eq!((info.number("used_memory"), info.get("memory")), (Some(5), None));
        assert_eq!(info.key_count(), 5);
    }
}
