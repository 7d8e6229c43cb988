//! Keeps a user's pod template from moving the data off its volume.

use std::path::{Component as PathPart, Path, PathBuf};

use serde_json::{Value, json};

use crate::api::{items, text};
use crate::merge::merge;
use crate::resource::{Component, Invalid};

pub(crate) const DATA_PATH: &str = "/data";
const SUBDIRECTORY: &str = "mounts at /data the subdirectory";
const DIR_VARIABLE: &str = "SLOTWARD_DIR";

/// Fails if the template would store data elsewhere than the last good one or, for a new cluster,
/// outside its volume.
pub(crate) fn protect(
    component: Component,
    template: &mut Value,
    last_good: Option<&Value>,
) -> Result<(), Invalid> {
    let known = last_good.map(|good| deviations(component, good)).unwrap_or_default();
    let found = deviations(component, template);
    let is_allowed = |what: &String| {
        known.contains(what) || (last_good.is_none() && what.starts_with(SUBDIRECTORY))
    };
    let name = component.name();
    if let Some(what) = found.iter().find(|what| !is_allowed(what)) {
        return Err(Invalid(format!(
            "the {name} podTemplate would take the data off its volume: it {what}"
        )));
    }
    let is_dropped = |what: &&String| what.contains(DATA_PATH) && !found.contains(what);
    if let Some(what) = known.iter().find(is_dropped) {
        return Err(Invalid(format!(
            "the {name} podTemplate would leave the data behind: it no longer {what}"
        )));
    }
    // This overrides what cannot be checked: `envFrom`, files, and a script's working directory.
    if found.iter().all(|what| what.starts_with(SUBDIRECTORY)) {
        let env = json!([{"name": DIR_VARIABLE, "value": DATA_PATH}]);
        merge(template, &json!({"spec": {"containers": [{"name": name, "env": env}]}}));
    }
    Ok(())
}

fn container(component: Component, template: &Value) -> Option<&Value> {
    items(&template["spec"]["containers"]).iter().find(|one| one["name"] == component.name())
}

/// Describes each way in which the template changes where data is written.
fn deviations(component: Component, template: &Value) -> Vec<String> {
    let Some(container) = container(component, template) else {
        return vec![format!("removes the container {}", component.name())];
    };
    let is_data_path = |path: &Value| normalize(text(path)) == Path::new(DATA_PATH);
    let mut found = Vec::new();
    if items(&template["spec"]["volumes"]).iter().any(|volume| volume["name"] == "data") {
        found.push("defines a volume named data".to_owned());
    }
    let mounts = items(&container["volumeMounts"]);
    if !mounts.iter().any(|mount| is_data_path(&mount["mountPath"])) {
        found.push("removes the mount of the data volume".to_owned());
    }
    for mount in mounts {
        let path = &mount["mountPath"];
        if is_data_path(path) && mount["name"] == "data" && mount["readOnly"] != true {
            let parts = ["subPath", "subPathExpr"].into_iter().map(|field| text(&mount[field]));
            found.extend(
                parts.filter(|part| !part.is_empty()).map(|part| format!("{SUBDIRECTORY} {part}")),
            );
        } else if normalize(text(path)).starts_with(DATA_PATH) {
            found.push(format!("has the mount {mount}"));
        }
    }
    if let Some(path) = container.get("workingDir").filter(|path| !is_data_path(path)) {
        found.push(format!("sets workingDir to {path}"));
    }
    for variable in items(&container["env"]) {
        if text(&variable["name"]).eq_ignore_ascii_case(DIR_VARIABLE)
            && !is_data_path(&variable["value"])
        {
            found.push(format!("sets the variable {variable}"));
        }
    }
    let arguments = items(&container["command"]).iter().chain(items(&container["args"]));
    let mut words = arguments.flat_map(|argument| text(argument).split([' ', '=']));
    while words.any(|word| word.eq_ignore_ascii_case("--dir")) {
        let path = words.next().filter(|path| *path != DATA_PATH);
        found.extend(path.map(|path| format!("passes --dir {path}")));
    }
    found
}

fn normalize(path: &str) -> PathBuf {
    let mut normal = PathBuf::from("/");
    for part in Path::new(path).components() {
        if part == PathPart::ParentDir {
            normal.pop();
        } else {
            normal.push(part);
        }
    }
    normal
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patched(mut container: Value) -> Value {
        let mounts = json!([{"name": "data", "mountPath": "/data"}]);
        let mut template =
            json!({"spec": {"containers": [{"name": "node", "volumeMounts": mounts}]}});
        container["name"] = "node".into();
        merge(&mut template, &json!({"spec": {"containers": [container]}}));
        template
    }

    #[test]
    fn the_data_cannot_move_but_may_stay_where_it_is() {
        for patch in [
            json!({"$patch": "delete"}),
            json!({"volumeMounts": null}),
            json!({"volumeMounts": [{"name": "tmp", "mountPath": "/data"}]}),
            json!({"volumeMounts": [{"name": "tmp", "mountPath": "/x/../data/appendonlydir"}]}),
            json!({"volumeMounts": [{"name": "data", "subPath": "new"}]}),
            json!({"workingDir": "/tmp"}),
            json!({"env": [{"name": "SLOTWARD_dir", "value": "/tmp"}]}),
            json!({"args": ["redis-server", "--dir", "/tmp"]}),
            json!({"command": ["sh", "-c", "exec redis-server --dir=/tmp"]}),
        ] {
            let template = patched(patch);
            assert!(
                protect(Component::Node, &mut template.clone(), Some(&patched(json!({})))).is_err(),
                "{template}"
            );
            protect(Component::Node, &mut template.clone(), Some(&template)).unwrap();
        }
    }

    #[test]
    fn a_subdirectory_is_chosen_once() {
        let mut first = patched(json!({"volumeMounts": [{"name": "data", "subPath": "db"}]}));
        protect(Component::Node, &mut first, None).unwrap();
        assert!(protect(Component::Node, &mut patched(json!({})), Some(&first)).is_err());
    }

    #[test]
    fn other_mounts_and_variables_are_allowed() {
        let mounts = json!([{"name": "data", "mountPath": "/database"}]);
        let mut template = patched(json!({"volumeMounts": mounts, "envFrom": []}));
        protect(Component::Node, &mut template, None).unwrap();
        assert_eq!(template["spec"]["containers"][0]["env"][0]["value"], "/data");
    }
}
