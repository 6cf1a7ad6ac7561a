#!/usr/bin/env bash
# Lists the build tools that are missing on this machine, and installs them if the package manager is apt.
#
#   .tools/setup.sh           for building: a C++ compiler, libclang with its headers, make and cargo
#   .tools/setup.sh --tests   for testing, also: cargo-nextest, minisign, hledger, and on Linux bubblewrap, faketime, iproute2, nftables and xz
#
# With SOAK=1, it also checks the system packages that `make soak` needs.
# Asks before installing, unless CI=true or YES=1. With another package manager it prints the command to run and exits.
set -euo pipefail

rust_wanted=1.95
say() { printf 'setup: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

want_tests=no
case "${1:-}" in
'') ;;
--tests) want_tests=yes ;;
*) die "unknown argument $1; usage: setup.sh [--tests]" ;;
esac

has() { command -v "$@" >/dev/null 2>&1; }

# bindgen loads libclang at build time and needs its built-in headers, such as stddef.h.
has_libclang() {
    local pattern library=no headers=no
    for pattern in "${LIBCLANG_PATH:-/nonexistent}" /usr/lib/llvm-*/lib /usr/lib/*-linux-gnu /usr/lib64 /usr/lib /usr/local/lib \
        /opt/homebrew/opt/llvm/lib /usr/local/opt/llvm/lib /Library/Developer/CommandLineTools/usr/lib \
        /Applications/Xcode.app/Contents/Developer/Toolchains/XcodeDefault.xctoolchain/usr/lib; do
        if compgen -G "$pattern/libclang*.so*" >/dev/null || compgen -G "$pattern/libclang*.dylib" >/dev/null; then library=yes; fi
        if compgen -G "$pattern/clang/*/include/stddef.h" >/dev/null; then headers=yes; fi
    done
    [ "$library" = yes ] && [ "$headers" = yes ]
}

missing=()    # descriptions for the user
packages=()   # apt package names
lacks() { missing+=("$1"); packages+=("${@:2}"); }
has "${CXX:-c++}" || lacks "a C++ compiler (for RocksDB)" g++
has cc || lacks "a C compiler (for lz4 and the linker)" gcc libc6-dev
has_libclang || lacks "libclang with its headers (for the RocksDB bindings)" libclang-dev
has make || lacks "make" make
# Only Linux has network namespaces. Elsewhere, or without root, the tests that need them report that they are skipped.
if [ "$want_tests" = yes ] && [ "$(uname)" = Linux ] && ! has ip; then lacks "ip (for tests in network namespaces)" iproute2; fi
if [ "$want_tests" = yes ] && [ "$(uname)" = Linux ] && [ "$(id -u)" -eq 0 ] && ! has nft; then lacks "nft (for tests with NAT routers)" nftables; fi
if [ "$want_tests" = yes ] && [ "$(uname)" = Linux ] && ! has bwrap; then lacks "bwrap (to confine native jobs)" bubblewrap; fi
if [ "$want_tests" = yes ] && ! has minisign; then lacks "minisign (for tests of signed updates)" minisign; fi
if [ "$want_tests" = yes ] && [ "$(uname)" = Linux ] && ! has xz; then lacks "xz (for tests of updates)" xz-utils; fi
if [ "$want_tests" = yes ] && [ "$(uname)" = Linux ] && ! has faketime; then lacks "faketime (for tests with wrong clocks)" faketime; fi
if [ "${SOAK:-}" = 1 ]; then
    [ -x /usr/sbin/sshd ] || lacks "sshd (to compare --together with ssh)" openssh-server
    has qemu-aarch64 || lacks "qemu-aarch64 (to run the ARM64 binary)" qemu-user
    has miniupnpd || lacks "miniupnpd (to test port mapping)" miniupnpd-nftables miniupnpd
    has ffmpeg || lacks "ffmpeg (to run as a native job)" ffmpeg
    has xz || lacks "xz (to run as a native job)" xz-utils
    has curl || lacks "curl (to read streams from the API)" curl
    has npm || lacks "npm (to install model clients and Playwright)" npm
    has chromium chromium-browser google-chrome || lacks "Chromium (to call a model from a page)" chromium
    compgen -G '/usr/lib/python3.*/test/test_concurrent_futures*' >/dev/null ||
        lacks "Python with venv and CPython's tests (to test the executor)" python3-full
    { has clang-14 && has wasm-ld-14 && [ -d /usr/include/wasm32-wasi ]; } ||
        lacks "clang 14 for WASI (to build SQLite)" clang-14 lld-14 wasi-libc libclang-rt-14-dev-wasm32
fi

# One test checks the exported journal with hledger. Without hledger, only that test cannot run.
want_hledger=no
if [ "$want_tests" = yes ] && ! has hledger; then want_hledger=yes; fi

as_root() {
    if [ "$(id -u)" -eq 0 ]; then
        "$@"
    elif has sudo; then
        sudo "$@"
    else
        die "root is needed for: $* (there is no sudo; run it as root)"
    fi
}

agreed() {
    if [ "${CI:-}" = true ] || [ "${YES:-}" = 1 ]; then return 0; fi
    [ -t 0 ] || return 1
    local answer
    read -r -p "setup: continue? [y/N] " answer
    case "$answer" in y | Y | yes) return 0 ;; *) return 1 ;; esac
}

if [ ${#missing[@]} -gt 0 ]; then
    say "these tools are missing:"
    for item in "${missing[@]}"; do say "  - $item"; done
    if has apt-get; then
        say "packages to install with apt: ${packages[*]}"
        agreed || die "nothing was installed; run with YES=1, or run: apt-get install ${packages[*]}"
        as_root apt-get update -q >&2
        as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "${packages[@]}" >&2
        has_libclang || die "apt installed ${packages[*]}, but libclang is still not found; set LIBCLANG_PATH to its folder"
    elif has dnf; then
        die "run this, then try again: sudo dnf install gcc gcc-c++ clang-devel make iproute minisign bubblewrap xz"
    elif has brew; then
        die "run this, then try again: xcode-select --install; brew install llvm make minisign"
    else
        die "install them with your package manager, then try again"
    fi
fi

if [ "$want_hledger" = yes ]; then
    say "hledger is missing (a test uses it to check the exported journal)"
    if ! has apt-get; then
        say "install it with your package manager or from https://hledger.org; until then, set MESH30K_WITHOUT_HLEDGER=1 for tests"
    elif ! agreed; then
        say "hledger was not installed; run: apt-get install hledger, or set MESH30K_WITHOUT_HLEDGER=1 for tests"
    else
        { as_root apt-get update -q && as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends hledger; } >&2 ||
            say "apt could not install hledger; set MESH30K_WITHOUT_HLEDGER=1 to run the tests without it"
    fi
fi

if ! has cargo && [ -x "$HOME/.cargo/bin/cargo" ]; then
    die "cargo is in $HOME/.cargo/bin, which is not on the PATH; run: . \"$HOME/.cargo/env\""
fi
has cargo || die "cargo is missing (Rust $rust_wanted or later); distribution packages are usually too old, so install it from https://rustup.rs"
# `rustc --version` prints "rustc 1.95.0 (...)".
rust_found=$(rustc --version | cut -d ' ' -f 2)
if [ "$(printf '%s\n%s\n' "$rust_wanted" "$rust_found" | sort -V | head -n 1)" != "$rust_wanted" ]; then
    die "Rust $rust_wanted or later is required, but found $rust_found; run: rustup update stable"
fi
if [ "$want_tests" = yes ]; then
    cargo fmt --version >/dev/null 2>&1 || die "rustfmt is missing; run: rustup component add rustfmt"
    cargo clippy --version >/dev/null 2>&1 || die "clippy is missing; run: rustup component add clippy"
    if ! cargo nextest --version >/dev/null 2>&1; then
        say "cargo-nextest (the test runner) is missing; 'cargo install cargo-nextest --locked' takes a few minutes"
        agreed || die "nothing was installed; run with YES=1, or run: cargo install cargo-nextest --locked"
        cargo install cargo-nextest --locked >&2
    fi
fi
