# Run `make` to list the targets. The binary and the tests share the dev profile, so nothing is compiled twice.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.NOTPARALLEL:

ARGS ?=
TARGET := $(or $(CARGO_TARGET_DIR),target)
MESH30K := $(TARGET)/debug/mesh30k
# rustup puts this directory on the PATH, but only in new shells, and .tools/setup.sh may install Rust during this run.
CARGO_BIN := $(or $(CARGO_HOME),$(HOME)/.cargo)/bin
USER_PATH := $(PATH)
export PATH := $(if $(findstring :$(CARGO_BIN):,:$(PATH):),,$(CARGO_BIN):)$(PATH)
BINDIR ?= $(CARGO_BIN)
DATA := $(or $(XDG_DATA_HOME),$(HOME)/.local/share)/mesh30k
CARGO_STATIC := .tools/with-static-rocksdb.sh cargo
CPUS = $(shell nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
NEXTEST := cargo nextest run --locked --workspace --no-tests warn
STAGE := .tools/stage.sh
EXTENDED_MODULES = $(STAGE) 'extended modules' $(NEXTEST) --tests --run-ignored only --filterset 'test(extended::)' $(ARGS)
EXTENDED_FOLDERS = $(STAGE) 'extended folders' $(NEXTEST) --test extended --profile extended --test-threads $$((3 * $(CPUS) + 1)) $(ARGS)
# Runs a command at the priority of a node's jobs, which is the lowest. Linux also gives each session a priority, in its autogroup.
IDLE := chrt --idle 0 sh -c 'echo 19 >/proc/self/autogroup; exec "$$@"' idle
# $(call beside,TARGETS,COMMAND) makes the targets with the CPU time that the command leaves unused, and waits for both.
beside = setsid $(IDLE) make --no-print-directory $(1) & \
	job=$$!; trap 'kill -- -$$job 2>/dev/null || true' EXIT; \
	$(2); wait $$job
# The environment that `cargo clippy -- --deny warnings` sets. With it, `cargo doc` reuses the crates that clippy has checked.
AS_CLIPPY = RUSTC_WORKSPACE_WRAPPER="$$(rustc --print sysroot)/bin/clippy-driver" \
	CLIPPY_ARGS=--deny__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' Makefile

.PHONY: up
up: optional-tools build ## build, start a local mesh and run the demo (ARGS="--nodes 20 --agents 3000")
	@$(MESH30K) testnet up $(ARGS)

.PHONY: build
build: ## install missing build tools (asks first) and build the development binary
	@.tools/setup.sh
	@.tools/rocksdb-configure.sh
	@.tools/dependency-cache.sh restore
	@echo "Building mesh30k. On two cores at 2 GHz, the first build takes about 16 minutes."
	@$(STAGE) build cargo build --locked --package mesh30k
	@.tools/dependency-cache.sh save

.PHONY: install
install: optional-tools ## build an optimised binary and put it on the PATH (BINDIR=~/.cargo/bin)
	@.tools/setup.sh
	@echo "Building an optimised mesh30k. On two cores at 2 GHz, the first build takes about 40 minutes."
	@$(STAGE) 'optimised build' $(CARGO_STATIC) build --locked --release --package mesh30k
	@PATH="$(USER_PATH)" .tools/install-binary.sh $(TARGET)/release/mesh30k "$(BINDIR)"

.PHONY: test
test: build-tests ## run the quick tests, which need no root, browser or model (ARGS=FILTER runs some)
	@# Many tests wait for timers or nodes, so one thread per CPU would leave it idle.
	@$(STAGE) tests cargo test --locked --workspace --tests --no-fail-fast -- --quiet --test-threads $$((2 * $(CPUS))) $(ARGS)
	@echo "All tests passed."

.PHONY: test-all
test-all: export ALL_SEEDS := 1
test-all: build-tests ## run everything that CI runs (needs root and micromamba)
	@$(STAGE) packages .tools/setup.sh --extended
	@# Tests hold cargo's lock only at their start, while the first of the other targets runs.
	@$(call beside,extended-tools build-extended,make --no-print-directory test)
	@$(EXTENDED_MODULES)
	@$(call beside,verify doctests,$(EXTENDED_FOLDERS))
	@.tools/dependency-cache.sh save
	@$(STAGE) demo $(MESH30K) testnet up --once --json

.PHONY: test-extended
test-extended: build-tests extended-tools ## run the tests in modules and folders named `extended` (ARGS=FILTER runs some)
	@$(EXTENDED_MODULES)
	@$(EXTENDED_FOLDERS)

.PHONY: soak
soak: ## run the tests that are too slow for CI, or have a bound on speed (needs root; ARGS=FILTER runs some, one at a time)
	@.tools/soak.sh $(ARGS)

.PHONY: release-gate
release-gate: ## run fault seeds 101 to 500 and ten minutes of fuzzing; `make release` requires this
	@.tools/setup.sh
	@.tools/rocksdb-configure.sh
	@# `make test-all` runs seeds 1 to 100. The arguments are the first seed and the count.
	@cargo build --locked --workspace --example faults
	@printf '%s\n' '101 200' '301 200' | $(STAGE) 'fault seeds' xargs -P 2 -L 1 $(TARGET)/debug/examples/faults
	@# A fixed seed makes a failure reproducible. `make fuzz` uses a random one.
	@SEED=1 $(STAGE) fuzzing .tools/fuzz.sh 10

.PHONY: bench
bench: ## run a benchmark or a simulation (ARGS="registry --runs 5"; ARGS=--help lists them)
	@$(CARGO_STATIC) build --locked --profile benchmark --package mesh30k --package mesh30k-bench
	@$(TARGET)/benchmark/mesh30k-bench $(ARGS)

.PHONY: release
release: release-gate ## build the release of this commit for x86-64 and ARM64 Linux in target/publish (ARGS=x86_64 for one)
	@.tools/release/build.sh $(ARGS)

.PHONY: build-arm
build-arm: ## cross-compile an unoptimised ARM64 binary, which `make soak` runs under qemu
	@MESH30K_OPTIMISE=0 .tools/release/with-toolchain.sh aarch64 $(CARGO_STATIC) build --locked --package mesh30k

.PHONY: check-macos
check-macos: ## type-check the code for macOS, on Linux (ARGS=--tests includes the tests)
	@.tools/check-macos.sh --locked --workspace --exclude mesh30k-tests --exclude mesh30k-fuzz --keep-going $(ARGS)

.PHONY: try-release
try-release: ## test the output of `make release` under systemd on fresh systems (needs root; RELEASE=FOLDER|BINARY, ARGS=vm:user)
	@tests/install/run.sh $(or $(RELEASE),target/publish) $(ARGS)

.PHONY: sequence
sequence: ## run a million random ledger operations and audit after each (ARGS="STEPS SEED")
	@cargo run --locked --profile benchmark --package mesh30k-ledger --example sequence -- $(ARGS)

.PHONY: roots
roots: ## check that debug and release builds compute the same state roots (ARGS="STEPS SEED")
	@.tools/equal-roots.sh $(ARGS)

.PHONY: growth
growth: ## measure disk, memory and time for ten million transfers on RocksDB (ARGS="ACCOUNTS TRANSFERS DIRECTORY MINUTES")
	@$(CARGO_STATIC) run --locked --profile benchmark --package mesh30k-chain-core --features rocksdb --example growth -- $(ARGS)

.PHONY: fuzz
fuzz: ## fuzz the decoders with libFuzzer (ARGS="MINUTES TARGET...", default: 10 minutes for all; SANITIZER=address)
	@.tools/fuzz.sh $(ARGS)

.PHONY: wire-fixtures
wire-fixtures: build-tests ## add samples of new message variants to this release's folder in tests/fixtures
	@WRITE_WIRE_FIXTURES=1 cargo test --locked --workspace --tests every_variant_has_a_wire_fixture

.PHONY: faults
faults: ## simulate consensus and ledger under faults with 500 seeds (ARGS="FIRST COUNT", or one SEED for its trace)
	@cargo run --locked --package mesh30k-chain-core --example faults -- $(ARGS)

.PHONY: optional-tools
optional-tools:
	@.tools/setup.sh --optional

.PHONY: build-tests
build-tests:
	@.tools/setup.sh --tests
	@.tools/rocksdb-configure.sh
	@.tools/dependency-cache.sh restore
	@echo "Building the tests. On two cores at 2 GHz, this takes about 12 minutes after the first \`make build\`."
	@# Whole-system tests start the binary. Building it with the tests compiles each dependency with one set of features.
	@$(STAGE) build cargo build --locked --workspace --lib --bins --tests
	@.tools/dependency-cache.sh save

.PHONY: build-extended
build-extended:
	@$(STAGE) 'build: extended' cargo build --locked --workspace --test extended

.PHONY: extended-tools
extended-tools:
	@.tools/setup.sh --extended
	@for name in browser clients checkers uv; do $(STAGE) "tools: $$name" .tools/$$name.sh; done

.PHONY: verify
verify: ## check format, lints, rustdoc and the rules for dependencies
	@$(STAGE) format cargo fmt --all --check
	@$(STAGE) scripts .tools/lint-scripts.sh
	@$(STAGE) 'dependency rules' .tools/dependency-rules.sh
	@$(STAGE) cargo-deny .tools/deny.sh
	@$(STAGE) clippy $(MAKE) --no-print-directory lint
	@# Naming an example enables dev-dependencies, so features resolve as they did for clippy and nothing is checked twice.
	@$(AS_CLIPPY) RUSTDOCFLAGS='--deny warnings' $(STAGE) rustdoc \
		cargo doc --locked --workspace --exclude mesh30k-fuzz --no-deps --keep-going --lib --example lanes

.PHONY: doctests
doctests:
	@$(STAGE) doctests cargo test --locked --workspace --exclude mesh30k-fuzz --doc

.PHONY: fmt
fmt: ## format the code
	@cargo fmt --all

.PHONY: lint
lint: ## run clippy only
	@cargo clippy --locked --workspace --all-targets -- --deny warnings
	@cargo clippy --locked --workspace --test extended -- --deny warnings

.PHONY: deny
deny: ## check licences, bans, sources and security advisories of dependencies with cargo-deny
	@.tools/deny.sh --fetch

.PHONY: docs
docs: build ## regenerate docs/openapi.json and the generated pages in docs/reference
	@$(MESH30K) openapi >docs/openapi.json
	@$(MESH30K) manual --markdown --out docs/reference

.PHONY: pictures
pictures: build ## retake the screenshots in docs/figures on busy local meshes (needs Chromium, pngquant, tmux and the font Inter)
	@.tools/browser.sh
	@node tests/page/pictures.js $(abspath $(MESH30K))
	@.tools/terminal-pictures.py $(MESH30K)

.PHONY: book
book: ## build the documentation into target/book with mdbook
	@command -v mdbook >/dev/null || { echo "mdbook is not installed; run: cargo install mdbook --locked"; exit 1; }
	@mdbook build docs

.PHONY: clean-data
clean-data: ## delete all local networks and their keys (asks first); keeps the build
	@if [ ! -e "$(DATA)" ]; then echo "$(DATA) does not exist"; exit 0; fi; \
	if [ "$${YES:-}" != 1 ]; then read -r -p "delete $(DATA) and all keys in it? [y/N] " answer; [ "$$answer" = y ] || exit 1; fi; \
	rm -rf "$(DATA)"; echo "deleted $(DATA)"
