#!/usr/bin/env bash
# Refresh the lock files from the files pyproject.toml: tests/tools/lock.sh VIRTUAL_ENVIRONMENT
#   requirements/run.lock        what a node runs with
#   requirements/extras.lock the extras age and s3, which the image adds
#   requirements/dev.lock    both, with the tools of the tests
#   requirements/docs.lock   what builds the documentation site
#   requirements/audit.lock  what .ci/audit runs
#   requirements/build.lock  what makes the wheels
#   requirements/outages.lock  the Consul client that `make outages` adds to run.lock
# Hashes of every file, for every supported Python and platform, and no address of an index.
set -euo pipefail
cd "$(dirname "$0")/../.."
readonly environment=${1:?usage: tests/tools/lock.sh VIRTUAL_ENVIRONMENT}
export UV_PYTHON=$environment/bin/python
readonly uv=$environment/bin/uv

lock() {
  "$uv" pip compile --quiet --upgrade --universal --python-version 3.11 --generate-hashes --no-header --no-emit-package kvorum --no-emit-package kvorum-raft "$@"
}
lock service/pyproject.toml --output-file requirements/run.lock
# The packages of the first file are left out, so that the second contains only what the extras add.
mapfile -t present < <(sed -n 's/^\([a-z0-9-]*\)==.*/--no-emit-package=\1/p' requirements/run.lock)
lock service/pyproject.toml --all-extras --constraint requirements/run.lock "${present[@]}" --no-annotate --output-file requirements/extras.lock
# These files are constraints of the next one: what is tested is what runs.
lock service/pyproject.toml --all-extras --group pyproject.toml:dev --constraint requirements/run.lock --constraint requirements/extras.lock --output-file requirements/dev.lock
lock --group pyproject.toml:docs --constraint requirements/dev.lock --no-annotate --output-file requirements/docs.lock
lock --group pyproject.toml:audit --constraint requirements/dev.lock --no-annotate --output-file requirements/audit.lock
printf 'py-consul\n' | lock - --no-deps --constraint requirements/dev.lock --no-annotate --output-file requirements/outages.lock
printf 'setuptools>=77\n' | lock - --no-annotate --output-file requirements/build.lock
git --no-pager diff --stat -- requirements
