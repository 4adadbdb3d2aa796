#!/usr/bin/env bash
# Build the release artifacts in dist/ (see docs/quickstart.md#build-the-release-files): docker/build.sh VIRTUAL_ENVIRONMENT
# The image is built for the host's architecture. Everything else is architecture-independent.
set -euo pipefail
unset CDPATH
shopt -s inherit_errexit
cd "$(dirname "$0")/.."
umask 022
environment=$(realpath "${1:?usage: docker/build.sh VIRTUAL_ENVIRONMENT}")
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' service/pyproject.toml)
readonly environment version

log() { printf 'build: %s\n' "$*" >&2; }

# Report all missing prerequisites before starting anything slow.
check_prerequisites() {
  local missing=()
  git ls-files --error-unmatch Makefile >/dev/null 2>&1 || missing+=("a clone of the repository, because Git lists the source files")
  docker version >/dev/null 2>&1 || missing+=("Docker to build the image: start it, or add yourself to the docker group")
  command -v helm >/dev/null || missing+=("Helm 3.14 or later to package the chart")
  [[ ${#missing[@]} -gt 0 ]] || return 0
  printf 'build: nothing was built; this needs %s\n' "${missing[@]}" >&2
  exit 1
}

# Copy only tracked files, so that .env and stale build output can't end up in a release.
copy_sources() {
  mkdir "$source"
  git ls-files -z | tar --create --null --dereference --hard-dereference --mode=u+w,go-w,a+rX --files-from - |
    tar --extract --no-same-owner --directory "$source"
}

# uv builds each wheel from its sdist, which verifies that the sdist is complete.
build_packages() {
  local project
  for project in client raft service; do
    "$environment/bin/uv" build --quiet --no-build-isolation --no-sources --no-create-gitignore \
      --python "$environment/bin/python" --out-dir "$out" "$source/$project"
  done
}

# Refer to our wheels by path, so that pip never fetches a package called kvorum from an index.
write_requirements() (
  cd "$out"
  echo "# kvorum $version with pinned dependencies. In this directory, run: pip install --no-deps --requirement requirements.txt"
  echo '--only-binary :all:'
  sha256sum ./*.whl | awk '{ print $2 " --hash=sha256:" $1 }'
  grep -hvE '^ *(#|$)' "$source"/requirements/{run,extras}.lock
)

build_image() {
  local base name
  name=$out/kvorum-image-$version-$(uname -m)
  base=$(bash docker/base-image.sh python)
  docker build --quiet --file "$source/docker/Dockerfile" --tag "kvorum:$version" --build-arg "BASE_IMAGE=$base" \
    --build-arg "REVISION=$(git describe --always --dirty --abbrev=40 --exclude '*')" "$source" >/dev/null
  docker save "kvorum:$version" | gzip >"$name.tar.gz"
  docker run --rm --network none --entrypoint cat "kvorum:$version" /opt/kvorum/contents.cdx.json >"$name.cdx.json"
}

# Rename the chart, because Helm's default filename is easy to confuse with the client's sdist.
build_chart() {
  helm package "$source/docker/helm/kvorum" --destination "$out" >/dev/null
  mv "$out/kvorum-$version.tgz" "$out/kvorum-chart-$version.tgz"
}

# Preserve repository paths, so that the documented commands work here as they do in a clone.
build_guides() {
  make --silent docs >/dev/null
  cp -r build/site "$source/site"
  tar --create --gzip --owner=0 --group=0 --numeric-owner --mode=a+rX --file "$out/kvorum-guides-$version.tar.gz" \
    --directory "$source" LICENSE site examples docker/machine docker/helm/kvorum/files
}

check_prerequisites
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
readonly source=$work/source out=$work/dist
rm -rf dist
mkdir "$out"
copy_sources
log "building wheels and sdists for $version"
build_packages
write_requirements >"$out/requirements.txt"
log "packaging the Helm chart"
build_chart
log "building the documentation"
build_guides
log "building image kvorum:$version"
build_image
(cd "$out" && sha256sum -- *) >"$work/SHA256SUMS"
mv "$work/SHA256SUMS" "$out"
mv "$out" dist
ls -lh dist
log "artifacts are in dist/; see docs/quickstart.md#build-the-release-files to install them"
