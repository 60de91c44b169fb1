#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
#
# Unpacks the upstream source of a Debian package into DIRECTORY: that of the installed version, if the
# mirror still has it. It uses a private list of sources, so it needs neither root nor a deb-src line.
#
#   packaging/get-source.sh PACKAGE DIRECTORY
set -euo pipefail

package=${1:?usage: packaging/get-source.sh PACKAGE DIRECTORY}
directory=${2:?usage: packaging/get-source.sh PACKAGE DIRECTORY}

fail() {
    echo "get-source: $1" >&2
    exit 1
}

command -v apt-get >/dev/null || fail "cannot fetch the source of $package without apt"
installed=$(dpkg-query -W -f='=${source:Version}' "$package" 2>/dev/null || true)

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial"
# The lines look like "fio | 3.33-3 | http://deb.debian.org/debian bookworm/main amd64 Packages".
LC_ALL=C apt-cache madison "$package" |
    sed -nE 's#.*\| ([^ ]+) ([^ ]+)/([^ /]+) [^ ]+ Packages$#deb-src \1 \2 \3#p' |
    sort -u >"$work/sources.list"
[[ -s "$work/sources.list" ]] || fail "no repository has $package; run apt-get update"
apt=(apt-get -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts=/dev/null
     -o Dir::State::Lists="$work/lists" -o Dir::Cache="$work" -o APT::Sandbox::User=
     -o Acquire::Retries=3)
"${apt[@]}" update
fetch() { (cd "$work" && "${apt[@]}" source --download-only "$1"); }
fetch "$package$installed" 2>/dev/null || fetch "$package" || fail "cannot fetch the source of $package"
mkdir -p "$directory"
tar -xf "$work"/*.orig.tar.[gx]z --strip-components=1 -C "$directory"
