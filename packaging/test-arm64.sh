#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
#
# Cross-compiles the C code for arm64 in DIRECTORY, and runs its quick tests under qemu-user. The
# libraries are unpacked from Debian's packages into DIRECTORY; the system gains no foreign architecture.
#
#   packaging/test-arm64.sh DIRECTORY MESON_OPTION...
set -euo pipefail

work=$(realpath -m "${1:?usage: packaging/test-arm64.sh DIRECTORY MESON_OPTION...}")
shift
cd "$(dirname "${BASH_SOURCE[0]}")/.."
root=$work/root
libraries=libc6-dev,libstdc++6,liburing-dev,libgnutls28-dev,libisal-dev,nettle-dev,libnanopb-dev
libraries+=,librdmacm-dev,libcmocka-dev,libiscsi-dev,nbdkit-plugin-dev

if [[ ! -e "$work/cross.ini" ]]; then
    rm -rf "$root" && mkdir -p "$work"
    mmdebstrap --variant=extract --architectures=arm64 --skip=check/qemu --include="$libraries" \
        "$(. /etc/os-release && echo "$VERSION_CODENAME")" "$root"
    # An absolute link would lead out of the root.
    find "$root" -type l -lname '/*' -printf '%p\0%l\0' |
        while IFS= read -rd '' link && IFS= read -rd '' target; do ln -sfn "$root$target" "$link"; done
    [[ -e "$root/lib" ]] || ln -s usr/lib "$root/lib"
    cat >"$work/cross.ini" <<END
[binaries]
c = ['aarch64-linux-gnu-gcc', '--sysroot=$root']
ar = 'aarch64-linux-gnu-ar'
strip = 'aarch64-linux-gnu-strip'
pkg-config = 'pkg-config'
exe_wrapper = ['qemu-aarch64', '-L', '$root']

[properties]
sys_root = '$root'
pkg_config_libdir = ['$root/usr/lib/aarch64-linux-gnu/pkgconfig', '$root/usr/share/pkgconfig']

[host_machine]
system = 'linux'
cpu_family = 'aarch64'
cpu = 'aarch64'
endian = 'little'
END
fi
[[ -e "$work/c/build.ninja" ]] || meson setup "$work/c" --cross-file "$work/cross.ini" "$@"
meson compile -C "$work/c" -j "${MESON_NUM_PROCESSES:-0}"
aarch64-linux-gnu-gcc --sysroot="$root" -shared -fPIC -D_GNU_SOURCE -D_FILE_OFFSET_BITS=64 \
    -o "$work/qemu_user.so" tests/c/qemu_user.c
export QEMU_SET_ENV=LD_PRELOAD=$work/qemu_user.so
quick=$(meson introspect --tests "$work/c" | PYTHONPATH=tests python -c '
import json, sys
from support import tiers
names = {test["name"] for test in json.load(sys.stdin)} - {"sim", "wal-power"}  # long simulations
print(*(name for name in names if tiers.load().tier_of(f"c::{name}") == "quick"))')
# shellcheck disable=SC2086
meson test -C "$work/c" --no-rebuild --print-errorlogs --timeout-multiplier 30 $quick
