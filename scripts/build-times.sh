#!/bin/bash
# Builds from scratch as `make up` does, and lists the crates by their CPU time, including that of their C code.
#
#     scripts/build-times.sh [CARGO ARGUMENTS]      by default: build --release --locked -p slotward
set -eu

# Cargo and the build scripts run the compilers through this script.
if [ -n "${BUILD_TIMES:-}" ]; then
    TIMEFORMAT="${CARGO_PKG_NAME:-cargo} %U %S"
    { time "$@" 2>&3; } 3>&2 2>>"$BUILD_TIMES"
    exit
fi

script=$(realpath "$0")
cd "$(dirname "$0")/.."
[ $# -gt 0 ] || set -- build --release --locked -p slotward
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
printf '#!/bin/sh\nexec "%s" %s "$@"\n' "$script" "${CC:-cc}" >"$work/timed-cc"
chmod +x "$work/timed-cc"

TIMEFORMAT="in total: %U s user, %S s system, %R s elapsed"
time {
    BUILD_TIMES=$work/times RUSTC_WRAPPER=$script CC=$work/timed-cc CARGO_TARGET_DIR=$work/target cargo "$@"
    awk '{ seconds[$1] += $2 + $3 } END { for (name in seconds) printf "%7.1f s  %s\n", seconds[name], name }' \
        "$work/times" | sort -n
}
