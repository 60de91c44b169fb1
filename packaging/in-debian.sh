#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
#
# Runs a command with a copy of this source in a fresh root of a Debian release, as somebody has it who
# installed that release, micromamba and Python, and nothing else. Needs root, mmdebstrap and micromamba.
# Nothing is left, interrupted or not, but the downloaded packages and what the command writes to dist/.
# Both are in build/in-debian/RELEASE.
#
#   packaging/in-debian.sh [RELEASE] COMMAND...
#
# RELEASE: bookworm (12) or trixie (13); without it, that of the two that this machine does not have.
# Ends as the command does; with 77 where it cannot run: no root, or no mirror of Debian is reached.
set -euo pipefail

source_folder=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

refuse() {
    echo "in-debian: $1" >&2
    exit "${2:-77}"
}

# The outer half: a folder, a process in namespaces of its own, whose mounts and children end with it.
outside() {
    local release=trixie status=0
    if [[ "${1:-}" == bookworm || "${1:-}" == trixie ]]; then
        release=$1
        shift
    elif grep -qs '^VERSION_CODENAME=trixie' /etc/os-release; then
        release=bookworm
    fi
    [[ $# -gt 0 ]] || refuse "no command: packaging/in-debian.sh [bookworm|trixie] COMMAND..." 2
    [[ $EUID -eq 0 ]] || refuse "creating a root file system needs root: run the script with sudo"
    command -v mmdebstrap >/dev/null ||
        refuse "mmdebstrap is not installed: run apt-get install mmdebstrap" 2
    command -v micromamba >/dev/null ||
        refuse "micromamba is not in PATH. Install it: it fetches the Python that Debian lacks." 2
    folder=$(mktemp -d "${TMPDIR:-/var/tmp}/copygate-$release-XXXXXX")
    trap remove EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM HUP
    unshare --mount --pid --fork --kill-child \
        "${BASH_SOURCE[0]}" --inside "$release" "$folder" "$@" </dev/null &
    job=$!
    wait "$job" || status=$?
    job=
    exit "$status"
}

remove() {
    local first
    if [[ -n "${job:-}" ]]; then
        # unshare ends when its child has, and that when everything in its namespace has.
        for first in $(cat "/proc/$job/task/$job/children"); do kill -KILL "$first" || true; done
        wait "$job" 2>/dev/null || true
    fi
    rm -rf --one-file-system "$folder"
}

# The mirror that this machine uses for its own release; nothing on other systems: mmdebstrap knows one.
mirror() {
    apt-get indextargets --format "\$(CODENAME) \$(ORIGIN) \$(REPO_URI)" 'Created-By: Packages' |
        sed -nE 's/^(bookworm|trixie) Debian //p' | head -n 1
}

# What this machine needs to reach packages (a proxy, certificates, an index of its own) holds there too.
copy_settings() {
    local root=$1 path
    for path in /etc/resolv.conf /etc/hosts /etc/ssl/certs/ca-certificates.crt /etc/pip.conf /etc/xdg/pip \
        "$HOME/.config/pip" "$HOME/.pip" /etc/conda "$HOME/.condarc" "$HOME/.mambarc"; do
        [[ ! -e "$path" ]] || cp -rL --parents "$path" "$root"
    done
}

inside() {
    local release=$1 folder=$2 root=$2/root uri
    shift 2
    uri=$(mirror)
    /usr/lib/apt/apt-helper download-file "${uri:-http://deb.debian.org/debian/}dists/$release/InRelease" \
        "$folder/InRelease" >"$folder/log" 2>&1 ||
        refuse "$release is not available from this machine's Debian mirror: $(tail -n 1 "$folder/log")"
    apt-config dump | grep -E '^Acquire::(https?|Retries|Check-|Languages)' >"$folder/apt.conf" || true
    echo "in-debian: creating a root file system for Debian $release"
    # A root that lives for minutes need not survive a power cut: no fsync for each file.
    mmdebstrap --quiet --mode=root --variant=minbase --include=ca-certificates,make \
        --aptopt="$folder/apt.conf" --dpkgopt=force-unsafe-io "$release" "$root" ${uri:+"$uri"}
    copy_settings "$root"
    mkdir "$root/src"
    tar -C "$source_folder" --exclude-vcs --exclude=./build --exclude=./dist --exclude=./.venv \
        --exclude=__pycache__ -c . |
        tar -C "$root/src" --no-same-owner -x
    local cache=$source_folder/build/in-debian/$release
    mkdir -p "$cache/apt/partial" "$cache/pip" "$root/root/.cache/pip" "$cache/dist" "$root/src/dist"
    mount --bind "$cache/dist" "$root/src/dist"
    mount --bind "$cache/apt" "$root/var/cache/apt/archives"
    mount --bind "$cache/pip" "$root/root/.cache/pip"
    mkdir -p "$cache/mamba" "$root/root/.cache/mamba"
    mount --bind "$cache/mamba" "$root/root/.cache/mamba"
    install "$(command -v micromamba)" "$root/usr/local/bin"
    mount -t proc proc "$root/proc"
    mount --rbind /sys "$root/sys"
    mount --rbind /dev "$root/dev"
    # A mount point, as a root is: tests make mount namespaces of their own in it.
    mount --rbind "$root" "$root"
    chroot "$root" env -C /src HOME=/root PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
        TMPDIR=/tmp MAMBA_ROOT_PREFIX=/root/.cache/mamba sh -ec '
            packaging/get-python.sh /opt/python
            ln -s "$(realpath /opt/python/bin/python)" /usr/local/bin
            exec env "$@"' - "$@"
}

if [[ "${1:-}" == --inside ]]; then
    shift
    inside "$@"
else
    outside "$@"
fi
