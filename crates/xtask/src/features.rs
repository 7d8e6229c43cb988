//! Limits the files of the node that mention a feature, so that it enters through a few interfaces
//! instead of conditionals everywhere.

use crate::edges::crate_of;
use crate::walk::SourceFile;

/// The limit for each feature, outside its own modules.
const FILES_MAX: usize = 15;

struct Feature {
    name: &'static str,
    /// Parts of the paths of its own modules.
    modules: &'static [&'static str],
    /// What counts as a mention, in code or in a comment, in any case.
    words: &'static [&'static str],
}

const FEATURES: &[Feature] = &[
    Feature { name: "the tier", modules: &["/tier/", "/tier.rs"], words: &["tier", "offload"] },
    Feature {
        name: "active regions",
        modules: &["/active.rs", "/regions/outbox.rs", "/regions/reads.rs", "/node-regions/"],
        words: &[
            "active region",
            "active_region",
            "active-active",
            "active::",
            "regions.active",
            "mode::active",
            "crdt",
            "mergeable",
            "record_changes",
            "records_changes",
        ],
    },
];

/// Reports the features that too many files mention.
pub(crate) fn check(files: &[SourceFile]) -> Vec<String> {
    let mut errors = Vec::new();
    for feature in FEATURES {
        let mentioning = files.iter().filter(|file| is_in_node(file) && mentions(file, feature));
        let paths: Vec<&str> = mentioning.map(|file| file.path.as_str()).collect();
        if paths.len() > FILES_MAX {
            errors.push(format!(
                "more than {FILES_MAX} files mention {}: {}",
                feature.name,
                paths.join(", ")
            ));
        }
    }
    errors
}

fn is_in_node(file: &SourceFile) -> bool {
    let name = crate_of(&file.path).unwrap_or_default();
    name.starts_with("node") || name == "indexer" || name == "server"
}

fn mentions(file: &SourceFile, feature: &Feature) -> bool {
    if feature.modules.iter().any(|module| file.path.contains(module)) {
        return false;
    }
    let text = file.text.to_lowercase();
    let is_declaration = |line: &str| line.trim_start_matches("pub ").starts_with("mod ");
    let mut lines = text.lines().filter(|line| !is_declaration(line));
    lines.any(|line| feature.words.iter().any(|word| line.contains(word)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mentions_outside_the_features_modules_count() {
        let file = |path: &str| SourceFile {
            path: format!("crates/{path}"),
            text: "node.tier()".to_owned(),
        };
        let mut files: Vec<_> =
            (0..FILES_MAX).map(|number| file(&format!("node/src/{number}.rs"))).collect();
        files.extend([file("server/src/tier/mod.rs"), file("keyspace/src/lib.rs")]);
        assert_eq!(check(&files), [""; 0]);
        files.push(file("indexer/src/lib.rs"));
        assert_eq!(check(&files).len(), 1);
    }
}
