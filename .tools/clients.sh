#!/usr/bin/env bash
# Installs the tools of the /mcp and /openai/v1 tests: the official clients, an agent framework, llama.cpp's server and a small model.
# Each comes from its publisher or from conda-forge. Needs python3, npm and micromamba. Does nothing if they are installed.
set -euo pipefail
tools=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
folder=${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/clients
wanted=$(cat "$tools/clients.sh" "$tools/small-model.py" | cksum)

mkdir -p "$folder"
if command -v flock >/dev/null; then
    exec 9>"$folder.lock"
    flock 9
fi
[ "$(cat "$folder/complete" 2>/dev/null)" != "$wanted" ] || exit 0
for program in python3 npm micromamba; do
    command -v "$program" >/dev/null || { echo "clients: $program is not installed" >&2; exit 1; }
done
rm -rf "$folder"
mkdir "$folder"
cd "$folder"

{
    micromamba create --yes --quiet --prefix "$folder/llama" --override-channels --channel conda-forge 'llama.cpp=9222=cpu*'
    npm install --prefix . --silent --no-audit --no-fund --ignore-scripts @modelcontextprotocol/client@2.6.0 openai@6.30.1
} >&2 &
others=$!
trap wait EXIT
python3 -m venv python
python/bin/pip install --quiet --no-compile --disable-pip-version-check \
    anthropic==2.25.0 mcp==2.4.1 openai==3.76.1 openai-agents==0.28.0 gguf==0.19.0 huggingface_hub==2.8.0
HF_HUB_DISABLE_PROGRESS_BARS=1 python/bin/python "$tools/small-model.py" smollm2.gguf
wait "$others"

# Check that the tools start, and compile the Python modules now so that no test waits for that.
llama/bin/llama-server --version 2>/dev/null
PYTHONDONTWRITEBYTECODE='' python/bin/python -c 'import agents, anthropic.resources.messages, httpcore2, mcp, openai.resources.chat, openai.resources.responses'
echo "$wanted" >complete
