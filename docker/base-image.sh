#!/usr/bin/env bash
# Provide the base images, and print their names: docker/base-image.sh [--yes] [python] [redis]
#
# A missing image is pulled. If no registry answers, this script offers to build kvorum-python:local or
# kvorum-redis:local from Debian's packages; --yes accepts the offer. This needs root and debootstrap, and takes about
# a minute for each image. The script then writes the name into .env, where Compose finds it.
#
# Only these local images hold the certificates that this machine trusts, and point pip at them: behind a
# proxy with a certificate of its own, a build could not reach the package index otherwise.
set -euo pipefail
cd "$(dirname "$0")/.."

readonly suite=trixie
readonly public_mirror=http://deb.debian.org/debian

say() { printf 'base-image: %s\n' "$*" >&2; }
fail() { say "$*"; exit 1; }

usage() {
  sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//;p;}' docker/base-image.sh
  exit "$1"
}

variable_of() { case $1 in python) echo BASE_IMAGE ;; redis) echo REDIS_IMAGE ;; esac; }
official() { case $1 in python) echo python:3.13-slim-trixie ;; redis) echo redis:8.0 ;; esac; }
own() { echo "kvorum-$1:local"; }
present() { docker image inspect "$1" >/dev/null 2>&1; }

# Print "NAME=IMAGE" for both images. Compose fills them in, because only Compose knows all the rules of .env.
configured() {
  bash docker/compose.sh --file - --project-directory . config <<END | sed -n 's/^ *image: //p'
services:
  python:
    image: python=\${BASE_IMAGE:-$(official python)}
  redis:
    image: redis=\${REDIS_IMAGE:-$(official redis)}
END
}

# obtain IMAGE NAME: succeed if IMAGE is present or can be pulled.
obtain() {
  present "$1" && return
  [[ $1 != "$(own "$2")" ]] || return 1
  say "pulling $1"
  docker pull --quiet "$1" >&2
}

# The mirror that this machine's own apt uses, Debian's public one otherwise.
debian_mirror() {
  local found
  found=$(grep -hsE '^(URIs:|deb )' /etc/apt/sources.list.d/debian.sources /etc/apt/sources.list |
    grep -oE 'https?://[^ ]+' | grep -v security | head -n 1) || true
  printf '%s\n' "${found:-$public_mirror}"
}

# get_consent IMAGE...: end the script unless the images can and may be built.
get_consent() {
  local answer command="bash docker/base-image.sh --yes ${wanted[*]}"
  say "no registry provides the base images; these can be built from Debian's packages instead: $*"
  say "this needs root and the program debootstrap, takes about a minute for each image, and adds its name to .env"
  PATH+=:/usr/sbin # Debian leaves it out for ordinary users
  command -v debootstrap >/dev/null || fail "debootstrap is missing: install it (apt-get install debootstrap), and repeat your command"
  [[ $(id -u) -eq 0 ]] || fail "you are not root: run 'sudo $command', and then repeat your command"
  [[ -z $agreed ]] || return 0
  [[ -t 0 ]] || fail "to build them, run '$command', and then repeat your command"
  read -r -p "Build them now? [y/N] " answer
  [[ $answer == [yY]* ]] || fail "nothing was built"
}

# What a slim image leaves out: manuals, translations, package lists and archives. Copyright files stay.
slim_down() {
  local root=$1
  find "$root/usr/share/doc" -type f ! -name copyright -delete
  rm -rf "$root"/usr/share/{man,locale,info}/* "$root"/var/cache/apt/* "$root"/var/lib/apt/lists/* "$root"/var/log/*
  rm -rf "${root:?}"/{dev,proc,sys,run,tmp}/* "$root"/etc/{hostname,resolv.conf,machine-id}
}

# make IMAGE PACKAGES [CHANGE...]: unpack Debian with PACKAGES and import it as IMAGE, with these Dockerfile lines.
make_image() {
  local image=$1 packages=$2 root changes=() change
  shift 2
  root=$work/root-${image//[^a-z0-9.]/-}
  say "making $image from Debian $suite ($packages)"
  # debootstrap mounts /proc inside the new root, so it gets a mount namespace that takes it along when it ends.
  unshare --mount debootstrap --variant=minbase --cache-dir="$work/archives" --include="$packages" "$suite" "$root" "$mirror" \
    >"$work/debootstrap.log" 2>&1 || { tail -n 20 "$work/debootstrap.log" >&2; fail "debootstrap of $image failed (mirror: $mirror)"; }
  printf 'deb %s %s main\n' "$public_mirror" "$suite" >"$root/etc/apt/sources.list"
  if [[ -e $root/usr/bin/python3 ]]; then ln -s /usr/bin/python3 "$root/usr/local/bin/python"; fi
  for change in "ENV LANG=C.UTF-8" "LABEL io.kvorum.base-image=local" "$@"; do changes+=(--change "$change"); done
  if [[ -r $host_certificates ]]; then
    install -D -m 644 "$host_certificates" "$root/etc/ssl/certs/host-certificates.crt"
    for change in SSL_CERT_FILE PIP_CERT; do changes+=(--change "ENV $change=/etc/ssl/certs/host-certificates.crt"); done
  fi
  slim_down "$root"
  tar --create --numeric-owner --directory "$root" . | docker import "${changes[@]}" - "$image" >/dev/null
  rm -rf "$root"
  say "made $image, $(docker image inspect --format '{{.Size}}' "$image" | awk '{printf "%.0f MB", $1 / 1e6}')"
}

# build_missing NAME...
build_missing() (
  local name image images=()
  for name in "$@"; do present "$(own "$name")" || images+=("$(own "$name")"); done
  [[ ${#images[@]} -gt 0 ]] || return 0
  get_consent "${images[@]}"
  umask 022 # the nodes run as an ordinary user, and must be able to read the image
  mirror=$(debian_mirror)
  host_certificates=${SSL_CERT_FILE:-/etc/ssl/certs/ca-certificates.crt}
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  mkdir "$work/archives"
  for image in "${images[@]}"; do
    case $image in
      *python*) make_image "$image" ca-certificates,python3,python3-venv 'CMD ["python3"]' ;;
      *redis*) make_image "$image" redis-server 'WORKDIR /data' 'EXPOSE 6379' 'CMD ["redis-server", "--protected-mode", "no"]' ;;
    esac
  done
)

# remember NAME: tell Compose to use the local image.
remember() {
  local line
  line="$(variable_of "$1")=$(own "$1")"
  if grep -qsxF "$line" .env; then return; fi
  if [[ ! -e .env ]]; then
    touch .env
    if [[ -n ${SUDO_UID:-} ]]; then chown "$SUDO_UID" .env; fi
  fi
  if [[ -n $(tail -c 1 .env) ]]; then echo >>.env; fi
  echo "$line" >>.env
  say "added $line to .env"
}

agreed=
wanted=()
for argument in "$@"; do
  case $argument in
    --yes) agreed=yes ;;
    -h | --help) usage 0 ;;
    python | redis) wanted+=("$argument") ;;
    *) say "unknown argument '$argument'"; usage 2 >&2 ;;
  esac
done
[[ ${#wanted[@]} -gt 0 ]] || wanted=(python redis)
docker version >/dev/null 2>&1 || fail "no Docker engine answers (docker version fails): start it, or add yourself to its group"

chosen=$(configured)
provided=() missing=()
for name in "${wanted[@]}"; do
  image=$(sed -n "s/^$name=//p" <<<"$chosen")
  if ! obtain "$image" "$name"; then
    [[ $image == "$(official "$name")" || $image == "$(own "$name")" ]] ||
      fail "the image $image is missing and can't be pulled; check $(variable_of "$name")"
    image=$(own "$name")
    missing+=("$name")
  fi
  provided+=("$image")
done
if [[ ${#missing[@]} -gt 0 ]]; then
  build_missing "${missing[@]}"
  for name in "${missing[@]}"; do remember "$name"; done
fi
printf '%s\n' "${provided[@]}"
