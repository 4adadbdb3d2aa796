#!/usr/bin/env bash
# Install Python 3.14 with the server's locked dependencies. It's the newest version that has wheels
# for both SQLite drivers. Requires micromamba.
#
# usage: scripts/get-python.sh DIRECTORY
set -euo pipefail
unset CDPATH
folder=$(realpath -m "${1:?the folder to install into}")
cd "$(dirname "$0")/.."

if [[ ! -x $folder/bin/python ]]; then
  micromamba create --yes --quiet --prefix "$folder" --channel conda-forge python=3.14 pip >&2
fi
# sqlcipher3 is normally only installed on arm64, so strip its environment marker.
sed -E 's/^(sqlcipher3==[^ ]+) ;[^\\]*/\1 /' requirements/run.lock >"$folder/run.lock"
"$folder/bin/python" -m pip install --quiet --disable-pip-version-check --root-user-action ignore \
  --no-compile --no-deps --require-hashes --requirement "$folder/run.lock" >&2
