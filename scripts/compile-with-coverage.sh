#!/bin/sh
# Cargo's RUSTC_WORKSPACE_WRAPPER in `make coverage`: compiles one of our crates with coverage counters.
#
# Relocatable counters can be mapped into the profile, which keeps them if a test kills the process.
exec "$@" -C instrument-coverage -C llvm-args=-runtime-counter-relocation
