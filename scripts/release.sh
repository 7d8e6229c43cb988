#!/bin/sh
# Builds release artifacts from a tag: packages, archive, chart, checksums and notes. Does not publish them.
#
#     scripts/release.sh v0.4.0 [DIR]      by default target/release-v0.4.0
#
# Uses the tagged sources, not the work tree. Set BINARY to reuse a binary built from the tag.
set -eu
cd "$(dirname "$0")/.."

refuse() { echo "release: $*" >&2 && exit 1; }

tag=${1:-}
version=${tag#v}
git rev-parse -q --verify "refs/tags/$tag" >/dev/null || refuse "there is no tag '$tag'; create it first, for example: git tag v0.4.0"
out=$(realpath -m "${2:-target/release-$tag}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git -c advice.detachedHead=false clone -q --branch "$tag" . "$work"

# says FILE LINE: fails unless the tagged file contains exactly this line.
says() { grep -qxF "$2" "$work/$1" || refuse "$1 of $tag lacks the line '$2'"; }
says Cargo.toml "version = \"$version\""
for chart in deploy/helm/*/Chart.yaml; do
    says "$chart" "version: $version"
    says "$chart" "appVersion: $version"
done
says CHANGELOG.md "## $version"
[ -f "$work/tests/persistence/releases/$version.tar.gz" ] ||
    refuse "$tag has no upgrade test fixtures; create them with tests/persistence/released.py $version"

make -s -C "$work" package BINARY="${BINARY:+$(realpath "$BINARY")}"
mkdir -p "$out"
cp "$work"/target/package/* "$out"
awk -v title="## $version" '/^## / { on = $0 == title; next } on' "$work/CHANGELOG.md" >"$out/NOTES.md"
git -C "$work" archive --prefix=slotward/ -o "$out/slotward-chart-$version.tgz" HEAD:deploy/helm/slotward
(cd "$out" && sha256sum "slotward-chart-$version.tgz" >>SHA256SUMS)
echo "release: $version is in $out"
