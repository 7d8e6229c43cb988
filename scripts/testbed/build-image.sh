#!/bin/bash
# Builds the Dockerfile on a base image with this machine's Rust toolchain and vendored crates.
set -eu
here=$(dirname "$0")
root=${TESTBED_DIR:-target/testbed}/rust
if [ "${1-}" != build ]; then
    "$here/../install.sh" testbed ship
    cargo=$root/usr/local/cargo
    if [ ! -d "$cargo" ]; then
        "$here/bootstrap.sh" "$root" build-essential,ca-certificates,openssl,redis-tools
        cp -a "$(rustc --print sysroot)"/{bin,lib} "$root/usr/local"
        mkdir "$cargo"
    fi
    cargo vendor --locked --respect-source-config "$root/vendor" 2>/dev/null | sed 's|^directory = .*|directory = "/vendor"|' >"$cargo/config.toml"
    exec "$here/run.sh" docker "$0" build
fi
tar -C "$root" -c . | docker import -c 'ENV CARGO_HOME=/usr/local/cargo' - slotward-test-rust
docker build --progress plain --build-arg RUST_IMAGE=slotward-test-rust --build-arg OPTIMISE="${OPTIMISE:-no}" -t slotward:built .
docker run --rm slotward:built sh -c 'redis-server --daemonize yes && sleep 2 && slotward health && slotward --version'
