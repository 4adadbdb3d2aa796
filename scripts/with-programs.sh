#!/usr/bin/env bash
# Run a command with the programs from requirements/conda.txt on PATH.
#
# usage: scripts/with-programs.sh VIRTUAL_ENVIRONMENT COMMAND...
#
# Our pinned Helm takes precedence. The rest go last, because they include conda's own Python, Node,
# and OpenSSL, which must not replace the system's.
set -euo pipefail
programs=$(realpath "${1:?usage: scripts/with-programs.sh VIRTUAL_ENVIRONMENT COMMAND...}")/programs
shift

if [[ -x $programs/bin/helm && ! -L $programs/pinned/helm ]]; then
  mkdir -p "$programs/pinned"
  ln -sf ../bin/helm "$programs/pinned/helm"
fi
PATH=$programs/pinned:$PATH:$programs/bin:$programs/lib/dotnet exec "$@"
