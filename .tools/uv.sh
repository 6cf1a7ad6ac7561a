#!/usr/bin/env bash
# Installs uv and uvx from PyPI for `make soak`, and prints their folder. Needs python3. Does nothing else if they are installed.
set -euo pipefail
folder=${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/uv
wanted=$(cksum <"${BASH_SOURCE[0]}")

if [ "$(cat "$folder/complete" 2>/dev/null)" != "$wanted" ]; then
    rm -rf "$folder"
    python3 -m venv "$folder/venv"
    "$folder/venv/bin/pip" install --quiet --disable-pip-version-check uv==0.13.15 >&2
    # On the PATH, the virtual environment would hide the system's Python.
    mkdir "$folder/bin"
    mv "$folder"/venv/bin/{uv,uvx} "$folder/bin"
    rm -rf "$folder/venv"
    echo "$wanted" >"$folder/complete"
fi
echo "$folder/bin"
