#!/usr/bin/env bash
# Download Consul 1.8.7, Debian's last open source release, for the compatibility tests. The package
# comes from your apt mirror, or from Debian's archive if the mirror has dropped Debian 11. It's
# verified with Debian's keys and unpacked without being installed. Prints the path to the binary.
#
# usage: scripts/get-consul.sh DIRECTORY
set -euo pipefail
unset CDPATH
folder=$(realpath -m "${1:?the folder to unpack into}")
program=$folder/usr/bin/consul
readonly archive=http://archive.debian.org/debian

# download SITE: save the package in $work.
download() {
  local apt
  cat >"$work/debian.sources" <<SOURCE
Types: deb
URIs: $1
Suites: bullseye
Components: main
Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg
SOURCE
  apt=(apt-get -qq -o "Dir::Etc::SourceList=/dev/null" -o "Dir::Etc::SourceParts=$work/" -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work/cache" -o APT::Sandbox::User=root)
  "${apt[@]}" update >&2 && (cd "$work" && "${apt[@]}" download consul/bullseye >&2)
}

if [[ ! -x $program ]]; then
  # shellcheck disable=SC2016  # apt-get expands it
  mirror=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -v security | head -n 1 || true)
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  mkdir -p "$work"/lists/partial "$work"/cache/archives/partial
  if [[ -z $mirror ]] || ! download "$mirror"; then
    echo "get-consul: couldn't download Consul from your apt mirror, trying $archive" >&2
    download "$archive"
  fi
  dpkg-deb --extract "$work"/consul_*.deb "$folder"
fi
"$program" version >&2
echo "$program"
