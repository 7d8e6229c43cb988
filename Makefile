# `make up` and `make test` set up a bare Debian machine that has Rust, Python 3 and root.
# On other systems they use what is installed, and report what is missing.

SLOTWARD := target/release/slotward
PYTHON := PYTHONPATH=$(CURDIR)/tests .venv/bin/python
PYTEST := $(PYTHON) -m pytest --no-header
# scripts/install.sh puts Node.js there if the system's is too old.
export PATH := $(CURDIR)/.venv/node/bin:$(PATH)
# Arm kernels have pages of 4, 16 or 64 KiB. An allocator built for the largest works with all.
ifeq ($(shell uname -m),aarch64)
export JEMALLOC_SYS_WITH_LG_PAGE := 16
endif

.PHONY: help up down status failover check test test-all test-rest tests-only coverage fix fmt docs tidy clean build test-tools bench bench-guards bench-deployments bench-width \
	growth ship package test-rules monitoring test-packages test-upgrade test-clients test-modules test-tier test-s3 conformance torture \
	fuzz asan asan-build soak scenarios drill drill-history far test-regions test-outage test-compose test-kubernetes test-image \
	test-partitions test-checkers test-large test-lifecycle test-extended advisories

help:
	@echo "make up          build, then start a cluster of 6 data nodes and 3 sentinels"
	@echo "make status      show the cluster"
	@echo "make failover    kill a master under writes; FAULT=stop|freeze ROUNDS=n"
	@echo "make down        stop the cluster"
	@echo
	@echo "make test        unit tests and the quick process tests"
	@echo "make test-all    everything that CI runs: make test, then make test-rest"
	@echo "make check       linters and unit tests"
	@echo "make tests-only  process tests; T=tests/cluster ARGS='-m \"not slow\"'"
	@echo "make coverage    line coverage of make test and of all levels"
	@echo "make fix         format, apply clippy's fixes, regenerate code and pages"
	@echo
	@echo "make ship        the optimized binary, target/slotward-shipped"
	@echo "make package     .deb, .rpm and archive, in target/package"
	@echo "make bench       CPU time per command; bench-NAME runs others (bench/README.md)"
	@echo
	@echo "Long suites (tests/README.md): scenarios torture conformance soak fuzz asan drill far"
	@echo "  drill-history monitoring test-upgrade test-clients test-s3 test-packages test-partitions test-checkers"
	@echo "  test-modules test-tier test-large test-regions test-outage test-compose test-kubernetes test-image"
	@echo "  test-lifecycle test-extended advisories"

# A local cluster

build:
	@scripts/install.sh build
	cargo build --release --locked -p slotward

up: build
	@$(SLOTWARD) cluster up

down:
	@if [ -x $(SLOTWARD) ]; then $(SLOTWARD) cluster down; else echo "Nothing was built."; fi

status:
	@$(SLOTWARD) cluster status

failover: up
	$(SLOTWARD) drill --fault $(or $(FAULT),kill) --rounds $(or $(ROUNDS),20) $(ARGS)

# Development

test-tools:
	@scripts/install.sh build test-all

test:
	@scripts/install.sh build test
	cargo xtask test

# One after the other, also with `make -j`.
test-all: test
	@$(MAKE) --no-print-directory test-rest

test-rest check fix docs: test-tools
	cargo xtask $@

coverage: test-tools
	@scripts/install.sh coverage
	cargo xtask coverage

test-extended: test-tools
	cargo xtask process-tests tests --level=extended --strict-skips

tests-only: test-tools
	cargo xtask process-tests $(or $(T),tests) $(ARGS)

fmt:
	cargo fmt --all

tidy:
	cargo xtask tidy

clean:
	rm -rf target .venv tests/support/node/node_modules crates/access/console/node_modules

# Releases

ship:
	@scripts/install.sh build ship applications
	scripts/ship.sh

# Packs target/slotward-shipped, or BINARY.
package:
	@scripts/install.sh build package
	$(if $(BINARY),,flags=$$(scripts/old-libc.sh) && $(MAKE) ship LINK_FLAGS="$$flags")
	scripts/package.sh $(BINARY)

# Benchmarks

bench: ship test-tools
	BINARY=$(CURDIR)/target/slotward-shipped $(PYTHON) -m bench cpu $(ARGS)

bench-guards: ship test-tools
	BINARY=$(CURDIR)/target/slotward-shipped $(PYTHON) -m bench guards $(ARGS)

bench-deployments: build test-tools
	@scripts/install.sh applications
	$(PYTHON) -m bench deployments $(ARGS)

# The first one's verdict must not keep the second from running.
bench-width: build test-tools
	$(PYTHON) -m bench width $(ARGS); status=$$?; $(PYTHON) -m bench bulk $(ARGS) && exit $$status

bench-%: build test-tools
	$(PYTHON) -m bench $* $(ARGS)

growth: bench-growth

# Long suites

scenarios: build test-tools
	$(PYTHON) -m scenarios --seed $(or $(SEED),1) $(ARGS)

conformance: build test-tools
	$(PYTHON) -m conformance.runner --seed $(or $(SEED),1) $(ARGS)

torture: build test-tools
	$(PYTHON) -m long.torture --record --minutes $(or $(MINUTES),30) --seed $(or $(SEED),1) $(ARGS)

soak: build test-tools
	cargo xtask soak
	cargo xtask sim --seeds $(or $(SEEDS),10000)
	cargo xtask sim --raft $(or $(SEEDS),10000)
	cargo xtask sim --moves $(or $(SEEDS),10000)
	cargo xtask sim --regions $(or $(SEEDS),20000)
	cargo xtask sim --active $(or $(SEEDS),20000)
	DISCOVERY_ROUNDS=20 $(PYTEST) -q --real-timing tests/sentinel/test_discovery.py
	$(PYTEST) -q -s tests/long/move_kills.py tests/long/interrupted_copies.py
	MAX_PAUSE_MS=900 $(PYTEST) -q -s --real-timing tests/migration/test_clusters.py
	KEYS=1000000 $(PYTEST) -q -s tests/tools/test_transfer.py -k memory
	KEYS=1000000 $(PYTEST) -q tests/tools/test_verify.py
	KEYS=1000000 $(PYTEST) -q tests/tools/test_delete.py -k no_others
	$(PYTHON) -m long.consistency --seed $(or $(SEED),1) --runs $(or $(RUNS),16) --duration 60
	$(PYTHON) -m long.consistency --seed $(or $(SEED),1) --runs $(or $(RUNS),4) --duration 60 --proxy

test-partitions: build test-tools
	@scripts/install.sh haproxy
	$(PYTEST) tests/long/proxy_cuts.py
	$(PYTHON) -m long.consistency --partitions --seed $(or $(SEED),1) --runs $(or $(RUNS),15)
	$(PYTHON) -m long.consistency --partitions --seed $(or $(SEED),16) --runs $(or $(RUNS),15) --workers 12

test-lifecycle: build test-tools
	$(PYTEST) -s tests/long/replace_machines.py
	$(PYTHON) -m long.lifecycle --keep-going --seed $(or $(SEED),1) --walks $(or $(WALKS),30) \
		--procedures $(or $(PROCEDURES),20) --jobs $(or $(JOBS),6) $(ARGS)

test-checkers: test-tools
	SLOTWARD_PLANTED_BUG=LeaseNeverExpires cargo build --locked --target-dir target/planted \
		-p slotward -p slotward-failover --features slotward-failover/plants
	BINARY=$(CURDIR)/target/planted/debug/slotward .venv/bin/python -m pytest -q -s tests/long/planted_lease.py

drill: build test-tools
	ROUNDS=$(or $(ROUNDS),1) $(PYTEST) -s tests/long/drill_netns.py $(if $(T),-k $(T))

drill-history: build test-tools
	$(PYTEST) -s tests/long/history_drill.py

far: build test-tools
	@scripts/install.sh far
	MS=$(or $(MS),150) $(PYTEST) -s tests/long/far_netns.py

test-modules: build test-tools
	@scripts/install.sh module-sdk
	$(PYTEST) tests/long/public_modules.py

OFFLOAD_ALL := env SLOTWARD_TIER_DIR=tier SLOTWARD_TIER_OFFLOAD_ALL=yes SLOTWARD_TIER_VALUE_MIN=0
test-tier: build test-tools
	$(OFFLOAD_ALL) $(PYTEST) tests/commands/test_contexts.py tests/commands/test_routes.py tests/long/test_torture.py
	$(OFFLOAD_ALL) $(PYTHON) -m conformance.runner --commands 100000
	TIER_MEMORY_MIB=128 TIER_DATA_MIB=1024 $(PYTEST) -s tests/tier/test_tier_routes.py

test-large: build test-tools
	$(PYTHON) -m long.large $(ARGS)

test-regions: build test-tools
	@scripts/install.sh far
	$(PYTEST) -s tests/long/regions_netns.py tests/long/active_netns.py $(if $(T),-k $(T))

test-outage: build test-tools
	MINUTES=$(or $(MINUTES),30) $(PYTEST) -s tests/long/active_outage.py

monitoring: build test-tools
	$(PYTEST) -s tests/long/prometheus_drill.py

test-rules: test-tools
	PATH="$$PATH:.venv/tools/usr/bin" promtool test rules deploy/prometheus/tests.yml

test-upgrade: build test-tools
	OLD=$(abspath $(OLD)) $(PYTEST) -s tests/long/rolling_upgrade.py tests/long/rolling_upgrade_tls.py

test-clients: build test-tools
	@scripts/install.sh clients libraries
	unshare -rn sh -c 'ip link set lo up && $(PYTHON) -m long.libraries $(if $(DRIVERS),--drivers $(DRIVERS))'
	unshare -rn sh -c 'ip link set lo up && $(PYTEST) -s tests/long/client_suite.py tests/long/proxy_clients.py tests/long/active_clients.py'

advisories:
	@scripts/install.sh advisories
	.venv/deny/bin/cargo-deny --locked check advisories

test-s3: build test-tools
	@scripts/install.sh s3
	unshare -rn sh -c 'ip link set lo up && $(PYTEST) tests/long/real_s3.py'

TESTBED := scripts/testbed/run.sh
test-compose test-kubernetes: export BINARY ?= $(CURDIR)/$(SLOTWARD)
test-compose: $(if $(BINARY),,build) test-tools
	$(TESTBED) docker scripts/testbed/images.sh
	$(TESTBED) docker env $(PYTEST) -s tests/containers/compose.py tests/containers/published_ports.py \
		$(if $(T),-k '$(T)')

# With KUBE_CONTEXT and REGISTRY, uses an existing cluster.
test-kubernetes: $(if $(BINARY),,build) test-tools
	$(if $(OPERATOR),,cargo build --locked -p slotward-operator)
	OPERATOR=$(or $(OPERATOR),target/debug/slotward-operator) $(TESTBED) docker scripts/testbed/images.sh
	$(if $(KUBE_CONTEXT),,$(TESTBED) kubernetes) env $(PYTEST) -rfEsP -n $(or $(JOBS),2) --maxschedchunk 1 \
		tests/containers/kubernetes_*.py $(if $(T),-k '$(T)')

test-image:
	scripts/testbed/build-image.sh

test-packages: test-tools
	@scripts/install.sh package test-package
	flags=$$(scripts/old-libc.sh) && LINK_FLAGS="$$flags" cargo rustc --release --locked -p slotward --bin slotward -- $$flags
	$(PYTEST) tests/long/packages_debian.py $(if $(T),-k $(T))

# libFuzzer's coverage and the address sanitizer need unstable flags; RUSTC_BOOTSTRAP enables them.
FUZZ_TARGETS = $(basename $(notdir $(wildcard fuzz/fuzz_targets/*.rs)))
# The RSS limit catches leaks. Leak detection is off, because with Lua it takes most of the run time.
fuzz: export RUSTC_BOOTSTRAP := 1
fuzz:
	@scripts/install.sh build
	@cargo fuzz --version >/dev/null 2>&1 || cargo install --locked cargo-fuzz
	for target in $(or $(T),$(FUZZ_TARGETS)); do \
		cargo fuzz run $$target -- -max_total_time=$$(($(or $(MINUTES),10) * 60)) -detect_leaks=0 -timeout=10 -rss_limit_mb=2048 -len_control=0 -max_len=4096 || exit 1; \
	done

# With --target, build scripts and macros are not instrumented.
HOST_TRIPLE = $(shell rustc --print host-tuple)
asan-build:
	@scripts/install.sh build
	RUSTC_BOOTSTRAP=1 RUSTFLAGS=-Zsanitizer=address cargo build --locked --profile asan --target $(HOST_TRIPLE) -p slotward --features asan

# Scripts measure their stack by the addresses of locals, which detect_stack_use_after_return would move to the heap.
# One test makes a module request more memory than exists.
asan: asan-build
	@scripts/install.sh test-all
	ASAN_OPTIONS=detect_leaks=0:detect_stack_use_after_return=0:allocator_may_return_null=1 \
		BINARY=$(CURDIR)/target/$(HOST_TRIPLE)/asan/slotward \
		.venv/bin/python -m pytest --timeout 3600 tests/commands/test_contexts.py tests/commands/test_routes.py tests/modules
