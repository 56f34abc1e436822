# The two commands of the README are `make dev` and `make test`; both install what they need.
# CARGO_TARGET_DIR and FLOTILLA_CACHE are honoured; the RocksDB library is provided once per machine (deploy/rocksdb).
SHELL := /bin/bash
TARGET = $(or $(CARGO_TARGET_DIR),target)
CACHE = $(or $(FLOTILLA_CACHE),$(or $(XDG_CACHE_HOME),$(HOME)/.cache)/flotilla)
export RUSTC_WRAPPER ?= $(CURDIR)/deploy/rustc
# `sim` is built by itself: cargo unifies features across a workspace build, and the simulation must not link RocksDB.
PRODUCT = --workspace --exclude sim
# One build serves every target and deploy/test: a planted bug does nothing until a run chooses it.
SIMULATION = --locked --quiet --profile sim -p sim --features planted
IS_OPTIMIZED = $(filter-out 0,$(OPTIMIZED))

.PHONY: dev build build-times package image manifests release check unit test test-rest test-all test-upgrade test-long verify fix bench bench-archive bench-disk bench-embedded bench-entry bench-faults bench-growth bench-headlines bench-migrate bench-oauth bench-order bench-restore bench-rules bench-peers sim sim-build sim-lifecycle sim-seed sim-shrink bootstrap rocksdb sim-mutants deny lint

# Prepares a clone for plain `cargo build`, `cargo test` and `cargo run`.
bootstrap: rocksdb
	@deploy/bootstrap test
	@tests/clients/run --python -c pass # installs the Python clients

# Cargo would provide RocksDB too, but without showing progress.
rocksdb:
	@deploy/bootstrap build
	@deploy/rocksdb debug > /dev/null

build:
	@deploy/bootstrap build
	@deploy/build release

# Runs the build that the tests use. OPTIMIZED=1 chooses an optimized build that is incremental too.
dev:
	@deploy/bootstrap build
	@deploy/build $(if $(IS_OPTIMIZED),optimized,dev)
	@$(TARGET)/quick/flotilla dev $(ARGS)

# The CPU time and the code size of each crate, in a new clone. ARGS=--help lists the builds that it can measure.
build-times:
	@deploy/bootstrap test
	@deploy/build-times $(ARGS)

# docs/install.md describes these. BINARY=path takes a ready binary instead of building one.
PACKED = $(or $(BINARY),$(TARGET)/release/flotilla)
OUT = $(TARGET)/package
package: $(if $(BINARY),,build)
	@deploy/bootstrap package
	@deploy/package "$(PACKED)" "$(OUT)"

image: $(if $(BINARY),,build)
	@deploy/bootstrap image
	@deploy/image "$(PACKED)"

release:
	@deploy/release "$(VERSION)" "$(TARGET)/v$(VERSION)"

# Checks the dependencies against deny.toml, and downloads the RustSec advisories. ARGS='bans licenses sources' works offline.
deny:
	@deploy/bootstrap deny
	@"$(CACHE)/deny/bin/cargo-deny" --locked --workspace --all-features check $(ARGS)

# After a change of the chart; needs helm.
manifests:
	@chart=$$(helm template flotilla deploy/helm/flotilla) && \
	  printf '%s\n' '# The Helm chart with its default values, written by `make manifests`. The cluster is secure.' \
	    '# Before you apply this file for the first time, create the Secret:' \
	    '#   kubectl create secret generic flotilla --from-literal=cluster.secret="$$(openssl rand -hex 32)"' \
	    '# When the pods are ready, save the password of the administrator and the CA certificate:' \
	    '#   (umask 077 && kubectl exec flotilla-0 -- flotilla user add admin --role admin > admin.password)' \
	    '#   kubectl exec flotilla-0 -- flotilla tls ca > ca.pem' \
	    '# docs/kubernetes.md shows how to connect a client, and how to upgrade a cluster that runs without security.' \
	    "$$chart" > deploy/kubernetes.yaml

# The linters for Python, Go, JavaScript and shell.
lint:
	@deploy/bootstrap check
	tests/tidy/lint

# The formatter, the linters, the documentation of the two public libraries and the rules of tests/tidy. Changes no source
# file. Clippy links nothing, so one run covers `sim` too. `sim` and `test-features` have no library to document: naming
# them makes `cargo doc` choose Clippy's features, and reuse the dependencies that Clippy has checked.
check: rocksdb lint
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS='-D warnings' cargo doc --locked --no-deps --keep-going --lib -p flotilla -p flotilla-embedded -p sim -p test-features
	cargo test --locked --quiet $(PRODUCT) --test tidy

# The tests inside the crates: no process is started, and no client is needed.
# P=delivery builds and tests one package, named by its directory. P=core names the nine crates of the server.
DIRECTORIES = $(patsubst core,base peer cluster groups delivery archive queues services server,$(P))
package_in = $(shell sed -n '0,/^name = "\(.*\)"/s//\1/p' $(firstword $(wildcard node/$1/Cargo.toml) $1/Cargo.toml))
PACKAGES = $(foreach directory,$(DIRECTORIES),$(call package_in,$(directory)))
unit: rocksdb
	@deploy/bootstrap unit
	@deploy/test $@ "$(T)" $(PACKAGES)

# Each of these ends with what it ran and what it left out. T=groups:: runs only the tests whose names contain that text.
# test: the unit tests, a real client of each protocol, a rebalance, kills under load and the README's commands.
# test-rest: the other integration tests, the doc tests and the simulation. test-all: both.
# test-upgrade: rolling upgrades from the binary of the previous release, which is compiled once per machine.
test test-rest test-all test-upgrade: rocksdb
	@deploy/bootstrap test
	@deploy/test $@ $(T)

# test-all and test-upgrade with the full counts, and the packages on real systems, on the build that users have.
test-long: build
	@deploy/bootstrap test
	@deploy/bootstrap long
	@FLOTILLA_LONG=1 FLOTILLA_BIN=$(abspath $(TARGET))/release/flotilla deploy/test $@ $(T)

verify: check test-all test-upgrade

fix:
	cargo fmt --all
	@cargo clippy --fix --allow-dirty --allow-staged --workspace --all-targets

bench: build
	@$(TARGET)/release/flotilla bench produce --dev --seconds 10 --batch 16KiB --acks all -o json

# The library beside a tokio channel and apalis. With `node/default`, its crates are those that `make build` has compiled.
APALIS = --locked --quiet --release --manifest-path tests/bench/peers/embedded/Cargo.toml --target-dir $(TARGET)/apalis
bench-embedded: build
	@cargo build $(APALIS)
	@cargo bench --locked --quiet -p flotilla-embedded --features node/default --bench speed
	@cargo run $(APALIS)

# What one operation costs at two sizes, ten times apart; fails where that cost grows. ARGS=--help names the cases.
bench-growth: $(if $(BINARY),,build)
	@deploy/bootstrap test
	@tests/clients/run --python $(abspath tests/bench/growth/main.py) --binary $(abspath $(PACKED)) $(ARGS)

# Twenty workers with order by key beside a single active consumer, when a message takes 10 ms.
bench-order: build
	@deploy/bootstrap test
	@tests/clients/run --python $(abspath tests/bench/growth/order.py) --binary $(abspath $(TARGET))/release/flotilla

# A quiet producer's latency on 300 partitions, with and without the archive; fails if its p99 rises by a fifth.
bench-archive: $(if $(BINARY),,build)
	@deploy/bootstrap test
	@tests/clients/run --python $(abspath tests/bench/growth/pause.py) --binary $(abspath $(PACKED)) $(ARGS)

# The wake-ups, requests, rows and allocations of one Raft entry. `make test-rest` fails when they change.
bench-entry: rocksdb
	@cargo test --locked --quiet $(PRODUCT) --test groups -- cost:: --nocapture

# The instructions of a produce and a fetch, without rules and with the most that a cluster takes. Needs valgrind.
bench-rules: build
	@deploy/bootstrap test
	@tests/clients/run --python $(abspath tests/bench/rules/main.py) --binary $(abspath $(TARGET))/release/flotilla

# Flotilla beside Apache Kafka, NATS, RabbitMQ and Valkey, three rounds in turns.
# Rewrites the table `fairness` of docs/start/benchmarks.md, and prints the others.
# Takes hours. ARGS='--table work' makes one table; ARGS='--against BINARY' compares with another Flotilla.
bench-peers: $(if $(BINARY),,build)
	@deploy/bootstrap peers
	@FLOTILLA_BINARY=$(abspath $(PACKED)) tests/bench/peers/run $(ARGS)

# The headline workloads, on loopback and with 2 ms between nodes; rewrites their tables and the README's chart.
# Needs root and 20 GB, takes two hours, and resumes after an interruption. ARGS=--help lists the options.
bench-headlines: $(if $(BINARY),,build)
	@deploy/bootstrap peers
	@FLOTILLA_BINARY=$(abspath $(PACKED)) tests/bench/peers/headlines $(ARGS)

# How long clients stall after network, disk and CPU faults, beside RabbitMQ and NATS. Needs root. ARGS=--help lists the options.
# ARGS='--faults neighbors' measures only a healthy client beside one bad neighbor.
# ARGS='--faults automation' measures only the automatic repair and balancing, which needs no other broker.
bench-faults: $(if $(BINARY),,build)
	@deploy/bootstrap $(if $(findstring --faults automation --,$(strip $(ARGS)) --),automation,faults)
	@tests/clients/run --python $(abspath tests/bench/faults/main.py) --binary $(abspath $(PACKED)) $(ARGS)

# Disk usage, recovery from a full disk, compression and memory. Needs root and 20 GB. ARGS=--help lists the options.
bench-disk: $(if $(BINARY),,build)
	@deploy/bootstrap disk
	@tests/clients/run --python $(abspath tests/bench/disk/run.py) --binary $(abspath $(PACKED)) $(ARGS)

# The archive and a restore through an S3 proxy that fails, beside rclone. Needs root and 25 GB. ARGS=--help lists the options.
bench-restore: $(if $(BINARY),,build)
	@deploy/bootstrap restore
	@tests/clients/run --python $(abspath tests/bench/restore/recovery.py) --binary $(abspath $(PACKED)) $(ARGS)

# `flotilla migrate` beside MirrorMaker 2 at 1 GB and 10 GB; fails if it is slower or needs 256 MiB. Needs 30 GB.
# ARGS='--megabytes 50' chooses other sizes, and ARGS='--warm-up-megabytes 0' skips the warm-up of the JVMs.
bench-migrate: $(if $(BINARY),,build)
	@deploy/bootstrap kafka
	@FLOTILLA_BIN=$(abspath $(PACKED)) tests/scenarios/migrate/run bench $(ARGS)

# Throughput with an OAuth token beside that with a password, in about a minute. ARGS='--rounds 10' runs longer.
bench-oauth: $(if $(BINARY),,build)
	@deploy/bootstrap test
	@FLOTILLA_BIN=$(abspath $(PACKED)) tests/scenarios/oauth/run bench $(ARGS)

# Two hours of traffic, churn, faults and node replacements; fails if a message is lost, a repair or a rebalance is
# late, or resource use grows. ARGS=--help lists the options.
.PHONY: endurance
endurance: $(if $(BINARY),,build)
	@deploy/bootstrap test
	@FLOTILLA_BIN=$(abspath $(PACKED)) tests/scenarios/endurance/run $(ARGS)

# make sim SEEDS=1..60, then make sim-seed SEED=7 for the story of one, make sim-shrink SEED=7 for its shortest schedule.
# ARGS are further arguments: docs/internals/simulation.md.
# OPTIMIZED=1 runs seeds twice as fast, after a much longer build.
SIM = cargo run $(SIMULATION) $(if $(IS_OPTIMIZED),--config profile.sim.opt-level=2 --config profile.sim.lto=false) --
sim:
	$(SIM) run --seeds $(or $(SEEDS),1..60) $(ARGS)

# Operators add, replace and remove nodes. For one seed, add ARGS=--lifecycle to sim-seed or sim-shrink.
sim-lifecycle:
	$(SIM) run --lifecycle --seeds $(or $(SEEDS),1..60) $(ARGS)

sim-build:
	cargo test $(SIMULATION) --no-run

sim-seed:
	$(SIM) seed $(SEED) $(ARGS)

sim-shrink:
	$(SIM) shrink $(SEED) $(ARGS)

# Plants one bug after the other: model/src/planted.rs.
sim-mutants:
	$(SIM) mutants $(ARGS)
