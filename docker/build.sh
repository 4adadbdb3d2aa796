#!/usr/bin/env bash
# Build all files of a release into dist/: docker/build.sh VIRTUAL_ENVIRONMENT
# docs/install.md explains the files. The image is for this machine's processor; the other files suit any.
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/.."
umask 022
environment=$(realpath "${1:?usage: docker/build.sh VIRTUAL_ENVIRONMENT}")
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' service/pyproject.toml)
readonly environment version

say() { printf 'build: %s\n' "$*" >&2; }

# Report everything that is missing at once, before the first slow step.
check_needs() {
  local missing=()
  git ls-files --error-unmatch Makefile >/dev/null 2>&1 || missing+=("a clone of the repository, because Git lists the source files")
  docker version >/dev/null 2>&1 || missing+=("a Docker engine for the image: start it, or add yourself to its group")
  command -v helm >/dev/null || missing+=("the program helm for the chart: install Helm 3.14 or later")
  [[ ${#missing[@]} -gt 0 ]] || return 0
  printf 'build: nothing was built; this needs %s\n' "${missing[@]}" >&2
  exit 1
}

# Only files that Git tracks enter a release. So no .env and no remains of an earlier build can get in.
copy_sources() {
  mkdir "$source"
  git ls-files -z | tar --create --null --dereference --hard-dereference --mode=u+w,go-w,a+rX --files-from - |
    tar --extract --no-same-owner --directory "$source"
}

# uv builds each wheel from its source archive, which shows that the archive is complete.
build_packages() {
  local project
  for project in client raft service; do
    "$environment/bin/uv" build --quiet --no-build-isolation --no-sources --no-create-gitignore \
      --python "$environment/bin/python" --out-dir "$out" "$source/$project"
  done
}

# The file names our wheels by their paths, so pip never asks an index for a package called kvorum.
write_requirements() (
  cd "$out"
  echo "# kvorum $version with its tested packages. In this folder, run: pip install --no-deps --requirement requirements.txt"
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

# Helm's own name for the file would be too close to that of the client's source archive.
build_chart() {
  helm package "$source/docker/helm/kvorum" --destination "$out" >/dev/null
  mv "$out/kvorum-$version.tgz" "$out/kvorum-chart-$version.tgz"
}

# The files keep their paths, so that a guide's commands are the same in a clone.
build_guides() {
  make --silent docs >/dev/null
  cp -r build/site "$source/site"
  tar --create --gzip --owner=0 --group=0 --numeric-owner --mode=a+rX --file "$out/kvorum-guides-$version.tar.gz" \
    --directory "$source" LICENSE site examples docker/machine docker/helm/kvorum/files
}

check_needs
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
readonly source=$work/source out=$work/dist
rm -rf dist
mkdir "$out"
copy_sources
say "the wheels and source archives of $version"
build_packages
write_requirements >"$out/requirements.txt"
say "the chart"
build_chart
say "the site, and the files that its guides use"
build_guides
say "the image kvorum:$version"
build_image
(cd "$out" && sha256sum -- *) >"$work/SHA256SUMS"
mv "$work/SHA256SUMS" "$out"
mv "$out" dist
ls -lh dist
say "dist/ is complete; docs/install.md says how to install its files"
