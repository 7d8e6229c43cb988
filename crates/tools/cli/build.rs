//! Embeds the commit in the binary, for `slotward --version`, and selects linker options.
//!
//! Only optimised builds query git: a development build would otherwise be recompiled after every
//! commit.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Environment variable that supplies the commit when there is no git history, as in image and
/// package builds.
const COMMIT_ENV_VAR: &str = "BUILD_COMMIT";
/// Environment variable that repeats the flags of `cargo rustc`, which a build script cannot see.
const LINK_FLAGS_ENV_VAR: &str = "LINK_FLAGS";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed={COMMIT_ENV_VAR}");
    println!("cargo::rerun-if-env-changed={LINK_FLAGS_ENV_VAR}");
    let version = env::var("CARGO_PKG_VERSION").unwrap_or_default();
    let from_env = env::var(COMMIT_ENV_VAR).ok().filter(|commit| !commit.is_empty());
    let is_optimised = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit = from_env.or_else(|| is_optimised.then(commit_from_git).flatten());
    let commit = commit.map(|commit| format!(" ({commit})")).unwrap_or_default();
    println!("cargo::rustc-env=VERSION_AND_COMMIT={version}{commit}");
    // The loader reads every relocation at startup. Packed, they take 40 KB instead of 3 MB.
    if supports_packed_relocations() {
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
}

/// Whether the binary is linked against this host's glibc, and that is 2.36 or later. Packages are
/// linked against an older one, through a sysroot. Linkers for other architectures may lack the
/// option.
fn supports_packed_relocations() -> bool {
    let is = |name, value| env::var(name).is_ok_and(|actual| actual == value);
    let is_native = ["HOST", "TARGET"].iter().all(|name| is(name, "x86_64-unknown-linux-gnu"));
    let has_sysroot = ["CARGO_ENCODED_RUSTFLAGS", LINK_FLAGS_ENV_VAR]
        .iter()
        .any(|name| env::var(name).is_ok_and(|flags| flags.contains("--sysroot")));
    is_native && !has_sysroot && glibc_version() >= Some((2, 36))
}

fn glibc_version() -> Option<(u32, u32)> {
    let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let mut numbers = text.trim().strip_prefix("glibc ")?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// Returns the checked-out commit and its date.
fn commit_from_git() -> Option<String> {
    let root =
        Path::new(&env::var("CARGO_MANIFEST_DIR").ok()?).join("../../..").canonicalize().ok()?;
    let git = |arguments: &[&str]| {
        let output = Command::new("git").arg("-C").arg(&root).args(arguments).output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?.trim().to_owned();
        (output.status.success() && !text.is_empty()).then_some(text)
    };
    // Unpacked sources may be inside an unrelated repository.
    if PathBuf::from(git(&["rev-parse", "--show-toplevel"])?).canonicalize().ok()? != root {
        return None;
    }
    // The reflog grows with every commit and branch switch. Watch it only if it exists: a missing
    // file makes cargo rebuild every time.
    let reflog = root.join(git(&["rev-parse", "--git-path", "logs/HEAD"])?);
    if reflog.exists() {
        println!("cargo::rerun-if-changed={}", reflog.display());
    }
    git(&["log", "-1", "--abbrev=12", "--format=%h %cs"])
}
