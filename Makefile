# `make` alone lists what there is. One cargo profile (dev) serves everything here, so nothing is compiled twice.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.NOTPARALLEL:

ARGS ?=
TARGET := $(or $(CARGO_TARGET_DIR),target)
MESH30K := $(TARGET)/debug/mesh30k
DATA := $(or $(XDG_DATA_HOME),$(HOME)/.local/share)/mesh30k
CARGO := .tools/with-rocksdb.sh cargo

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' Makefile

.PHONY: up
up: build ## build what is missing, start a local mesh and watch it work (ARGS="--nodes 20 --agents 3000")
	@$(MESH30K) testnet up $(ARGS)

.PHONY: build
build: ## install what the machine lacks (asks first) and build the binary
	@.tools/setup.sh
	@.tools/dependency-cache.sh restore
	@echo "Building mesh30k. The first time takes some minutes (RocksDB once, then the crates); after that, seconds."
	@started=$$(date +%s); $(CARGO) build --locked --package mesh30k; echo "Built in $$(($$(date +%s) - started)) s: $(MESH30K)"
	@.tools/dependency-cache.sh save

.PHONY: test
test: setup-tests verify ## format, lints, every test, then the whole main job once
	@# Binary and tests in one go: whole-system tests start the binary, and the same features are compiled once.
	@$(CARGO) build --locked --workspace --lib --bins --tests
	@.tools/dependency-cache.sh save
	@# The gigabytes of the build go to the disk now, not while the first nodes wait for theirs.
	@sync
	@$(CARGO) nextest run --locked --workspace
	@$(MESH30K) testnet up --once --json $(ARGS)

.PHONY: soak
soak: ## what takes too long for `make test`: strangers who do everything at once, homes that sleep (needs root)
	@$(CARGO) build --locked --workspace --lib --bins --tests
	@$(CARGO) nextest run --locked --workspace --run-ignored only --no-capture $(ARGS)

.PHONY: bench
bench: ## measure something, beside what a user would take instead (ARGS="registry --runs 5"; ARGS=--help lists all)
	@$(CARGO) build --locked --release --package mesh30k --package mesh30k-bench
	@$(TARGET)/release/mesh30k-bench $(ARGS)

.PHONY: release
release: ## archive, .deb, install script, bill of materials and checksums of this commit, in target/publish
	@.tools/setup.sh
	@.tools/release/with-toolchain.sh .tools/release/build.sh

.PHONY: try-release
try-release: ## install what `make release` made on fresh systems, join a network, take the time (needs root; ARGS=SUITE)
	@tests/install/run.sh target/publish $(ARGS)

.PHONY: sequence
sequence: ## a million random ledger operations, audited after each (ARGS="STEPS SEED")
	@cargo run --locked --release --package mesh30k-ledger --example sequence -- $(ARGS)

.PHONY: roots
roots: ## the same random history in debug and release, exported, restored: equal roots (ARGS="STEPS SEED")
	@.tools/equal-roots.sh $(ARGS)

.PHONY: growth
growth: ## ten million transfers over a million accounts on RocksDB: disk, memory, times (ARGS="ACCOUNTS TRANSFERS DIRECTORY MINUTES")
	@$(CARGO) run --locked --release --package mesh30k-chain --features rocksdb --example growth -- $(ARGS)

.PHONY: fuzz
fuzz: ## fuzz every decoder, coverage-guided, for so many minutes in all (ARGS="MINUTES TARGET...", by default 10 and all; SANITIZER=address)
	@.tools/fuzz.sh $(ARGS)

.PHONY: faults
faults: ## 500 lives of consensus and ledger under faults (ARGS="FIRST COUNT", or one SEED for its story)
	@cargo run --locked --package mesh30k-chain --example faults -- $(ARGS)

.PHONY: setup-tests
setup-tests:
	@.tools/setup.sh --tests
	@.tools/dependency-cache.sh restore

.PHONY: verify
verify: ## check format, lints and what the light crates depend on; writes nothing but build output
	@cargo fmt --all --check
	@cargo fmt --manifest-path tests/fuzz/Cargo.toml --check
	@.tools/light-crates.sh
	@$(CARGO) clippy --locked --workspace --all-targets -- --deny warnings

.PHONY: fmt
fmt: ## format the code
	@cargo fmt --all
	@cargo fmt --manifest-path tests/fuzz/Cargo.toml

.PHONY: lint
lint: ## lints alone
	@$(CARGO) clippy --locked --workspace --all-targets -- --deny warnings

.PHONY: deny
deny: ## licences, bans, sources and security advisories of the dependencies, by cargo-deny
	@.tools/deny.sh --fetch

.PHONY: openapi
openapi: build ## write the description of the API into the book, after a change of it
	@$(MESH30K) openapi >docs/openapi.json

.PHONY: book
book: ## build the book into target/book, by mdbook
	@command -v mdbook >/dev/null || { echo "mdbook is not installed; run: cargo install mdbook --locked"; exit 1; }
	@mdbook build docs

.PHONY: clean-data
clean-data: ## delete the local networks (asks first); the build stays
	@if [ ! -e "$(DATA)" ]; then echo "nothing at $(DATA)"; exit 0; fi; \
	if [ "$${YES:-}" != 1 ]; then read -r -p "delete $(DATA) with every key in it? [y/N] " answer; [ "$$answer" = y ] || exit 1; fi; \
	rm -rf "$(DATA)"; echo "deleted $(DATA)"
