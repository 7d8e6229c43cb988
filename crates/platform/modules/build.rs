//! Compiles the part of the ABI that Rust cannot declare.

fn main() {
    println!("cargo::rerun-if-changed=src/api/shim.c");
    println!("cargo::rerun-if-changed=src/unwind.c");
    cc::Build::new().files(["src/api/shim.c", "src/unwind.c"]).compile("slotward_module_shim");
}
