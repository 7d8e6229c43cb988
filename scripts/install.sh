#!/bin/sh
# Installs the missing prerequisites of the named parts (see the end of this file) from apt, pip, npm and conda-forge.
# Never starts or enables a service.
set -eu
cd "$(dirname "$0")/.."
# As in the Makefile; see newer_node.
PATH="$PWD/.venv/node/bin:$PATH"

say() { echo "install: $*" >&2; }

missing=""

# need COMMAND PACKAGE: queues the package for installation if the command is missing.
need() {
    command -v "$1" >/dev/null 2>&1 || missing="$missing $2"
}

apt_install() {
    [ -n "$missing" ] || return 0
    if ! command -v apt-get >/dev/null 2>&1 || [ "$(id -u)" != 0 ]; then
        say "missing:$missing. Install them, or run this as root on Debian."
        exit 1
    fi
    say "installing$missing"
    keep_services_off
    apt-get update -qq
    # shellcheck disable=SC2086  # word splitting is intended
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $missing >/dev/null
    let_services_be
    missing=""
}

policy=/usr/sbin/policy-rc.d
policy_is_ours=no

# Debian starts services on installation unless policy-rc.d forbids it.
keep_services_off() {
    [ -e "$policy" ] && return 0
    printf '#!/bin/sh\nexit 101\n' >"$policy"
    chmod +x "$policy"
    policy_is_ours=yes
    trap let_services_be EXIT
}

let_services_be() {
    if [ "$policy_is_ours" = yes ]; then
        rm -f "$policy"
        policy_is_ours=no
    fi
    case "$missing" in *redis-server*)
        if command -v systemctl >/dev/null 2>&1; then
            systemctl disable redis-server >/dev/null 2>&1 || true
        fi ;;
    esac
}

need_build() {
    need cc build-essential
    if ! command -v cargo >/dev/null 2>&1; then
        say "cargo is missing: install Rust 1.100 or newer (rustup.rs)"
        exit 1
    fi
}

need_test() {
    need redis-cli redis-tools
    need redis-server redis-server
    need age age
    need openssl openssl
    python3 -c 'import ensurepip, venv' >/dev/null 2>&1 || missing="$missing python3-venv"
}

need_test_all() {
    need git git
    need node nodejs
    need npm npm
    need ip iproute2
    need shellcheck shellcheck
    need faketime faketime
    need socat socat
    need docker-compose docker-compose
    [ -n "${CHROMIUM:-}" ] || command -v google-chrome >/dev/null 2>&1 || need chromium "chromium fonts-liberation"
}

# venv REQUIREMENTS: installs the requirements into .venv if the file has changed.
venv() {
    [ -x .venv/bin/python ] || python3 -m venv .venv
    stamp=".venv/$(basename "$1").installed"
    if ! cmp -s "$1" "$stamp"; then
        say "installing Python packages of $1"
        .venv/bin/python -m pip install -q --disable-pip-version-check -r "$1"
        cp "$1" "$stamp"
    fi
}

# The console's checks and the tests' clients need Node.js 26, and Debian 12 has 18.
newer_node() {
    oldest=v26.0.0
    [ "$(printf '%s\n' "$oldest" "$(node --version)" | sort -V | head -n 1)" != "$oldest" ] || return 0
    if ! command -v micromamba >/dev/null 2>&1; then
        say "Node.js $(node --version) is too old: install $oldest or newer (nodejs.org), or micromamba"
        exit 1
    fi
    say "installing Node.js 26"
    micromamba create -y -q -p "$PWD/.venv/node" -c conda-forge nodejs=26 >/dev/null
    hash -r
}

node_modules() {
    if ! cmp -s tests/support/node/package.json tests/support/node/node_modules/.installed; then
        say "installing Node packages of tests/support/node"
        npm install --prefix tests/support/node --no-package-lock --no-audit --no-fund --loglevel=error >/dev/null
        cp tests/support/node/package.json tests/support/node/node_modules/.installed
    fi
}

# Installs the console's lint and test tools from its lock file.
page_modules() {
    if ! cmp -s crates/access/console/package-lock.json crates/access/console/node_modules/.installed; then
        say "installing Node packages of crates/access/console"
        npm ci --prefix crates/access/console --no-audit --no-fund --loglevel=error >/dev/null
        cp crates/access/console/package-lock.json crates/access/console/node_modules/.installed
    fi
}

need_module_sdk() {
    ls /usr/lib/llvm-*/lib/libclang.so* >/dev/null 2>&1 || [ -n "${LIBCLANG_PATH:-}" ] || need clang libclang-dev
}

need_page() {
    need node nodejs
    need npm npm
}

# Only the tools of Rust's own LLVM can read its profiles.
llvm_tools() {
    [ -x "$(rustc --print target-libdir)/../bin/llvm-profdata" ] || rustup component add llvm-tools
}

need_ship() {
    llvm_tools
    need redis-benchmark redis-tools
    need openssl openssl
}

need_far() {
    # These add latency between network namespaces without kernel support.
    need vde_switch vde-switch
    need wirefilter vde-wirefilter
}

need_package() {
    need dpkg-shlibdeps dpkg-dev
    need rpmbuild rpm
    need debootstrap debootstrap
    need python3 python3
}

need_testbed() {
    need debootstrap debootstrap
    need iptables iptables
    need ip iproute2
}

need_test_package() {
    need lintian lintian
}

# The reference Redis for tests. Without it, they use the older one in .venv.
newest_redis() {
    if [ -x .venv/redis/bin/redis-server ] || ! command -v micromamba >/dev/null 2>&1; then return; fi
    say "installing Redis 8.8"
    micromamba create -y -q -p "$PWD/.venv/redis" -c conda-forge redis-server=8.8.0 >/dev/null ||
        say "Redis 8.8 is not available: tests compare with 8.2"
}

# Prefer the conda-forge binary: building from source takes minutes.
cargo_deny() {
    [ ! -x .venv/deny/bin/cargo-deny ] || return 0
    say "installing cargo-deny"
    micromamba create -y -q -p "$PWD/.venv/deny" -c conda-forge cargo-deny=0.19.0 >/dev/null 2>&1 ||
        cargo install --quiet --locked --debug --root .venv/deny cargo-deny@0.19.0
}

# Debian 12 has no actionlint; conda-forge does.
actionlint_tool() {
    if command -v actionlint >/dev/null 2>&1 || [ -x .venv/actionlint/bin/actionlint ]; then return; fi
    if ! command -v micromamba >/dev/null 2>&1; then
        say "make test-all will fail: install actionlint or micromamba"
        return
    fi
    say "installing actionlint"
    micromamba create -y -q -p "$PWD/.venv/actionlint" -c conda-forge actionlint >/dev/null
}

# The source archive of redis-py has its tests.
client_suite() {
    suite=target/redis-py
    [ ! -e $suite/installed ] || return 0
    say "installing the redis-py test suite"
    python3 -m venv $suite/venv
    $suite/venv/bin/pip download -q --no-deps --no-binary redis -d $suite "$(grep ^redis== tests/requirements.txt)"
    mkdir -p $suite/source
    tar -xzf $suite/redis-*.tar.gz -C $suite/source --strip-components 1
    $suite/venv/bin/pip install -q -r $suite/source/dev_requirements.txt celery==5.5.3 django==5.2.7
    touch $suite/installed
}

# Of the libraries that tests/long/libraries is for, Debian has only go-redis, and only in unstable. Its packages are
# plain source, so they are unpacked with an apt configuration of their own, and the system stays as it is.
library_drivers() {
    libraries=$PWD/target/libraries
    if [ ! -e "$libraries/installed" ]; then
        if ! command -v micromamba >/dev/null 2>&1; then
            say "Go comes from conda-forge: install micromamba"
            exit 1
        fi
        say "installing Go and go-redis"
        micromamba create -y -q -p "$libraries/go" -c conda-forge go-nocgo >/dev/null
        mkdir -p "$libraries/apt/partial"
        (
            cd "$libraries/apt"
            keyring=/usr/share/keyrings/debian-archive-keyring.gpg
            mirror=$(apt-get indextargets --format "\$(REPO_URI)" "Label: Debian" | head -n 1)
            echo "deb [signed-by=$keyring] ${mirror:?run apt-get update first} unstable main" >../sources.list
            set -- -qq -o Dir::Etc::SourceList="$libraries/sources.list" -o Dir::Etc::SourceParts=/dev/null \
                -o Dir::State::Lists="$PWD" -o Dir::Cache="$PWD" -o APT::Sandbox::User="$(id -un)"
            apt-get "$@" update
            apt-get "$@" download golang-github-redis-go-redis-dev golang-github-cespare-xxhash-v2-dev \
                golang-github-dgryski-go-rendezvous-dev
            for package in *.deb; do dpkg -x "$package" ..; done
        )
        rm -r "$libraries/apt"
        touch "$libraries/installed"
    fi
    # Without modules, Go resolves an import of .../v9 only for a package in GOPATH that has a go.mod.
    driver=$libraries/usr/share/gocode/src/driver
    rm -rf "$driver"
    cp -r tests/long/libraries/go "$driver"
    echo "module driver" >"$driver/go.mod"
    GO111MODULE=off CGO_ENABLED=0 GOPATH="$libraries/usr/share/gocode" \
        "$libraries/go/bin/go" build -gcflags=-lang=go1.22 -o "$libraries/drivers/go-redis" driver
}

# The libraries of bench/applications.
applications() {
    need node nodejs
    need npm npm
    python3 -c 'import ensurepip, venv' >/dev/null 2>&1 || missing="$missing python3-venv"
    apt_install
    libraries=target/applications
    set -- bench/applications/package.json bench/applications/requirements.txt
    if cat "$@" | cmp -s - $libraries/installed; then return; fi
    say "installing BullMQ, Celery and Django"
    python3 -m venv $libraries/venv
    $libraries/venv/bin/pip install -q --disable-pip-version-check -r "$2"
    cp "$1" $libraries
    npm install --prefix $libraries --no-package-lock --no-audit --no-fund --loglevel=error >/dev/null
    cat "$@" >$libraries/installed
}

s3_servers() {
    [ ! -x .venv/s3/bin/minio ] || return 0
    if ! command -v micromamba >/dev/null 2>&1; then
        say "MinIO and SeaweedFS come from conda-forge: install micromamba"
        exit 1
    fi
    say "installing MinIO and SeaweedFS"
    micromamba create -y -q -p "$PWD/.venv/s3" -c conda-forge minio-server seaweedfs >/dev/null
}

# Debian has no Helm; conda-forge does.
helm_tool() {
    if command -v helm >/dev/null 2>&1 || [ -x .venv/helm/bin/helm ]; then return; fi
    if ! command -v micromamba >/dev/null 2>&1; then
        say "the chart's tests will be skipped: install helm (helm.sh) or micromamba"
        return
    fi
    say "installing helm"
    micromamba create -y -q -p "$PWD/.venv/helm" -c conda-forge kubernetes-helm >/dev/null
}

# unpack COMMAND PACKAGE: extracts a Debian package into .venv/tools. Installing it would enable its service.
unpack() {
    if command -v "$1" >/dev/null 2>&1 || [ -x ".venv/tools/usr/bin/$1" ]; then return; fi
    say "unpacking $2"
    mkdir -p .venv/tools
    (
        cd .venv/tools
        apt-get download -qq "$2" 2>/dev/null || { apt-get update -qq && apt-get download -qq "$2"; }
        dpkg -x "$2"_*.deb .
        rm "$2"_*.deb
    )
}

# What the files in tests/quick.txt need.
test_tools() {
    need_test
    apt_install
    venv tests/requirements.txt
    newest_redis
    # One of its crates has the C header for modules.
    cargo fetch --quiet --locked --manifest-path examples/modules/rust/Cargo.toml
}

all_test_tools() {
    need_test_all
    test_tools
    venv tests/requirements-all.txt
    cargo_deny
    actionlint_tool
    helm_tool
    unpack promtool prometheus
    unpack prometheus-redis-exporter prometheus-redis-exporter
    newer_node
    node_modules
    page_modules
}

for part in "$@"; do
    case "$part" in
    build) need_build && apt_install ;;
    ship) need_ship && apt_install ;;
    far) need_far && apt_install ;;
    module-sdk) need_module_sdk && apt_install ;;
    haproxy) need haproxy haproxy && apt_install ;;
    package) need_package && apt_install ;;
    test-package) need_test_package && apt_install ;;
    testbed) need_testbed && apt_install ;;
    clients) client_suite ;;
    libraries) library_drivers ;;
    applications) applications ;;
    s3) s3_servers ;;
    advisories) cargo_deny ;;
    page) need_page && apt_install && newer_node && page_modules ;;
    test) test_tools ;;
    test-all) all_test_tools ;;
    coverage) llvm_tools ;;
    *) say "unknown part: $part" && exit 1 ;;
    esac
done
