#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
#
# Builds the container image from the packages in DIRECTORY, and saves it there as copygate-image.tar.
# Without BASE, a minimal Debian is created with mmdebstrap, so no registry is needed. Needs root.
#
#   packaging/build-image.sh DIRECTORY [BASE]
set -euo pipefail

packages=$(realpath "${1:?usage: packaging/build-image.sh DIRECTORY [BASE]}")
base=${2:-}
here=$(dirname "${BASH_SOURCE[0]}")

refuse() {
    echo "build-image: $1" >&2
    exit 2
}

[[ $EUID -eq 0 ]] || refuse "building the image needs root: run the script with sudo"
found=("$packages"/copygate_*.deb)
[[ ${#found[@]} -eq 1 && -f ${found[0]} ]] || refuse "$packages must hold exactly one copygate package: run make deb"
version=$(dpkg-deb --field "${found[0]}" Version)
case $version in
    *+deb12) release=bookworm ;;
    *+deb13) release=trixie ;;
    *) refuse "cannot tell the Debian release from the version $version" ;;
esac

# A private store leaves the machine's own images alone, and works on any file system.
work=$(mktemp -d "${TMPDIR:-/var/tmp}/copygate-image-XXXXXX")
trap 'rm -rf --one-file-system "$work"' EXIT
buildah=(buildah --root "$work/store" --runroot "$work/run" --storage-driver vfs)

if [[ -z $base ]]; then
    base=localhost/debian:$release
    echo "build-image: creating a root file system for Debian $release"
    # mmdebstrap copies two files from this machine. A container engine supplies its own.
    mmdebstrap --quiet --variant=minbase --aptopt='Acquire::Languages "none"' \
        --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
        --customize-hook='cd "$1/etc" && rm -f hostname resolv.conf && touch hostname resolv.conf' \
        "$release" "$work/base.tar"
    container=$("${buildah[@]}" from scratch)
    "${buildah[@]}" add --quiet "$container" "$work/base.tar" /
    "${buildah[@]}" commit --quiet --rm "$container" "$base"
fi

# The OCI configuration format has no field for a health check. All OCI runtimes accept Docker's format.
name=copygate:${version%-*}
"${buildah[@]}" build --format docker --isolation chroot --build-arg BASE="$base" \
    --label org.opencontainers.image.version="$version" \
    --file "$here/Containerfile" --tag "$name" "$packages"
"${buildah[@]}" push --quiet "$name" "docker-archive:$work/image.tar:$name"
mv "$work/image.tar" "$packages/copygate-image.tar"
echo "build-image: saved $name as $packages/copygate-image.tar"
