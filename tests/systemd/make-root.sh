#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
# make-root.sh DIRECTORY HIERARCHY: creates the Debian 12 system that all machines share, read-only.
# It has everything that the packages depend on, because the machines have no route to a mirror.
set -euo pipefail
root=$1 hierarchy=$2
rm -rf --one-file-system "$root" "$root.new" "$root.unpacked"
mirror=$(apt-get indextargets --format '$(CODENAME) $(ORIGIN) $(REPO_URI)' 'Created-By: Packages' |
    sed -n 's/^bookworm Debian //p' | tail -n 1)
{
    apt-config dump | grep -E '^Acquire::(https?|Check-)' || true
    echo 'APT::Install-Recommends "false";'
} >"$root.apt.conf"
packages=(systemd-sysv dbus iproute2 procps adduser openssl ca-certificates curl python3 fuse3
    libnbd-bin qemu-utils nbdkit nbdkit-plugin-python libisal2 liburing2 keepalived)
# The maintainer scripts of tgt and etcd are part of the test, so these are only downloaded.
# All that the cache has is unpacked below, so the installed packages leave it first.
unshare --mount --pid --fork --mount-proc mmdebstrap --quiet --mode=root --variant=apt \
    --skip=cleanup/apt --aptopt="$root.apt.conf" --dpkgopt=force-unsafe-io \
    --include="${packages[*]}" --customize-hook='upload /etc/hosts /etc/hosts' \
    --customize-hook='chroot "$1" apt-get clean' \
    --customize-hook='chroot "$1" apt-get --yes --download-only install tgt etcd-server etcd-client' \
    bookworm "$root.new" ${mirror:+"$mirror"}

cd "$root.new"
# The machines get a cgroup hierarchy of their own. systemd has no setting for its name.
LC_ALL=C sed -i "s/name=systemd/name=$hierarchy/g" usr/lib/*/systemd/libsystemd-{core,shared}-*.so
# These would change the host's kernel, or only cost time.
for unit in systemd-{binfmt,pstore,random-seed,sysctl}.service proc-sys-fs-binfmt_misc.automount \
    console-getty.service getty.target e2scrub_reap.service \
    {apt-daily,apt-daily-upgrade,dpkg-db-backup,e2scrub_all,fstrim}.timer; do
    ln -sf /dev/null "etc/systemd/system/$unit"
done
echo 'APT::Install-Recommends "false";' >etc/apt/apt.conf.d/99mmdebstrap
truncate --size 0 etc/resolv.conf
rm -f var/lib/dbus/machine-id
mkdir disks shared
# A further layer, for the machines that run a checkout and install no package.
mkdir -p "$root.unpacked"/usr/{bin,lib,sbin}
cp -P bin lib sbin "$root.unpacked"
for package in var/cache/apt/archives/*.deb; do
    dpkg-deb --fsys-tarfile "$package" | tar -x --keep-directory-symlink -C "$root.unpacked"
done
mv "$root.new" "$root"
