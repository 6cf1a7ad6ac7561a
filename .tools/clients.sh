#!/usr/bin/env bash
# Installs the tools of the /mcp and /openai/v1 tests: the official clients, two frameworks, llama.cpp's server and three small models.
# The examples in cli/examples also need an MCP server and pyserial.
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
    npm install --prefix . --silent --no-audit --no-fund --ignore-scripts @modelcontextprotocol/client@2.6.0 openai@7.83.0 \
        @modelcontextprotocol/server-memory@2026.8.31
} >&2 &
others=$!
trap wait EXIT
python3 -m venv python
python/bin/pip install --quiet --no-compile --disable-pip-version-check \
    anthropic==2.25.0 mcp==2.4.1 openai==3.76.1 openai-agents==0.28.0 gguf==0.19.0 huggingface_hub==2.8.0 \
    langchain-core==1.9.8 langchain-openai==1.8.11 pyserial==3.5
# All three models have the licence Apache-2.0.
convert() { HF_HUB_DISABLE_PROGRESS_BARS=1 python/bin/python "$tools/small-model.py" "$@"; }
convert HuggingFaceTB/SmolLM2-135M-Instruct 12fd25f77366fa6b3b4b768ec3050bf629380bac smollm2.gguf
convert sentence-transformers/all-MiniLM-L6-v2 1110a243fdf4706b3f48f1d95db1a4f5529b4d41 minilm.gguf
convert cross-encoder/ms-marco-MiniLM-L6-v2 233902d25c440f23af6f7d6e94d2946bac0bee0a ms-marco.gguf
wait "$others"

# Check that the tools start, and compile the Python modules now so that no test waits for that.
llama/bin/llama-server --version 2>/dev/null
PYTHONDONTWRITEBYTECODE='' python/bin/python -c '
import agents, anthropic.resources.messages, httpcore2, mcp, openai.resources.chat, openai.resources.responses
import langchain_core.vectorstores.in_memory, langchain_openai'
echo "$wanted" >complete
