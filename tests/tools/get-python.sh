#!/usr/bin/env bash
# The newest supported Python, with the locked packages of a node and both SQLite drivers. It needs micromamba.
#
# usage: export OTHER_PYTHON=$(tests/tools/get-python.sh FOLDER)
set -euo pipefail
folder=$(realpath -m "${1:?the folder to install into}")
cd "$(dirname "$0")/../.."

if [[ ! -x $folder/bin/python ]]; then
  micromamba create --yes --quiet --prefix "$folder" --channel conda-forge python=3.14 pip >&2
fi
# A node installs sqlcipher3 only on arm64, so this removes the condition.
sed -E 's/^(sqlcipher3==[^ ]+) ;[^\\]*/\1 /' requirements/run.lock >"$folder/run.lock"
"$folder/bin/python" -m pip install --quiet --disable-pip-version-check --root-user-action ignore \
  --no-compile --no-deps --require-hashes --requirement "$folder/run.lock" >&2
echo "$folder/bin/python"
