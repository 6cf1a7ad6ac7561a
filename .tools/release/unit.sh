#!/bin/sh
# Prints a packaged systemd unit:  unit.sh user|system
# `mesh30k node service install` builds its units from the same files, without the sandbox.
set -eu
kind=${1:?usage: unit.sh user|system}
cd "$(dirname "$0")/../../cli/units"
cat "packaged-$kind.conf" "$kind.conf" common.conf sandbox.conf
