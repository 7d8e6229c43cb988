#!/bin/sh
# Packages a binary as .deb, .rpm and tarball, with an SBOM and checksums. `make package` uses the binary from `make
# ship`.
#
#     [VERSION=…] scripts/package.sh [BINARY] [DIR]      by default target/slotward-shipped and target/package
#
# The binary must run on this host, because it generates the man pages and completions.
set -eu
cd "$(dirname "$0")/.."

binary=$(realpath "${1:-target/slotward-shipped}")
out=${2:-target/package}
mkdir -p "$out"
out=$(realpath "$out")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

version=${VERSION:-$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)}
# Both package formats reserve the hyphen, and sort 1.0.0~dev before 1.0.0.
version=$(echo "$version" | tr - '~')
summary="Redis-compatible in-memory datastore with clusters and sentinels"
description="Slotward is a replacement for Redis, Redis Cluster and Redis Sentinel:
clients, tools, configuration files and dump files keep working. Nodes and
sentinels are one program, which also forms, changes and backs up clusters."
# Use the commit's timestamp for reproducible packages.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
case $(od -An -tx1 -j18 -N1 "$binary" | tr -d ' ') in
3e) machine=x86_64 debian=amd64 ;;
b7) machine=aarch64 debian=arm64 ;;
*) echo "$binary is not an x86-64 or AArch64 executable" >&2 && exit 1 ;;
esac
name=slotward-$version-$machine-linux

# put MODE FILE PATH: adds a file to the package, creating parent directories.
put() { install -D -m "$1" "$2" "$tree$3"; }

# Files common to all package formats.
tree=$work/slotward
put 755 "$binary" /usr/bin/slotward
# Debug symbols are shipped separately.
objcopy --only-keep-debug --compress-debug-sections "$binary" "$out/$name.debug"
strip --strip-unneeded "$tree/usr/bin/slotward"
objcopy --add-gnu-debuglink="$out/$name.debug" "$tree/usr/bin/slotward"

mkdir "$work/man"
"$binary" man-pages "$work/man"
for page in "$work"/man/*; do
    gzip -9n "$page"
    put 644 "$page.gz" "/usr/share/man/man1/$(basename "$page").gz"
done
completion() { "$binary" completions "$1" >"$work/script" && put 644 "$work/script" "$2"; }
completion bash /usr/share/bash-completion/completions/slotward
completion fish /usr/share/fish/vendor_completions.d/slotward.fish
# Debian's zsh reads the first directory; other distributions use the second.
completion zsh /usr/share/zsh/vendor-completions/_slotward
completion zsh /usr/share/zsh/site-functions/_slotward

for unit in deploy/systemd/*.service; do put 644 "$unit" "/usr/lib/systemd/system/$(basename "$unit")"; done
put 644 deploy/systemd/sysusers.conf /usr/lib/sysusers.d/slotward.conf
put 644 deploy/package/slotward.conf /etc/slotward/slotward.conf
put 644 deploy/package/sentinel.conf /etc/slotward/sentinel.conf
put 644 deploy/package/logrotate /etc/logrotate.d/slotward
for file in deploy/config/*.conf deploy/prometheus/rules.yml; do
    put 644 "$file" "/usr/share/slotward/${file#deploy/}"
done
for page in docs/README.md docs/*/* ./*.md; do put 644 "$page" "/usr/share/doc/slotward/${page#./}"; done
python3 scripts/components.py "$work"
gzip -9n "$work/THIRD-PARTY-LICENSES"
put 644 "$work/THIRD-PARTY-LICENSES.gz" /usr/share/doc/slotward/THIRD-PARTY-LICENSES.gz
cp "$work/sbom.cdx.json" "$out/$name.cdx.json"

# The redis-* symlinks are a separate package, because they conflict with Debian's redis-server.
compat=$work/slotward-redis-compat
mkdir -p "$compat/usr/bin" "$compat/usr/share/man/man1"
for role in server sentinel; do
    ln -s slotward "$compat/usr/bin/redis-$role"
    ln -s "slotward-$role.1.gz" "$compat/usr/share/man/man1/redis-$role.1.gz"
done

tarball() {
    top=$work/$name
    mkdir "$top"
    cp -a "$tree/usr/." "$tree/etc" "$top"
    cp LICENSE "$top"
    # The tarball is unpacked into /usr/local. The units still read their configuration from /etc.
    sed -i 's|/usr/bin/slotward|/usr/local/bin/slotward|; s|/usr/share/|/usr/local/share/|' "$top"/lib/systemd/system/*.service
    tar -C "$work" --owner=0 --group=0 --sort=name --mtime="@$SOURCE_DATE_EPOCH" -czf "$out/$name.tar.gz" "$name"
}

# control NAME LINES: writes the Debian metadata and builds the package.
control() {
    mkdir -p "$work/$1/DEBIAN"
    {
        printf 'Package: %s\nVersion: %s\nArchitecture: %s\n' "$1" "$version" "$debian"
        printf 'Maintainer: %s\nSection: database\nPriority: optional\n' "$maintainer"
        printf 'Installed-Size: %s\n%s\n' "$(du -sk --exclude=DEBIAN "$work/$1" | cut -f1)" "$2"
    } >"$work/$1/DEBIAN/control"
    documents=$work/$1/usr/share/doc/$1
    mkdir -p "$documents"
    {
        printf 'Format: https://www.debian.org/doc/packaging-manuals/copyright-format/1.0/\n\nFiles: *\n'
        printf '%s\n' "$(sed -n 's/^Copyright (c)/Copyright:/p' LICENSE)"
        printf 'License: BSD-3-Clause\n%s\n' "$(sed -n '5,$p' LICENSE | sed 's/^$/./; s/^/ /')"
    } >"$documents/copyright"
    {
        printf 'slotward (%s) stable; urgency=medium\n\n  * See CHANGELOG.md for the changes in this version.\n\n' "$version"
        printf ' -- %s  %s\n' "$maintainer" "$(date -Rud "@$SOURCE_DATE_EPOCH")"
    } | gzip -9n >"$documents/changelog.gz"
    (cd "$work/$1" && find usr etc -type f 2>/dev/null | LC_ALL=C sort | xargs md5sum >DEBIAN/md5sums)
    dpkg-deb --root-owner-group --build "$work/$1" "$out/${1}_${version}_$debian.deb" >/dev/null
}

deb() {
    # The packager, from the same variables that Debian's tools use.
    maintainer="${DEBFULLNAME:-$(git config user.name || id -un)} <${DEBEMAIL:-$(git config user.email || hostname -f)}>"
    mkdir -p "$tree/DEBIAN" "$work/shlibdeps/debian"
    for script in after-install:postinst before-remove:prerm after-remove:postrm; do
        install -m 755 "deploy/package/${script%:*}.sh" "$tree/DEBIAN/${script#*:}"
    done
    (cd "$tree" && find etc -type f | sed 's|^|/|' | LC_ALL=C sort) >"$tree/DEBIAN/conffiles"
    printf '%s\n' "# The crate unsafe-libyaml is a Rust port of libyaml, with the same messages." \
        "slotward: embedded-library libyaml [usr/bin/slotward]" >"$work/overrides"
    put 644 "$work/overrides" /usr/share/lintian/overrides/slotward
    touch "$work/shlibdeps/debian/control"
    needs=$(cd "$work/shlibdeps" && dpkg-shlibdeps -O "$tree/usr/bin/slotward" | sed 's/^shlibs:Depends=//')
    control slotward "Depends: $needs, procps, systemd | systemd-standalone-sysusers
Recommends: redis-tools | valkey-tools
Suggests: logrotate
Description: $summary
$(echo "$description" | sed 's/^/ /')"
    control slotward-redis-compat "Depends: slotward (= $version)
Provides: redis-server, redis-sentinel
Conflicts: redis-server, redis-sentinel
Replaces: redis-server, redis-sentinel
Description: Slotward under the names redis-server and redis-sentinel
 For scripts and tools that start redis-server or redis-sentinel by name."
}

rpm() {
    stage=$work/rpm
    mkdir "$stage"
    cp -a "$tree/." "$stage"
    install -D -m 644 LICENSE "$stage/usr/share/licenses/slotward/LICENSE"
    (cd "$stage" && find . -type f | LC_ALL=C sort | sed 's|^\.||; s|^/etc/|%config(noreplace) &|; s|^/usr/share/doc/|%doc &|') \
        >"$stage.files"
    (cd "$compat" && find usr/bin usr/share/man -type l | sed 's|^|/|') >"$stage.compat-files"
    cp -a "$compat/usr/bin" "$compat/usr/share" "$stage/usr"
    rpmbuild -bb --quiet --target "$machine" --define "_topdir $work/rpmbuild" --define "_rpmdir $out" \
        --define "_binary_payload w6.xzdio" \
        --define "_build_name_fmt %%{NAME}-%%{VERSION}-%%{RELEASE}.%%{ARCH}.rpm" \
        --define "stage $stage" --define "scripts $PWD/deploy/package" --define "version $version" \
        --define "summary_line $summary" --define "long_description $description" \
        deploy/package/slotward.spec
}

tarball
rpm
deb
cd "$out"
sha256sum "$name".* ./*"$version"*.deb ./*"$version"*.rpm | sed 's|\./||' >SHA256SUMS
ls -sh1 "$out"
