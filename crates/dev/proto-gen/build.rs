//! Compiles `/proto` with protox: no `protoc` has to be installed.

use std::path::Path;

/// The simulator uses only the messages, and builds without tonic.
const GRPC_ONLY: &str = r#"#[cfg(feature = "grpc")]"#;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Read at run time: the build directory may be copied together with its binaries.
    let root = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("../../../proto");
    println!("cargo::rerun-if-changed={}", root.display());
    let files = protox::compile(["raft.proto", "control.proto"], [&root])?;
    tonic_prost_build::configure()
        .bytes(".slotward.raft.v1")
        .client_mod_attribute(".", GRPC_ONLY)
        .server_mod_attribute(".", GRPC_ONLY)
        .compile_fds(files)?;
    Ok(())
}
