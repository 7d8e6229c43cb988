//! Compiles the part of the ABI that Rust cannot declare.

fn main() {
    println!("cargo::rerun-if-changed=src/api/shim.c");
    cc::Build::new().file("src/api/shim.c").compile("slotward_module_shim");
}
