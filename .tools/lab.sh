#!/usr/bin/env bash
# Installs a research lab's programs for `make soak`: PyTorch, R, pytest, joblib and Snakemake. Prints their prefix.
# The prefix is in /opt, which confined jobs can read. Needs root and micromamba. Does nothing else if they are installed.
set -euo pipefail
folder=/opt/lab
wanted=$(cksum <"${BASH_SOURCE[0]}")

if [ "$(cat "$folder/mesh30k-complete" 2>/dev/null)" != "$wanted" ]; then
    if [ -e "$folder" ] && [ ! -e "$folder/mesh30k-complete" ]; then
        echo "lab: $folder is incomplete, or belongs to another program; move or remove it" >&2
        exit 1
    fi
    rm -rf "$folder"
    umask 022
    micromamba create --yes --quiet --prefix "$folder" --override-channels --channel conda-forge \
        python=3.12.15 pip pytorch-cpu=2.13.0 nomkl numpy=2.5.4 r-base=4.6.1 pytest=9.1.1 joblib=1.6.0 >&2
    "$folder/bin/pip" install --quiet --disable-pip-version-check --root-user-action ignore snakemake==9.27.2 >&2
    echo "$wanted" >"$folder/mesh30k-complete"
fi
echo "$folder"
