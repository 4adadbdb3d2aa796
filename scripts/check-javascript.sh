#!/usr/bin/env bash
# Lint the web UI with Biome (biome.json) and type-check it with TypeScript (jsconfig.json).
set -euo pipefail
unset CDPATH
cd "$(dirname "$0")/.."

for program in biome tsc node; do
  if ! command -v "$program" >/dev/null; then
    echo "$program is not on PATH, so the JavaScript can't be checked. requirements/conda.txt shows how to install it." >&2
    exit 1
  fi
done

biome lint --error-on-warnings service/features/ui/static
# conda-forge's tsc needs this variable, which is only set in an activated environment.
CONDA_PREFIX=$(dirname "$(command -v tsc)")/.. tsc --project jsconfig.json
