//! Strategic merge patches of pod templates.

use serde_json::{Map, Value};

use crate::api::items;

/// The field that identifies the items of a list, from Kubernetes' API definition. Other lists are
/// replaced as a whole.
fn merge_key(list: &str) -> Option<&'static str> {
    Some(match list {
        "containers" | "env" | "imagePullSecrets" | "initContainers" | "resourceClaims"
        | "schedulingGates" | "volumes" => "name",
        "hostAliases" => "ip",
        "ports" => "containerPort",
        "topologySpreadConstraints" => "topologyKey",
        "volumeDevices" => "devicePath",
        "volumeMounts" => "mountPath",
        _ => return None,
    })
}

/// Applies a patch, with `null` and the directives `$patch` and `$retainKeys`. Any other directive
/// is copied, so that the API server rejects it by name.
pub(crate) fn merge(base: &mut Value, patch: &Value) {
    let Value::Object(changes) = patch else { return patch.clone_into(base) };
    let replaces = patch["$patch"] == "replace";
    let mut fields = match base.take() {
        Value::Object(fields) if !replaces => fields,
        _ => Map::new(),
    };
    for (name, value) in changes {
        if name == "$retainKeys" {
            fields.retain(|key, _| items(value).iter().any(|kept| kept == key));
        } else if value.is_null() || value["$patch"] == "delete" {
            fields.remove(name);
        } else if let Some((key, list)) = merge_key(name).zip(value.as_array()) {
            let known = fields.get(name).map(items).unwrap_or_default();
            fields.insert(name.clone(), merge_list(known, list, key).into());
        } else if !(replaces && name == "$patch") {
            merge(fields.entry(name).or_insert(Value::Null), value);
        }
    }
    *base = fields.into();
}

/// New items go last, so that a user's variables can refer to the generated ones.
fn merge_list(base: &[Value], patch: &[Value], key: &str) -> Vec<Value> {
    let is_marker = |item: &Value| item["$patch"] == "replace" && item[key].is_null();
    let mut known = if patch.iter().any(is_marker) { Vec::new() } else { base.to_vec() };
    let mut added = Vec::new();
    for item in patch.iter().filter(|item| !is_marker(item)) {
        let key = if item[key].is_null() { "name" } else { key };
        let is_same = |other: &Value| !item[key].is_null() && other[key] == item[key];
        if item["$patch"] == "delete" {
            known.retain(|other| !is_same(other));
        } else if let Some(other) = known.iter_mut().find(|other| is_same(other)) {
            merge(other, item);
        } else {
            let mut new = Value::Null;
            merge(&mut new, item);
            added.push(new);
        }
    }
    known.extend(added);
    known
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn lists_merge_by_their_own_keys() {
        let data = json!({"name": "data", "mountPath": "/data"});
        let again = json!({"name": "data", "mountPath": "/again"});
        let mut base =
            json!({"containers": [{"name": "a", "args": ["1"], "volumeMounts": [data]}]});
        let patch = json!([{"name": "b"}, {"name": "a", "args": ["2"], "volumeMounts": [again]}]);
        super::merge(&mut base, &json!({"containers": patch}));
        let want =
            json!([{"name": "a", "args": ["2"], "volumeMounts": [data, again]}, {"name": "b"}]);
        assert_eq!(base["containers"], want);
    }

    #[test]
    fn directives_remove_and_replace() {
        let mut base = json!({
            "a": 1, "b": {"x": 1}, "c": {"x": 1}, "ports": [{"containerPort": 1}],
            "volumes": [{"name": "old"}, {"name": "tmp", "emptyDir": {}}],
        });
        let patch = json!({
            "a": null, "b": {"$patch": "delete"}, "c": {"$patch": "replace", "y": 2},
            "ports": [{"$patch": "replace"}, {"containerPort": 2}],
            "volumes": [
                {"name": "old", "$patch": "delete"},
                {"name": "tmp", "$retainKeys": ["name", "csi"], "csi": {}},
            ],
        });
        super::merge(&mut base, &patch);
        let want = json!({
            "c": {"y": 2}, "ports": [{"containerPort": 2}], "volumes": [{"name": "tmp", "csi": {}}],
        });
        assert_eq!(base, want);
    }
}
