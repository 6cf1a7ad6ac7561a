#!/usr/bin/env bash
# Lists the build tools that are missing on this machine, and installs them if the package manager is apt.
#
#   .tools/setup.sh              for building: a C++ compiler, libclang with its headers, make and Rust
#   .tools/setup.sh --optional   only what a node can do without: bubblewrap. Declining it is not an error.
#   .tools/setup.sh --tests      also for `make test`: the small programs that its tests run
#   .tools/setup.sh --extended   also for `make test-all`: rustfmt, clippy, cargo-nextest, a browser and other large programs
#   .tools/setup.sh --soak       also for `make soak`
#
# Asks before installing, unless CI=true or YES=1. With another package manager it prints the command to run and exits.
set -euo pipefail

rust_wanted=1.100.0
node_wanted=26
nextest_version=0.9.143
say() { printf 'setup: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

# Each level includes those before it.
optional=-1 build=0 tests=1 extended=2 soak=3
case "${1:-}" in
'') level=$build ;;
--optional) level=$optional ;;
--tests) level=$tests ;;
--extended) level=$extended ;;
--soak) level=$soak ;;
*) die "unknown argument $1; usage: setup.sh [--optional|--tests|--extended|--soak]" ;;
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

has_rust() {
    local found
    # `rustc --version` prints "rustc 1.100.0 (...)".
    has cargo && found=$(rustc --version 2>/dev/null | cut -d ' ' -f 2) &&
        [ "$(printf '%s\n%s\n' "$rust_wanted" "$found" | sort -V | head -n 1)" = "$rust_wanted" ]
}

# The Makefile extends the PATH in the same way, so a new installation of Rust works without a new shell.
cargo_bin=${CARGO_HOME:-$HOME/.cargo}/bin
[[ :$PATH: == *":$cargo_bin:"* ]] || PATH=$cargo_bin:$PATH

missing=()    # descriptions for the user
packages=()   # apt package names
lacks() { missing+=("$1"); packages+=("${@:2}"); }
has "${CXX:-c++}" || lacks "a C++ compiler (for RocksDB)" g++
has cc || lacks "a C compiler (for lz4 and the linker)" gcc libc6-dev
has_libclang || lacks "libclang with its headers (for the RocksDB bindings)" libclang-dev
has make || lacks "make" make
has_rust || has rustup || has curl || lacks "curl (to download rustup)" curl ca-certificates
if ((level >= tests)); then
    # Native jobs run the system's Python, and the other tests run the first one on the PATH.
    { [ -x /usr/bin/python3 ] && python3 -c 'import ensurepip' 2>/dev/null; } || lacks "Python with venv (for tests of the SDK)" python3 python3-venv
    has curl || lacks "curl (for tests of the API)" curl ca-certificates
    has git || lacks "git (for tests of upgrades)" git
    has minisign || lacks "minisign (for tests of signed updates)" minisign
    has xz || lacks "xz (for tests of updates)" xz-utils
    [ "$(uname)" != Linux ] || has bwrap || lacks "bwrap (to confine native jobs)" bubblewrap
fi
if ((level >= extended)); then
    [ "$(id -u)" -eq 0 ] || die "these tests need root, for network namespaces and mounts; \`make test\` does not"
    has micromamba || die "these tests need micromamba; see https://mamba.readthedocs.io"
    has ss || lacks "ip and ss (for tests of the network)" iproute2
    has nft || lacks "nft (for tests with NAT routers)" nftables
    has faketime || lacks "faketime (for tests with wrong clocks)" faketime
    has shellcheck || lacks "ShellCheck (to lint scripts)" shellcheck
    has hledger || lacks "hledger (to check the accounting journal)" hledger
    has tmux || lacks "tmux (for tests in a terminal)" tmux
    has ssh-agent || lacks "ssh-agent (to hold keys)" openssh-client
    has nginx /usr/sbin/nginx || lacks "nginx (as a reverse proxy)" nginx-light
    has perl || lacks "Perl (to run as a native job)" perl
    [ -x /usr/bin/java ] || lacks "Java (to run as a native job)" default-jdk-headless
    /usr/bin/python3 -c 'import numpy' 2>/dev/null || lacks "NumPy (to run as a native job)" python3-numpy
    { has skopeo && has umoci && has docker-registry; } ||
        lacks "skopeo, umoci and docker-registry (to test container images)" skopeo umoci docker-registry
    has ffmpeg || lacks "ffmpeg (to run as a native job)" ffmpeg
    { has npm && [ "$(node --print 'parseInt(process.versions.node)')" -ge "$node_wanted" ]; } ||
        die "these tests need Node.js $node_wanted or later, with npm; see https://nodejs.org"
    has chromium chromium-browser google-chrome || lacks "Chromium (to call a model from a page)" chromium
fi
if ((level >= soak)); then
    [ -x /usr/sbin/sshd ] || lacks "sshd (to run as a job, and to compare --together with ssh)" openssh-server
    [ -e /usr/lib/python3.11/test/test_concurrent_futures.py ] || lacks "CPython's tests (to run with our executor)" libpython3.11-testsuite
    has etcd || lacks "etcd (to compare the latency of writes)" etcd-server
    has mpicc || lacks "Open MPI (to run with --nodes)" libopenmpi-dev
    has socat || lacks "socat (as Open MPI's remote shell)" socat
    has qemu-aarch64 || lacks "qemu-aarch64 (to run the ARM64 binary)" qemu-user
    has miniupnpd || lacks "miniupnpd (to test port mapping)" miniupnpd-nftables miniupnpd
    compgen -G '/usr/lib/python3.*/test/test_concurrent_futures*' >/dev/null ||
        lacks "Python with venv and CPython's tests (to test the executor)" python3-full
    { has clang-14 && has wasm-ld-14 && [ -d /usr/include/wasm32-wasi ]; } ||
        lacks "clang 14 for WASI (to build SQLite)" clang-14 lld-14 wasi-libc libclang-rt-14-dev-wasm32
fi

as_root() {
    if [ "$(id -u)" -eq 0 ]; then
        "$@"
    elif has sudo; then
        sudo "$@"
    else
        die "root is needed for: $* (there is no sudo; run it as root)"
    fi
}

apt_install() {
    as_root apt-get update -q >&2 &&
        as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" >&2
}

agreed() {
    if [ "${CI:-}" = true ] || [ "${YES:-}" = 1 ]; then return 0; fi
    [ -t 0 ] || return 1
    local answer
    read -r -p "setup: continue? [y/N] " answer
    case "$answer" in y | Y | yes) return 0 ;; *) return 1 ;; esac
}

if ((level == optional)); then
    if [ "$(uname)" != Linux ] || has bwrap; then exit 0; fi
    say "bubblewrap is missing; without it, native jobs have no /tmp, no ports and no container images"
    if has apt-get; then
        say "package to install with apt: bubblewrap"
        # The subshell keeps a missing sudo from ending this script.
        if agreed && (apt_install bubblewrap); then exit 0; fi
    fi
    say "continuing without it; you can install the package bubblewrap later"
    exit 0
fi

if [ ${#missing[@]} -gt 0 ]; then
    say "these tools are missing:"
    for item in "${missing[@]}"; do say "  - $item"; done
    if has apt-get; then
        say "packages to install with apt: ${packages[*]}"
        agreed || die "nothing was installed; run with YES=1, or run: apt-get install ${packages[*]}"
        apt_install "${packages[@]}" || die "apt could not install ${packages[*]}"
        has_libclang || die "apt installed ${packages[*]}, but libclang is still not found; set LIBCLANG_PATH to its folder"
    elif has dnf; then
        die "run this, then try again: sudo dnf install gcc gcc-c++ clang-devel make curl git python3 perl iproute nftables minisign bubblewrap xz libfaketime"
    elif has brew; then
        die "run this, then try again: xcode-select --install; brew install llvm make minisign"
    else
        die "install them with your package manager, then try again"
    fi
fi

# Asks, and then runs a command. $1 says why.
offer() {
    say "$1; to install it: $2"
    agreed || die "it was not installed; run that command, or run again with YES=1"
    eval "$2" >&2
}

if ! has_rust; then
    if has rustup; then
        install_rust="rustup toolchain install $rust_wanted && rustup override set $rust_wanted"
    else
        install_rust="curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --default-toolchain $rust_wanted"
    fi
    offer "Rust $rust_wanted or later is missing" "$install_rust"
    hash -r
    has_rust || die "an older Rust is still in use; put $cargo_bin first on the PATH, and check \`rustup show\`"
fi
if ((level >= extended)); then
    cargo fmt --version &>/dev/null || offer "rustfmt is missing" "rustup component add rustfmt"
    cargo clippy --version &>/dev/null || offer "clippy is missing" "rustup component add clippy"
    cargo nextest show-config version &>/dev/null ||
        offer "cargo-nextest (the test runner) is missing or too old" "cargo install cargo-nextest --locked --force --version $nextest_version"
fi
