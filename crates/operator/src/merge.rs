//! Merges a user's pod template into the generated one.

use serde_json::Value;

/// Merges objects by key and lists of named objects by name. Any other value is replaced.
pub(crate) fn merge(base: &mut Value, patch: &Value) {
    match (base, patch) {
        (Value::Object(base), Value::Object(patch)) => {
            for (key, value) in patch {
                merge(base.entry(key).or_insert(Value::Null), value);
            }
        }
        (Value::Array(base), Value::Array(patch))
            if base.iter().all(|item| item["name"].is_string()) =>
        {
            for item in patch {
                match base
                    .iter_mut()
                    .find(|known| item["name"].is_string() && known["name"] == item["name"])
                {
                    Some(known) => merge(known, item),
                    None => base.push(item.clone()),
                }
            }
        }
        (base, patch) => patch.clone_into(base),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn named_items_are_merged_and_other_lists_replaced() {
        let mut base = json!([{"name": "a", "image": "x", "args": ["1"]}]);
        super::merge(&mut base, &json!([{"name": "b"}, {"name": "a", "args": ["2"]}]));
        assert_eq!(base, json!([{"name": "a", "image": "x", "args": ["2"]}, {"name": "b"}]));
    }
}
