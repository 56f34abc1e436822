# The two commands of the README are `make dev` and `make test`; both install what they need.
# CARGO_TARGET_DIR and FLOTILLA_CACHE are honoured; the RocksDB library is built once per machine (deploy/rocksdb-static).
SHELL := /bin/bash
TARGET = $(or $(CARGO_TARGET_DIR),target)
# `sim` is built by itself: cargo unifies features across a workspace build, and the simulation must not link RocksDB.
PRODUCT = --workspace --exclude sim

.PHONY: dev build check unit test test-long verify fix bench bench-growth bench-peers sim sim-seed sim-shrink bootstrap sim-mutants

# Cargo would compile RocksDB too, but without showing progress.
bootstrap:
	@deploy/bootstrap build
	@deploy/rocksdb-static > /dev/null

build: bootstrap
	@cargo build --locked --release -p flotilla

dev: bootstrap
	@cargo build --locked --profile quick -p flotilla
	@$(TARGET)/quick/flotilla dev $(ARGS)

# The formatter, the linter and the laws of tests/tidy. Changes nothing.
check: bootstrap
	cargo fmt --all --check
	@cargo clippy --locked $(PRODUCT) --all-targets -- -D warnings
	cargo clippy --locked -p sim --all-targets -- -D warnings
	cargo test --locked --quiet -p tests --test tidy

# The tests inside the crates: no process is started, and no client is needed.
unit: bootstrap
	@cargo test --locked --quiet $(PRODUCT) --lib -- $(T)

# `make test T=groups::` runs only the product's tests whose names hold that text.
# The whole proof with short counts; `make test-long` runs the full counts of the acceptance lines, with the build that users have.
test: bootstrap
	@deploy/bootstrap test
	@deploy/test $(T)

test-long: build
	@deploy/bootstrap test
	@FLOTILLA_LONG=1 FLOTILLA_BIN=$(abspath $(TARGET))/release/flotilla deploy/test

verify: check test

fix:
	cargo fmt --all
	@cargo clippy --fix --allow-dirty --allow-staged $(PRODUCT) --all-targets

bench: build
	@$(TARGET)/release/flotilla bench produce --dev --seconds 10 --batch 16KiB --acks all -o json

# What one operation costs at two sizes, ten times apart; fails where that cost grows. ARGS=--help names the cases.
bench-growth: build
	@deploy/bootstrap test
	@tests/clients/run --python $(abspath tests/bench-growth/main.py) --binary $(abspath $(TARGET))/release/flotilla $(ARGS)

# Flotilla beside Apache Kafka, NATS and RabbitMQ, in one run; rewrites the tables of docs/performance.md. About 12 minutes.
bench-peers: build
	@deploy/bootstrap peers
	@FLOTILLA_BINARY=$(abspath $(TARGET))/release/flotilla tests/bench-peers/run $(ARGS)

# make sim SEEDS=1..60, then make sim-seed SEED=7 for the story of one, make sim-shrink SEED=7 for its shortest schedule.
# ARGS are further arguments: docs/simulation.md.
SIM = cargo run --locked --quiet --profile sim -p sim --
sim:
	$(SIM) run --seeds $(or $(SEEDS),1..60) $(ARGS)

sim-seed:
	$(SIM) seed $(SEED) $(ARGS)

sim-shrink:
	$(SIM) shrink $(SEED) $(ARGS)

# Plants one bug after the other: model/src/planted.rs.
sim-mutants:
	cargo run --locked --quiet --profile sim -p sim --features planted -- mutants $(ARGS)
