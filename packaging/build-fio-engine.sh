#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
#
# Builds the fio engine as DIRECTORY/fio-copygate.so. The other arguments link it with the IO core.
#
#   packaging/build-fio-engine.sh DIRECTORY LINKER_ARGUMENT...
#
# FIO_SOURCE is the source tree of the fio that will load the engine; it is copied, and not changed.
# By default, the source of the installed Debian package is fetched.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
output=${1:?usage: packaging/build-fio-engine.sh DIRECTORY LINKER_ARGUMENT...}
shift

fail() {
    echo "build-fio-engine: $1" >&2
    exit 1
}

if [[ -n "${FIO_SOURCE:-}" ]]; then
    [[ -f "$FIO_SOURCE/ioengines.h" ]] || fail "FIO_SOURCE=$FIO_SOURCE is not fio's source: it has no ioengines.h"
    source=$output/given
    rm -rf "$source" && mkdir -p "$source" && cp -a "$FIO_SOURCE/." "$source"
    rm -f "$source/config-host.h"
else
    source=$output/$(fio --version) || fail "fio is not installed"
    [[ -f "$source/config-host.h" ]] || "$root/packaging/get-source.sh" fio "$source" ||
        fail "download the source of $(fio --version), and set FIO_SOURCE to its directory"
fi
if [[ ! -f "$source/config-host.h" ]]; then
    echo "build-fio-engine: configuring fio's source"
    (cd "$source" && ./configure --disable-native >configure.log 2>&1) || {
        rm -f "$source/config-host.h"
        fail "fio's configure script failed; see $source/configure.log"
    }
fi
version=$(cd "$source" && sh FIO-VERSION-GEN 2>/dev/null && sed 's/^FIO_VERSION = //' FIO-VERSION-FILE)
if [[ -z "${FIO_SOURCE:-}" && "$version" != "$(fio --version)" ]]; then
    rm -rf "$source"
    fail "$(command -v fio) is $(fio --version), but apt has the source of $version; set FIO_SOURCE"
fi

# shellcheck disable=SC2086
${CC:-cc} -std=gnu11 -O2 -g -Wall -Wextra -shared -fPIC -fvisibility=hidden ${CPPFLAGS:-} ${CFLAGS:-} \
    -D_GNU_SOURCE -DBITS_PER_LONG="$(getconf LONG_BIT)" -DFIO_VERSION="\"$version\"" \
    -isystem "$source" -I "$root/csrc/include" "$root/csrc/frontends/fio/engine.c" \
    ${LDFLAGS:-} "$@" -o "$output/fio-copygate.so"
echo "build-fio-engine: built $output/fio-copygate.so for $version"
