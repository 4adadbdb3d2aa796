#!/usr/bin/env bash
# Checks the scripts of the web UI with Biome's linter (biome.json) and with TypeScript (jsconfig.json).
set -euo pipefail
cd "$(dirname "$0")/../.."

for program in biome tsc node; do
  if ! command -v "$program" >/dev/null; then
    echo "$program is not on PATH, so the JavaScript can't be checked. requirements/conda.txt shows how to install it." >&2
    exit 1
  fi
done

biome lint --error-on-warnings service/features/ui/static
# The tsc of conda-forge finds its files through this variable, which only an activated environment sets.
CONDA_PREFIX=$(dirname "$(command -v tsc)")/.. tsc --project jsconfig.json
