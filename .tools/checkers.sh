#!/usr/bin/env bash
# Installs schemathesis and promtool, which check a node's API and metrics, mypy and Ruff for Python, and TypeScript.
# Adds the libraries of cli/examples/pay and of its tests. Needs python3 and npm. Does nothing if they are installed.
# promtool comes from the PATH or from Debian's package. The package is only unpacked, because installing it starts a server.
set -euo pipefail
folder=${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/checkers
example=$(cd "$(dirname "${BASH_SOURCE[0]}")/../cli/examples/pay" && pwd)
wanted=$(cat "${BASH_SOURCE[0]}" "$example"/{requirements.txt,package.json} | cksum)

mkdir -p "$folder"
if command -v flock >/dev/null; then
    exec 9>"$folder.lock"
    flock 9
fi
[ "$(cat "$folder/complete" 2>/dev/null)" != "$wanted" ] || exit 0
rm -rf "$folder"
python3 -m venv "$folder"
cd "$folder"

bin/pip install --quiet --disable-pip-version-check schemathesis==4.32.5 mypy==2.5.0 ruff==0.17.8 \
    mnemonic==0.21 --requirement "$example/requirements.txt"
cp "$example/package.json" .
npm install --prefix . --silent --no-audit --no-fund --ignore-scripts typescript@7.1.2 @types/node@26.6.13
if promtool=$(command -v promtool); then
    ln -s "$promtool" bin/promtool
else
    # promtool is a separate package since Debian 13.
    download() { apt-get -qq download promtool 2>/dev/null || apt-get -qq -o APT::Sandbox::User=root download prometheus; }
    download || { apt-get -qq update && download; }
    dpkg-deb --fsys-tarfile prom*.deb | tar -x --strip-components 2 ./usr/bin/promtool
    rm prom*.deb
fi

bin/promtool --version >/dev/null
echo "$wanted" >complete
