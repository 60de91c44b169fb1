#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
#
# Installs conda-forge's CPython in the new DIRECTORY, and checks it against the lock file of this
# architecture. PREFIX is where the files will be used, if not in DIRECTORY. This needs micromamba.
#
#   packaging/get-python.sh [--update] DIRECTORY [PREFIX]
#
# --update installs the newest build for .python-version instead, and writes the lock file.
set -euo pipefail

here=$(dirname "${BASH_SOURCE[0]}")
lock=$here/python-$(uname -m).lock
update=no
[[ ${1:-} != --update ]] || { update=yes && shift; }
directory=$(realpath -m "${1:?usage: packaging/get-python.sh [--update] DIRECTORY [PREFIX]}")

fail() {
    echo "get-python: $1" >&2
    exit 2
}

# Each line has a package's SHA-256 checksum, and NAME=VERSION=BUILD.
installed() {
    micromamba list --prefix "$directory" --explicit --sha256 |
        sed -nE 's#.*/(.+)-([^-]+)-([^-]+)\.(conda|tar\.bz2)\#(.+)#\5 \1=\2=\3#p' | LC_ALL=C sort -k2
}

command -v micromamba >/dev/null ||
    fail "micromamba is not in PATH. Install it: it fetches the Python that the packages carry."
[[ ! -e $directory ]] || fail "$directory exists"
if [[ $update == yes ]]; then
    wanted=("python=$(<"$here/../.python-version")")
else
    [[ -e $lock ]] || fail "there is no $lock: run make lock on this architecture"
    mapfile -t wanted < <(cut -d' ' -f2 "$lock")
fi
# No file is run before the checksums are compared. Without --copy, changes would reach the cache.
micromamba create --yes --quiet --copy --no-pyc --skip-run-link-scripts --prefix "$directory" \
    --relocate-prefix "${2:-$directory}" --override-channels --channel conda-forge "${wanted[@]}"
if [[ $update == yes ]]; then
    installed >"$lock"
elif ! installed | diff "$lock" - >&2; then
    rm -rf "$directory"
    fail "the downloaded packages differ from $lock"
fi
