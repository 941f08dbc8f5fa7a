# Tresor: `make help` lists the commands. Everything else is cargo.

CACHE := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/tresor
# One target folder for every clone: the dependencies (RocksDB above all) are compiled once on a machine.
export CARGO_TARGET_DIR ?= $(CACHE)/target
# The compiler cache comes in by PATH and not by CC: a changed CC would make cargo build every C and C++ part again.
# The second folder holds the tools that scripts/install-deps.sh installs for this project alone.
export PATH := /usr/lib/ccache:$(CACHE)/bin:$(PATH):$(HOME)/.cargo/bin:/usr/sbin:/sbin
export CCACHE_MAXSIZE ?= 5G
# RocksDB, compiled once for all target folders. `eval "$(make -s env)"` gives a shell the same settings.
export ROCKSDB_LIB_DIR := $(shell scripts/rocksdb.sh --where)
export ROCKSDB_STATIC := 1
# Tests are compiled by clippy, so that the lints need no second build. It optimises less, so no other target uses it.
env test test-long soak: export RUSTC_WORKSPACE_WRAPPER := clippy-driver
OPTIMISED := build install deb dist demo demo-cluster demo-failover bench bench-full bench-month bench-year bench-far bench-space bench-fleet bench-failover
$(OPTIMISED): export RUSTC_WORKSPACE_WRAPPER :=
# The commit that `tresor --version` shows. Only the program's main file is compiled again when it changes.
$(OPTIMISED) test-long: export TRESOR_COMMIT ?= $(shell git describe --always --abbrev=8 --exclude='*' --dirty 2>/dev/null)
SETTINGS := CARGO_TARGET_DIR PATH CCACHE_MAXSIZE ROCKSDB_LIB_DIR ROCKSDB_STATIC RUSTC_WORKSPACE_WRAPPER
SHELL := bash
# A regular expression keeps its dollar signs.
override ONLY := $(value ONLY)
export ONLY

.DEFAULT_GOAL := help
PREFIX ?= /usr/local
PROGRAM := $(CARGO_TARGET_DIR)/release/tresor
DEMO_PROGRAM := $(CARGO_TARGET_DIR)/demo/debug/tresor

.PHONY: this-clone help env build install deb dist files-image demo demo-cluster demo-failover test test-long suites soak simulate fuzz fmt bench bench-full bench-month bench-year bench-far bench-space bench-fleet bench-failover disks clean-disks

help: ## show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)
	@echo; echo "  make demo takes DISK=path (your own image, in any format; the demo works on a copy) and KEEP=folder."
	@echo "  make test-long takes SUITES=name,name, FORCE=1 (repeat what has passed) and ONLY=pattern (a regular expression for tests and checks)."
	@echo "  make soak takes MINUTES=30 and ONLY=pattern. With SEED=number it replays a failure."
	@echo "  make fuzz takes FUZZ_SECONDS=60 (for each target), ONLY=pattern and JOBS=number."
	@echo "  make bench-year takes NIGHTS=365 and ONLY=pattern, such as 'files' or 'pgbench: format 2'."
	@echo "  make bench-fleet takes ONLY=backups, ONLY=maintenance or ONLY=gateways."
	@echo "  make bench takes TOOLS=tresor,restic,borg ROUNDS=2 DISKS=folder. make bench-far takes DISK=path (a raw image)."

env: ## print this file's settings for a shell, so that your own cargo commands reuse the same builds
	@$(foreach name,$(SETTINGS),echo 'export $(name)="$($(name))"';)

$(OPTIMISED) test test-long soak simulate fuzz: this-clone
this-clone: ## have cargo compile this clone again, if another one has used the target folder last
	@scripts/this-clone.sh

build: ## build the program and print its path
	@scripts/install-deps.sh build
	cargo build --release --locked -p tresor
	@echo "built: $(PROGRAM)"

install: build ## install the program in PREFIX/bin (/usr/local), and its line tables for backtraces in .debug beside it
	deploy/install-program.sh $(PROGRAM) $(DESTDIR)$(PREFIX)/bin/tresor \
		$(DESTDIR)$(PREFIX)/bin/.debug/tresor.debug

deb: ## build the Debian package, in $CARGO_TARGET_DIR/debian
	@scripts/install-deps.sh build deb
	cargo build --release --locked -p tresor
	@mkdir -p $(CARGO_TARGET_DIR)/debian
	@deploy/debian/build.sh $(PROGRAM) $(CARGO_TARGET_DIR)/debian

dist: ## build the deb, the rpm, the tarball and the container image, with checksums, in $CARGO_TARGET_DIR/dist (needs root)
	@scripts/install-deps.sh build dist
	cargo build --release --locked -p tresor
	@scripts/dist.sh $(PROGRAM) $(CARGO_TARGET_DIR)/dist

files-image: ## build the package with which Tresor reads single files of recovery points
	@mkdir -p $(CARGO_TARGET_DIR)/debian
	@scripts/files-image.sh $(CACHE)/files-image $(CARGO_TARGET_DIR)/debian

demo: ## back up and restore a real disk, first on one host, then in a cluster that loses its leader and a worker
	@scripts/install-deps.sh build demo
	@scripts/build-demo.sh
	@scripts/demo.sh

demo-cluster: ## run a cluster with schedules, the console and Prometheus on this host, until Ctrl-C
	@scripts/install-deps.sh build demo monitoring
	@scripts/build-demo.sh
	@scripts/demo-cluster.sh keep $(DEMO_PROGRAM) $(CACHE)/demo

demo-failover: ## burn a site with real guests, fail over, fail back, and count lost writes; needs root
	@scripts/install-deps.sh build machines
	@scripts/build-demo.sh
	@scripts/demo-failover.sh $(DEMO_PROGRAM)

test: ## run the gate, as CI does: format, lints and the deterministic tests
	@scripts/install-deps.sh build test
	@scripts/test.sh

test-long: ## run the suites that have not passed on this commit: real servers, guests and time; most need root
	@scripts/install-deps.sh python
	@scripts/long_tier.py run --suites="$$SUITES" --only="$$ONLY" $(if $(filter-out 0 no false,$(FORCE)),--force)

suites: ## show the suites of make test-long, each with its last result, commit and duration
	@scripts/long_tier.py table

soak: ## search new seeds in all simulations for MINUTES (30)
	@scripts/install-deps.sh python
	@scripts/soak.py --minutes="$${MINUTES:-30}" --only="$$ONLY" $${SEED:+--seed="$$SEED"}

simulate: ## play a story of the simulation: ARGS='replay SEED' shrinks a failure, and WITHOUT=rule,rule disables safety rules
	@scripts/install-deps.sh build
	@scripts/simulation.sh
	@TEST_WITHOUT_RULE="$$WITHOUT" $(CARGO_TARGET_DIR)/simulation/tresor-simulation $${ARGS:---help}

fuzz: ## run each fuzz target for FUZZ_SECONDS (60)
	@scripts/install-deps.sh build fuzz
	@scripts/fuzz.sh build
	@scripts/fuzz.sh run "$${FUZZ_SECONDS:-60}" "$$ONLY"

fmt: ## format all code
	cargo fmt --all

bench: ## compare Tresor with other installed backup tools on small disks, and write benches/results/
	@scripts/install-deps.sh build bench
	cargo build --release --locked -p tresor -p tresor-benches --bins
	@scripts/bench.sh small

bench-full: ## compare them on large disks and a running VM (22 GiB; needs root, 60 GB of space and half an hour)
	@scripts/install-deps.sh build bench machines
	cargo build --release --locked -p tresor -p tresor-benches --bins
	@scripts/bench.sh full

bench-month: ## measure what a month of pgbench days stores in each vault format (needs root, and ten minutes)
	@scripts/install-deps.sh build bench
	cargo build --release --locked -p tresor -p tresor-benches --bins
	@/usr/bin/python3 benches/month.py $(PROGRAM) "$$(scripts/disks.sh --full)/day1/db.raw" $(CACHE) 3300

bench-year: ## age three disks for a year, beside the last release and restic (needs root, and an hour or more for each disk)
	@scripts/install-deps.sh build bench postgresql
	@scripts/previous.sh 79ba9e7f year benches/year/profile.toml
	@scripts/build-demo.sh --config benches/year/profile.toml
	@unshare --mount --pid --fork --kill-child --mount-proc /usr/bin/python3 -B benches/year/year.py \
		$(DEMO_PROGRAM) $(CARGO_TARGET_DIR)/released/year/tresor "$(CACHE)/bench" --nights="$${NIGHTS:-365}" --only="$$ONLY"

bench-far: ## measure backups and restores with a store that is far away, and over a slow line (five minutes)
	@scripts/install-deps.sh build bench
	cargo build --release --locked -p tresor -p tresor-benches --bins
	@scripts/bench-far.sh

bench-space: ## measure what it costs to free space (a year of backups, and 100 GB; an hour, and 40 GB of space)
	@scripts/install-deps.sh build
	cargo build --release --locked -p tresor -p tresor-benches --bins
	@release=$${CARGO_TARGET_DIR:-target}/release; \
	"$$release/tresor-space" --tresor "$$release/tresor" --work "$(CACHE)/bench" --out benches/results

bench-fleet: ## measure 4, 16 and 64 real workers under bandwidth limits (needs root, 16 GB of memory, and half an hour)
	@scripts/install-deps.sh build
	cargo build --release --locked -p tresor -p tresor-benches --bin tresor --bin tresor-many-packs
	@for part in $(or $(ONLY),backups maintenance gateways); do \
		unshare --net --mount sh -c 'ip link set lo up && exec /usr/bin/python3 -B "$$@"' - benches/fleet/$$part.py $(PROGRAM) "$(CACHE)/bench" || exit; \
	done

bench-failover: ## measure replication, replicas and failback with two libvirt daemons (needs root, and ten minutes)
	@scripts/install-deps.sh build machines
	cargo build --release --locked -p tresor
	@scripts/bench-failover.sh "$(CARGO_TARGET_DIR)/release/tresor"

disks: ## only build the disks of the benchmark (SET=small or full)
	@scripts/install-deps.sh bench
	@scripts/disks.sh --$(or $(SET),small)

clean-disks: ## delete the disks of the benchmark and the demo from the cache
	rm -rf $(CACHE)/disks $(CACHE)/bench $(CACHE)/demo
