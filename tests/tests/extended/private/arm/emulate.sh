#!/usr/bin/env bash
# Writes FOLDER/mesh30k, a script that runs a binary under qemu-user:  emulate.sh ARCHITECTURE BINARY FOLDER
# Its sandbox workers are NOT CONFINED, so use it only in tests. Each one logs its system calls to FOLDER/trace.PID.
set -euo pipefail

arch=$1
program=$(realpath "$2")
folder=$(realpath -m "$3")
here=$(dirname "$(realpath "${BASH_SOURCE[0]}")")
toolchain=("$here/../../../../../.tools/release/with-toolchain.sh" "$arch")
qemu=$(command -v "qemu-$arch") || { echo "qemu-$arch is missing; run: apt-get install qemu-user" >&2; exit 1; }

mkdir -p "$folder"
compiler=$("${toolchain[@]}" sh -c 'command -v "$CC"')
"$compiler" -shared -fPIC -DPROGRAM="\"$program\"" -DSCRIPT="\"$folder/mesh30k\"" -o "$folder/shim.so" "$here/shim.c" -ldl

command=("$qemu" -E "LD_PRELOAD=$folder/shim.so")
if [ "$arch" = aarch64 ]; then
    # This is the CPU of a Raspberry Pi 4, with the oldest supported glibc.
    libgcc=$("$compiler" -print-file-name=libgcc_s.so.1)
    ln -sf "$libgcc" "$folder"
    command+=(-cpu cortex-a72 -L "$("$compiler" -print-sysroot)" -E "LD_LIBRARY_PATH=$folder")
fi
cat >"$folder/mesh30k" <<END
#!$BASH
if [ "\$1" = sandbox-worker ]; then
    export QEMU_STRACE=1
    # A worker may not write to files.
    exec 2> >(exec $(command -v cat) >${folder@Q}/trace.\$\$)
fi
exec ${command[*]@Q} ${program@Q} "\$@"
END
chmod +x "$folder/mesh30k"
