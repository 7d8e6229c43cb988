//! Generates the table of embedded web assets, so that adding an asset only takes adding its file.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// File extensions to serve. Other files, such as licences, are not served.
const ASSET_EXTENSIONS: &[&str] = &["html", "css", "js", "json", "svg", "png", "webmanifest"];

fn main() -> io::Result<()> {
    let root = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default()).join("page");
    println!("cargo::rerun-if-changed=page");
    println!("cargo::rerun-if-changed=build.rs");
    let mut paths = Vec::new();
    collect_assets(&root, &mut paths)?;
    paths.sort();
    let mut table = "&[\n".to_owned();
    for path in paths {
        let name = path.strip_prefix(&root).unwrap_or(&path);
        let _ = writeln!(table, "    ({name:?}, include_bytes!({path:?})),");
    }
    table.push_str("]\n");
    let out = PathBuf::from(env::var_os("OUT_DIR").unwrap_or_default());
    fs::write(out.join("files.rs"), table)
}

fn collect_assets(folder: &Path, paths: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let extension =
            path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
        if path.is_dir() {
            collect_assets(&path, paths)?;
        } else if ASSET_EXTENSIONS.contains(&extension) {
            paths.push(path);
        }
    }
    Ok(())
}
