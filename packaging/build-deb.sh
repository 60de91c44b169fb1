#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
#
# Builds the Debian packages for the running release from a copy of this source. Replaces the packages in
# DIRECTORY, and puts the debug symbols into DIRECTORY/debug.
#
#   packaging/build-deb.sh DIRECTORY
#
# This needs micromamba. REVISION (default: 1) is the Debian revision.
# DEB_MAINTAINER names the maintainer of your packages.
set -euo pipefail

output=$(realpath -m "${1:?usage: packaging/build-deb.sh DIRECTORY}")
cd "$(dirname "${BASH_SOURCE[0]}")/.."

release=$(. /etc/os-release && echo "$ID ${VERSION_ID:-0} ${VERSION_CODENAME:-unstable} ${ID_LIKE:-}")
read -r system number codename ancestors <<<"$release"
if [[ " $system $ancestors " != *" debian "* && " $ancestors " != *" ubuntu "* ]]; then
    echo "build-deb: packages are built on Debian or one of its derivatives, not on $system $number" >&2
    echo "build-deb: as root, run: packaging/in-debian.sh trixie make deb" >&2
    exit 2
fi
[[ "$system $number" == debian\ 1[23] ]] ||
    echo "build-deb: only Debian 12 and 13 are tested, not $system $number" >&2
suffix=${system/#debian/deb}$number
version=$(sed -n "s/^  version: '\(.*\)',$/\1/p" meson.build)-${REVISION:-1}+${suffix//[^a-z0-9.]/}
maintainer=${DEB_MAINTAINER:-The Copygate authors <copygate@localhost.invalid>}
date=$(git log -1 --format=%cD 2>/dev/null || date -R)

work=$PWD/build/deb
rm -rf "$work"
mkdir -p "$work/copygate"
# The first runs the build. The second has the paths of the installed package compiled in.
packaging/get-python.sh "$work/copygate/debian/work/python"
packaging/get-python.sh "$work/copygate/debian/work/relocated-python" /opt/copygate
tar -c --exclude=__pycache__ CHANGELOG.md LICENSE README.md meson.build meson_options.txt pyproject.toml \
    csrc docs gateway packaging systemd udev | tar -x -C "$work/copygate"
cd "$work/copygate"
cp -r packaging/debian .
sed -i "s/^Maintainer:.*/Maintainer: ${maintainer//[\/&]/\\&}/" debian/control
cat >debian/changelog <<END
copygate ($version) $codename; urgency=medium

  * Build for ${system^} $number. The upstream changelog lists the changes.

 -- $maintainer  $date
END
PATH=/usr/sbin:/usr/bin:/sbin:/bin dpkg-buildpackage --build=binary --no-sign

mkdir -p "$output/debug"
rm -f "$output"/{,debug/}{,lib}copygate*.deb
mv "$work"/*-dbgsym_*.deb "$output/debug"
mv "$work"/*.deb "$output"
ls "$output"/*.deb
