#!/usr/bin/env bash
# Install an earlier kvorum commit for the upgrade test, and print the path to its interpreter.
#
# usage: scripts/get-release.sh COMMIT DIRECTORY VIRTUAL_ENVIRONMENT
#   COMMIT               the full hash, so that a shallow clone can fetch it
#   VIRTUAL_ENVIRONMENT  provides the Python used to create the new environment
set -euo pipefail
unset CDPATH
cd "$(dirname "$0")/.."
readonly commit=${1:?the commit} environment=${3:?a virtual environment}
folder=$(realpath -m "${2:?the folder to install into}")/$commit
export PIP_DISABLE_PIP_VERSION_CHECK=1

if [[ ! -f $folder/.installed ]]; then
  if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "get-release: fetching $commit from origin" >&2
    if ! git fetch --quiet --no-tags --depth 1 origin "$commit" >&2; then
      echo "get-release: commit $commit wasn't found locally or on origin, so there is nothing to upgrade from." >&2
      echo "get-release: in a shallow clone try: git fetch --unshallow" >&2
      exit 1
    fi
  fi
  rm -rf "$folder"
  mkdir -p "$folder/source"
  git archive "$commit" | tar -x -C "$folder/source"
  "$environment/bin/python" -m venv "$folder"
  (
    cd "$folder/source"
    for lock in requirements/{build,run}.lock; do
      "$folder/bin/pip" install --quiet --no-deps --require-hashes --requirement "$lock" >&2
    done
    "$folder/bin/pip" install --quiet --no-deps --no-build-isolation ./client ./raft ./service >&2
  )
  rm -rf "$folder/source"
  touch "$folder/.installed"
fi
echo "$folder/bin/python"
