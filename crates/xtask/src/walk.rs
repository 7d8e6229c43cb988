//! Repository file traversal.

use std::fs;
use std::path::{Path, PathBuf};

/// The root of the repository.
pub(crate) fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).unwrap_or(here).to_owned()
}

/// A text file: its `/`-separated path relative to the root, and its contents.
pub(crate) struct Text {
    pub(crate) path: String,
    pub(crate) text: String,
}

/// Directories without project sources.
const FOREIGN: &[&str] = &["target", "node_modules", "__pycache__"];

/// Returns all files under `folder` with one of these suffixes, sorted by path.
pub(crate) fn files(folder: &str, endings: &[&str]) -> Result<Vec<Text>, String> {
    let root = root();
    let mut found = Vec::new();
    collect(&root, &root.join(folder), endings, &mut found)?;
    found.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(found)
}

fn collect(
    root: &Path,
    folder: &Path,
    endings: &[&str],
    found: &mut Vec<Text>,
) -> Result<(), String> {
    let say = |path: &Path, error: std::io::Error| format!("{}: {error}", path.display());
    let Ok(entries) = fs::read_dir(folder) else { return Ok(()) };
    for entry in entries {
        let path = entry.map_err(|error| say(folder, error))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            if !name.starts_with('.')
                && path != root.join("data")
                && !FOREIGN.contains(&name.as_str())
            {
                collect(root, &path, endings, found)?;
            }
        } else if endings.iter().any(|ending| name.ends_with(ending)) {
            let text = fs::read_to_string(&path).map_err(|error| say(&path, error))?;
            let relative = path.strip_prefix(root).unwrap_or(&path);
            found.push(Text { path: relative.to_string_lossy().replace('\\', "/"), text });
        }
    }
    Ok(())
}
