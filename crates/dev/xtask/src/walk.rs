//! Repository file traversal.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// The root of the repository.
///
/// Cargo sets the variable for each run. The value at compile time would name another checkout if
/// `target` was copied or restored from a cache, and that checkout would be tested instead.
pub(crate) fn root() -> PathBuf {
    let here = env::var_os("CARGO_MANIFEST_DIR").expect("xtask is run through `cargo xtask`");
    let here = Path::new(&here);
    here.ancestors().nth(3).unwrap_or(here).to_owned()
}

/// A text file: its `/`-separated path relative to the root, and its contents.
pub(crate) struct SourceFile {
    pub(crate) path: String,
    pub(crate) text: String,
}

/// Directories without handwritten sources.
const IGNORED_DIRS: &[&str] = &["target", "generated", "node_modules", "__pycache__"];

/// Returns all files under `folder` with one of these suffixes, sorted by path.
pub(crate) fn files(folder: &str, suffixes: &[&str]) -> Result<Vec<SourceFile>, String> {
    let root = root();
    let mut found = Vec::new();
    collect(&root, &root.join(folder), suffixes, &mut found)?;
    found.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(found)
}

fn collect(
    root: &Path,
    folder: &Path,
    suffixes: &[&str],
    found: &mut Vec<SourceFile>,
) -> Result<(), String> {
    let format_error = |path: &Path, error: std::io::Error| format!("{}: {error}", path.display());
    let Ok(entries) = fs::read_dir(folder) else { return Ok(()) };
    for entry in entries {
        let path = entry.map_err(|error| format_error(folder, error))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            if !name.starts_with('.')
                && path != root.join("data")
                && !IGNORED_DIRS.contains(&name.as_str())
            {
                collect(root, &path, suffixes, found)?;
            }
        } else if suffixes.iter().any(|suffix| name.ends_with(suffix)) {
            let text = fs::read_to_string(&path).map_err(|error| format_error(&path, error))?;
            let relative = path.strip_prefix(root).unwrap_or(&path);
            found.push(SourceFile { path: relative.to_string_lossy().replace('\\', "/"), text });
        }
    }
    Ok(())
}
