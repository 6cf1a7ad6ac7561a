#!/usr/bin/env bash
# Installs the large programs of the model tests in `make soak`: the Codex CLI, opencode and Ollama. The tests run this script.
# Each comes from its publisher or from conda-forge. Needs npm and micromamba. Does nothing if they are installed.
set -euo pipefail
folder=${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/soak-clients
wanted=$(cksum <"${BASH_SOURCE[0]}")

[ "$(cat "$folder/complete" 2>/dev/null)" != "$wanted" ] || exit 0
for program in npm micromamba; do
    command -v "$program" >/dev/null || { echo "soak-clients: $program is not installed" >&2; exit 1; }
done
rm -rf "$folder"
mkdir -p "$folder"
cd "$folder"

# Ollama needs its own prefix: beside llama.cpp's libraries, its runner crashes.
micromamba create --yes --quiet --prefix "$folder/ollama" --override-channels --channel conda-forge 'ollama=0.24.0=cpu*' >&2
npm install --prefix . --silent --no-audit --no-fund --ignore-scripts @openai/codex@0.177.3 opencode-ai@1.19.5 >&2
# This script selects opencode's binary for this machine.
node node_modules/opencode-ai/postinstall.mjs >&2
echo "$wanted" >complete
