#!/bin/sh
# Prints the flags with which rustc links against the C library of Debian 11, glibc 2.31. A program then runs there and
# on every newer system. The library is fetched once, into target/old-libc; that needs debootstrap and root.
set -eu
cd "$(dirname "$0")/.."

root=$PWD/target/old-libc
if [ ! -e "$root/.complete" ]; then
    mkdir -p "$root/packages"
    debootstrap --download-only --variant=minbase --include=libc6-dev --cache-dir="$root/packages" bullseye \
        "$root/download" >&2
    for package in libc6 libc6-dev libgcc-s1; do dpkg-deb -x "$root/packages/${package}_"*.deb "$root"; done
    # Links that begin at / would lead to this machine's libraries.
    find "$root"/lib* "$root/usr" -type l -lname '/*' | while read -r link; do
        ln -sfr "$root$(readlink "$link")" "$link"
    done
    touch "$root/.complete"
fi
libraries=lib/$(cc -dumpmachine)
echo "-Clink-arg=--sysroot=$root -Clink-arg=-B$root/usr/$libraries -Lnative=$root/usr/$libraries -Lnative=$root/$libraries"
