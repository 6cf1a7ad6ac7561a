#!/usr/bin/env bash
# Installs the tools of the browser tests: Playwright, its MCP server, axe, TypeScript and ESLint. Needs npm and Chromium.
# Does nothing if they are installed.
set -euo pipefail
folder=${XDG_CACHE_HOME:-$HOME/.cache}/mesh30k/browser
# openapi-typescript needs the compiler API of TypeScript 5.
packages=(playwright-core@1.66.1 axe-core@4.14.2 typescript@5.9.3 openapi-typescript@7.13.0 @playwright/mcp@0.0.88
    eslint@10.17.0 @eslint/js@10.0.1 globals@17.16.0)

if ! command -v npm >/dev/null || ! command -v chromium chromium-browser google-chrome >/dev/null; then
    rm -f "$folder/complete"
    echo "browser: npm or Chromium is not installed (.tools/setup.sh --extended says how)" >&2
    exit 1
fi
[ "$(cat "$folder/complete" 2>/dev/null)" != "${packages[*]}" ] || exit 0
rm -rf "$folder"
mkdir -p "$folder"
npm install --prefix "$folder" --silent --no-audit --no-fund --ignore-scripts "${packages[@]}"
echo "${packages[*]}" >"$folder/complete"
