#!/bin/sh
# Prints the rustc flags for linking against glibc 2.31 (Debian 11), so that the binary runs there and on newer systems.
# The library is downloaded once into target/old-libc, which requires debootstrap and root.
set -eu
cd "$(dirname "$0")/.."

root=$PWD/target/old-libc
if [ ! -e "$root/.complete" ]; then
    mkdir -p "$root/packages"
    debootstrap --download-only --variant=minbase --include=libc6-dev --cache-dir="$root/packages" bullseye \
        "$root/download" >&2
    for package in libc6 libc6-dev libgcc-s1; do dpkg-deb -x "$root/packages/${package}_"*.deb "$root"; done
    # Absolute symlinks would resolve to the host's libraries.
    find "$root"/lib* "$root/usr" -type l -lname '/*' | while read -r link; do
        ln -sfr "$root$(readlink "$link")" "$link"
    done
    touch "$root/.complete"
fi
libraries=lib/$(cc -dumpmachine)
echo "-Clink-arg=--sysroot=$root -Clink-arg=-B$root/usr/$libraries -Lnative=$root/usr/$libraries -Lnative=$root/$libraries"
