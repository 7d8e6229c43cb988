# What people and CI call. `make up` and `make test` set up a bare Debian machine that has Rust,
# Python 3 and root; elsewhere they use what is there and say what is missing.

SLOTWARD := target/release/slotward
# Kernels for Arm have pages of 4, 16 or 64 KiB: an allocator that was built for the largest serves all.
ifeq ($(shell uname -m),aarch64)
export JEMALLOC_SYS_WITH_LG_PAGE := 16
endif

.PHONY: up down status test tests-only test-rules monitoring ship package test-packages test-chart test-upgrade bench bench-memory conformance growth drill drill-history far failover soak fmt fix docs tidy clean help bench-cores bench-hits bench-stalls bench-storm bench-snapshots bench-replication bench-moves bench-guards bench-scale bench-expiry bench-latency bench-stack bench-search bench-search-start bench-watching torture fuzz asan asan-build test-clients

help:
	@echo "make up        build, start 3 sentinels and 6 data nodes, form a cluster"
	@echo "make down      stop it"
	@echo "make status    show it"
	@echo "make test      every check and test"
	@echo "make test-rules  the alerts of deploy/prometheus, with stories of what goes wrong"
	@echo "make monitoring  a real Prometheus reads a cluster: dashboards have data, faults their alerts"
	@echo "make bench     CPU per command beside Redis and Valkey"
	@echo "make ship      the binary for production, target/slotward-shipped"
	@echo "make package   .deb, .rpm and archive of it, target/package"
	@echo "make test-packages  install, upgrade and remove them in a fresh Debian (needs root)"
	@echo "make test-chart     render deploy/helm/slotward and play a release's life (needs root)"
	@echo "make test-upgrade   a rolling upgrade under writes; OLD=binary of the last release"
	@echo "make bench-memory  resident bytes per key beside Redis and Valkey"
	@echo "make bench-snapshots  what a snapshot costs, beside Redis and Valkey"
	@echo "make bench-replication  what replicas cost, synchronisations, moves from and to Redis and Valkey"
	@echo "make bench-moves  slots that move whole under writes, beside Valkey"
	@echo "make bench-scale  what a cluster of up to 100 processes costs, and half of its masters dying at once"
	@echo "make bench-guards  what users with rules and TLS cost"
	@echo "make bench-cores  what more workers bring, and what a command then costs, beside Valkey"
	@echo "make bench-hits  hit rates of a full cache beside Redis and Valkey"
	@echo "make bench-stalls  what KEYS, SORT, expiry, scripts, BGSAVE do to other clients' waits"
	@echo "make growth    how time grows with the work, beside Redis: nothing is quadratic"
	@echo "make bench-expiry  how soon keys go that live for a moment, and what other clients feel of it"
	@echo "make bench-latency  how long clients wait at half load, beside Redis and Valkey"
	@echo "make bench-stack   JSON, time series and sketches beside Redis Stack; REDIS_STACK=program"
	@echo "make bench-search  indexes and queries beside Redis Stack; REDIS_STACK=program"
	@echo "make bench-search-start  how soon a million vectors are indexed after a start; REDIS_STACK=program"
	@echo "make bench-watching  what scrapes and the console cost, and how soon its first view is there"
	@echo "make bench-storm   what 10,000 new connections at once do to them"
	@echo "make conformance  a million random commands to us and to Redis and Valkey: the same replies"
	@echo "make torture   30 minutes of random commands: live data, replicas and dumps agree; MINUTES=n SEED=n"
	@echo "make asan      every command in every context and every value by every route, under the address sanitizer"
	@echo "make test-clients  redis-py's own suite against a master with a replica and an AOF"
	@echo "make fuzz      10 minutes of libFuzzer on each target of fuzz/; MINUTES=n T=target"
	@echo "make drill     docker-compose.yml's services stopped, killed and cut off (needs root)"
	@echo "make drill-history  ten drills, and whether the sentinels' history agrees with each to 50 ms"
	@echo "make far       three sentinels and three nodes 150 ms from each other; MS=n (needs root)"
	@echo "make failover  20 rounds of killing a master under writes; FAULT=stop|freeze|… ROUNDS=n"
	@echo "make soak      10 000 seeds of the simulated control plane, 20 rounds of sentinels that meet, 16 checked histories; RUNS=n"
	@echo "make fix       format, apply suggestions, write generated pages again"

up: $(SLOTWARD)-built
	@$(SLOTWARD) cluster up

down:
	@if [ -x $(SLOTWARD) ]; then $(SLOTWARD) cluster down; else echo "Nothing was built."; fi

status:
	@$(SLOTWARD) cluster status

# Cargo knows better than make whether something has changed.
.PHONY: $(SLOTWARD)-built
$(SLOTWARD)-built:
	@scripts/install.sh build
	cargo build --release --locked -p slotward

test:
	@scripts/install.sh build test
	cargo xtask ci

# Needs promtool, which Debian's package prometheus has.
test-rules:
	promtool test rules deploy/prometheus/tests.yml

# A real Prometheus reads a cluster: every dashboard has data, each fault its alert. Needs Debian's package prometheus.
monitoring: $(SLOTWARD)-built
	@scripts/install.sh test
	.venv/bin/python -m pytest tests/prometheus_drill.py -s --no-header

# The process tests alone, on the binary that is there: `make tests-only T=tests/test_single.py`.
tests-only:
	.venv/bin/python -m pytest $(or $(T),tests)

bench: ship
	@scripts/install.sh test
	.venv/bin/python bench/cpu.py $(ARGS)

# target/slotward-shipped: optimised for what servers do most. Built twice, so it takes some minutes.
ship:
	@scripts/install.sh build ship
	scripts/ship.sh

# Packs target/slotward-shipped; `make package BINARY=…` packs another one.
package:
	@scripts/install.sh build package
	$(if $(BINARY),,flags=$$(scripts/old-libc.sh) && $(MAKE) ship LINK_FLAGS="$$flags")
	scripts/package.sh $(BINARY)

test-packages:
	@scripts/install.sh build test package test-package
	flags=$$(scripts/old-libc.sh) && cargo rustc --release --locked -p slotward --bin slotward -- $$flags
	.venv/bin/python -m pytest tests/packages_debian.py --no-header $(if $(T),-k $(T))

test-chart: $(SLOTWARD)-built
	@scripts/install.sh test chart
	PATH=$(CURDIR)/target/helm/bin:$$PATH .venv/bin/python -m pytest tests/test_chart.py tests/chart_life.py --no-header $(if $(T),-k $(T))

test-upgrade: $(SLOTWARD)-built
	@scripts/install.sh test
	OLD=$(abspath $(OLD)) .venv/bin/python -m pytest tests/rolling_upgrade.py -s --no-header

test-clients: $(SLOTWARD)-built
	@scripts/install.sh test clients
	unshare -rn sh -c 'ip link set lo up && .venv/bin/python -m pytest tests/client_suite.py -s --no-header'

bench-memory: $(SLOTWARD)-built
	@scripts/install.sh test
	.venv/bin/python bench/memory.py $(ARGS)

bench-stalls: $(SLOTWARD)-built
	@scripts/install.sh test
	BINARY=$(CURDIR)/$(SLOTWARD) .venv/bin/python bench/stalls.py $(ARGS)

bench-expiry: $(SLOTWARD)-built
	@scripts/install.sh test
	BINARY=$(CURDIR)/$(SLOTWARD) .venv/bin/python bench/expiry.py $(ARGS)

bench-storm: $(SLOTWARD)-built
	@scripts/install.sh test
	BINARY=$(CURDIR)/$(SLOTWARD) .venv/bin/python bench/storm.py $(ARGS)

bench-latency bench-stack bench-search bench-search-start bench-watching: $(SLOTWARD)-built
	@scripts/install.sh test
	BINARY=$(CURDIR)/$(SLOTWARD) .venv/bin/python bench/$(subst -,_,$(@:bench-%=%)).py $(ARGS)

bench-snapshots: $(SLOTWARD)-built
	@scripts/install.sh test
	.venv/bin/python bench/snapshots.py $(ARGS)

bench-replication: $(SLOTWARD)-built
	@scripts/install.sh test
	.venv/bin/python bench/replication.py $(ARGS)

bench-moves: $(SLOTWARD)-built
	@scripts/install.sh test
	BINARY=$(CURDIR)/$(SLOTWARD) .venv/bin/python bench/moves.py $(ARGS)
	BINARY=$(CURDIR)/$(SLOTWARD) .venv/bin/python bench/move_clients.py

bench-scale: $(SLOTWARD)-built
	@scripts/install.sh test
	BINARY=$(CURDIR)/$(SLOTWARD) .venv/bin/python bench/scale.py $(ARGS)

bench-guards: ship
	@scripts/install.sh test
	.venv/bin/python bench/guards.py $(ARGS)

growth: $(SLOTWARD)-built
	@scripts/install.sh test
	.venv/bin/python bench/growth.py $(ARGS)

bench-cores: $(SLOTWARD)-built
	@scripts/install.sh test
	BINARY=$(CURDIR)/$(SLOTWARD) .venv/bin/python bench/cores.py $(ARGS)

bench-hits: $(SLOTWARD)-built
	@scripts/install.sh test
	.venv/bin/python bench/hits.py $(ARGS)

conformance: $(SLOTWARD)-built
	@scripts/install.sh test
	.venv/bin/python tests/conformance.py $(ARGS)

torture: $(SLOTWARD)-built
	@scripts/install.sh test
	.venv/bin/python tests/torture.py --record --minutes $(or $(MINUTES),30) --seed $(or $(SEED),1) $(ARGS)

# libFuzzer's coverage and the address sanitizer are unstable flags, which a released compiler has too.
FUZZ_TARGETS = $(basename $(notdir $(wildcard fuzz/fuzz_targets/*.rs)))
# Leaks are looked for by their growth: to search for each, Lua being what it is, took most of the time.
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
asan: asan-build
	@scripts/install.sh test
	ASAN_OPTIONS=detect_leaks=0:detect_stack_use_after_return=0 BINARY=$(CURDIR)/target/$(HOST_TRIPLE)/asan/slotward \
		.venv/bin/python -m pytest --timeout 3600 tests/test_contexts.py tests/test_routes.py

failover: $(SLOTWARD)-built
	@$(SLOTWARD) cluster up
	$(SLOTWARD) drill --fault $(or $(FAULT),kill) --rounds $(or $(ROUNDS),20) $(ARGS)

soak: $(SLOTWARD)-built
	cargo xtask sim --seeds $(or $(SEEDS),10000)
	cargo xtask sim --moves $(or $(SEEDS),10000)
	@scripts/install.sh test
	DISCOVERY_ROUNDS=20 .venv/bin/python -m pytest -q tests/test_discovery.py
	.venv/bin/python -m pytest -q -s tests/move_kills.py
	PYTHONPATH=tests .venv/bin/python -m consistency --seed $(or $(SEED),1) --runs $(or $(RUNS),16) --duration 60

# As root: every service of docker-compose.yml in a network namespace of its own, stopped, killed and
# cut off in every way. `make drill ROUNDS=20`, `make drill T=partition`.
drill: $(SLOTWARD)-built
	@scripts/install.sh test
	ROUNDS=$(or $(ROUNDS),1) .venv/bin/python -m pytest tests/drill_netns.py -s --no-header $(if $(T),-k $(T))

# Ten drills of different kinds: the sentinels' history has to agree with what clients saw.
drill-history: $(SLOTWARD)-built
	@scripts/install.sh test
	.venv/bin/python -m pytest tests/history_drill.py -s --no-header

# As root: every sentinel and node in a network namespace of its own, far from the others.
far: $(SLOTWARD)-built
	@scripts/install.sh test far
	MS=$(or $(MS),150) .venv/bin/python -m pytest tests/far_netns.py -s --no-header

fmt:
	cargo fmt --all

fix:
	cargo xtask fix

docs:
	cargo xtask docs

tidy:
	cargo xtask tidy

clean:
	rm -rf target .venv tests/node/node_modules crates/console/node_modules
