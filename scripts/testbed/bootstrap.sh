#!/bin/sh
# Creates the files of a base image, for engines that cannot pull one: bootstrap.sh DIRECTORY PACKAGE,...
set -eu
mirror=$(apt-get download --print-uris hostname | sed -E "s/^'(.*)\/pool\/.*/\1/")
rm -rf --one-file-system "$1"
# debootstrap mounts /proc and /sys, and leaves them mounted if it is interrupted.
unshare --mount debootstrap --variant=minbase --include="$2" bookworm "$1" "$mirror" >/dev/null
# The Dockerfile creates this user itself, and finds its packages installed.
chroot "$1" userdel redis
: >"$1/etc/apt/sources.list"
rm -f "$1"/var/cache/apt/archives/*.deb
