#!/bin/bash
# Cargo's RUSTC_WORKSPACE_WRAPPER in `cargo xtask`: compiles one of our crates with clippy, then checks its
# documentation with rustdoc. rustdoc's warnings are errors, and CLIPPY_ARGS makes clippy's errors too.
#
# `cargo doc` cannot use the results of `cargo clippy`, so it would check each of our crates once more.
set -eu

clippy-driver "$@"

# rustdoc takes the compiler's arguments, except for those that name the outputs or native libraries.
shift
arguments=()
source=""
while [ $# -gt 0 ]; do
    case "$1" in
    --test) exit 0 ;;
    --emit=*) ;;
    -l) shift ;;
    --out-dir) out_dir=$2 && shift ;;
    *src/lib.rs | *src/main.rs) source=$1 ;;
    *) arguments+=("$1") ;;
    esac
    shift
done
# Build scripts, examples and Cargo's queries of the compiler have no documentation.
[ -n "$source" ] || exit 0

pages=$(mktemp -d "$out_dir/rustdoc.tmp.XXXXXX")
trap 'rm -rf "$pages"' EXIT
rustdoc "$source" "${arguments[@]}" --document-private-items --deny warnings --out-dir "$pages"
