//! Writes the code that `build.rs` generates from `/proto` to `crates/platform/proto/src/generated`.
//!
//! That code is committed, so that building the product needs no Protocol Buffers compiler. This
//! crate depends on no other of ours, so it still works while they do not match the protocols.
//!
//! **Invariant:** the committed code is current; a test compares it.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

/// File names and their contents.
const GENERATED: &[(&str, &str)] = &[
    ("control.rs", include_str!(concat!(env!("OUT_DIR"), "/slotward.control.v1.rs"))),
    ("raft.rs", include_str!(concat!(env!("OUT_DIR"), "/slotward.raft.v1.rs"))),
];

fn main() -> io::Result<()> {
    for (name, code) in GENERATED {
        fs::write(committed_path(name)?, code)?;
    }
    Ok(())
}

fn committed_path(name: &str) -> io::Result<PathBuf> {
    let manifest_dir = env::var_os("CARGO_MANIFEST_DIR")
        .ok_or_else(|| io::Error::other("run this program with `cargo xtask proto`"))?;
    Ok(Path::new(&manifest_dir).join("../../platform/proto/src/generated").join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_code_is_current() {
        for (name, code) in GENERATED {
            let committed = fs::read_to_string(committed_path(name).unwrap()).unwrap();
            assert!(committed == *code, "{name} is out of date: run `cargo xtask proto`");
        }
    }
}
