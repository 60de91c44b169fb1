#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
#
# Installs the Debian packages that Copygate needs and that are missing; says which, and does nothing
# when nothing is missing. Without apt, it only names the packages. So it does without root and sudo, and
# then exits with status 3.
#
#   packaging/install-deps.sh [--dry-run] [GROUP...]
#
# Groups: build (compile), demo (make demo), run (nbdkit, tgtd, FUSE, image tools), test (make test),
# integration (make test-integration), fuzz, deb (make deb), image (make image), packages (make test-packages),
# vm (the tests in a virtual machine), arm64 (make test-arm64), bench. Default: build run.
set -euo pipefail

declare -A packages=(
    [build]="gcc libc6-dev make pkg-config protobuf-compiler protobuf-compiler-grpc nanopb libnanopb-dev liburing-dev
             libgnutls28-dev libisal-dev nettle-dev nbdkit-plugin-dev libfuse3-dev
             librdmacm-dev"
    [demo]="libnbd0 libnbd-bin qemu-utils fio e2fsprogs"
    [run]="nbdkit nbdkit-plugin-python libnbd0 libnbd-bin qemu-utils fio e2fsprogs tgt fuse3"
    [test]="libcmocka-dev libnbd-dev libiscsi-dev libiscsi-bin qemu-block-extra iproute2 g++
            groff-base zstd xz-utils bzip2 fdisk"
    [integration]="xfsprogs btrfs-progs nftables etcd-server etcd-client openssl prometheus postgresql
                   python3-swift systemd git rsync nbd-client ceph-common ceph-base ceph-mon ceph-osd curl
                   sg3-utils ceph-mgr mmdebstrap librbd-dev keepalived python3-dev python3-venv ntfs-3g
                   chromium-headless-shell"
    [fuzz]="clang libclang-rt-dev libcmocka-dev"
    [vm]="qemu-system-x86 qemu-block-extra linux-image-amd64 busybox-static file nbd-client iproute2 kmod
          socat e2fsprogs mmdebstrap ovmf mtools cryptsetup-bin nvme-cli
          libvirt-daemon libvirt-daemon-driver-qemu libvirt-clients adduser
          xfsprogs fio open-iscsi multipath-tools sg3-utils nftables librdmacm1 ibverbs-providers systemd procps"
    [arm64]="gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user mmdebstrap"
    [deb]="debhelper build-essential fio patchelf"
    [image]="buildah mmdebstrap"
    [packages]="buildah curl mmdebstrap runc systemd-container"
    [bench]="zstd strace valgrind tgt libiscsi-dev iproute2 moosefs-master moosefs-chunkserver moosefs-client
             ceph-common ceph-base ceph-mon ceph-osd libtcmalloc-minimal4 tgt-rbd chromium-headless-shell
             keepalived nftables etcd-server etcd-client"
)

# Debian's packages of these start a daemon of their own, at the usual port, and again at each boot. We run our
# own: one that was installed by us is not started, and left switched off. One that was there before is
# somebody's, and not touched.
declare -A service_of=([tgt]=tgt [etcd-server]=etcd [prometheus]=prometheus [postgresql]=postgresql
                       [moosefs-master]=moosefs-master [moosefs-chunkserver]=moosefs-chunkserver
                       [ceph-common]=rbdmap [ceph-base]=ceph-crash [libvirt-daemon]=libvirtd [keepalived]=keepalived
                       [ceph-mon]=ceph-mon.target [ceph-osd]=ceph-osd.target [ceph-mgr]=ceph-mgr.target)

usage() {
    sed -n '/^#   packaging/,/^# vm/s/^# \{0,1\}//p' "$0"
}

dry_run=no
groups=()
for argument in "$@"; do
    case "$argument" in
        -h | --help) usage; exit 0 ;;
        -n | --dry-run) dry_run=yes ;;
        *)
            if [[ -z "${packages[$argument]:-}" ]]; then
                echo "install-deps: no group '$argument'; groups: ${!packages[*]}" >&2
                exit 2
            fi
            groups+=("$argument")
            ;;
    esac
done
[[ ${#groups[@]} -gt 0 ]] || groups=(build run)

if ! command -v dpkg-query >/dev/null || ! command -v apt-get >/dev/null; then
    echo "install-deps: there is no apt-get; assuming that the equivalents of these Debian packages are installed:" >&2
    for group in "${groups[@]}"; do echo "  $group: "${packages[$group]} >&2; done
    exit 0
fi

# The installed packages and what they provide. Proxmox's QEMU provides qemu-utils, and conflicts with it.
declare -A present=()
while read -r status names; do
    [[ "$status" == installed ]] || continue
    for name in ${names//,/ }; do present[$name]=yes; done
done < <(dpkg-query -W -f='${db:Status-Status} ${Package} ${Provides}\n')

missing=()
for group in "${groups[@]}"; do
    for package in ${packages[$group]}; do
        [[ -n "${present[$package]:-}" ]] || missing+=("$package")
    done
done
if [[ ${#missing[@]} -eq 0 ]]; then
    echo "install-deps: nothing missing (${groups[*]})"
    exit 0
fi

echo "install-deps: installing ${missing[*]}"
[[ "$dry_run" == no ]] || exit 0

as_root=()
if [[ $EUID -ne 0 ]]; then
    if ! command -v sudo >/dev/null || ! sudo true; then
        echo "install-deps: cannot become root; these packages are still missing: ${missing[*]}" >&2
        exit 3
    fi
    as_root=(sudo)
fi
apt=("${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get
     -o DPkg::Lock::Timeout=300 -o Acquire::Retries=3)
policy=/usr/sbin/policy-rc.d
quiet=()
for package in "${missing[@]}"; do
    [[ -z "${service_of[$package]:-}" ]] || quiet+=("${service_of[$package]}")
done
if [[ ${#quiet[@]} -gt 0 && ! -e "$policy" ]]; then
    trap '"${as_root[@]}" rm -f "$policy"' EXIT
    printf '#!/bin/sh\ncase " %s " in *" ${1%%.service} "*) exit 101 ;; esac\nexit 0\n' "${quiet[*]}" |
        "${as_root[@]}" tee "$policy" >/dev/null
    "${as_root[@]}" chmod 0755 "$policy"
fi
install=("${apt[@]}" install --yes --no-remove --no-install-recommends "${missing[@]}")
# The lists of packages may be missing or old: fetch them only when the first try fails.
if ! "${install[@]}" </dev/null; then
    echo "install-deps: updating the package lists and retrying"
    "${apt[@]}" update </dev/null
    "${install[@]}" </dev/null
fi
for service in "${quiet[@]}"; do
    if command -v systemctl >/dev/null; then
        "${as_root[@]}" systemctl disable "$service" >/dev/null 2>&1 || true
    else
        "${as_root[@]}" update-rc.d "$service" disable >/dev/null 2>&1 || true
    fi
    echo "install-deps: Debian's unit $service is left disabled"
done
echo "install-deps: done"
