#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
# boot.sh ROOT HOME SHARED HIERARCHY: runs as PID 1 of new namespaces, and becomes the machine's systemd.
# HOME has the machine's changes to ROOT, and its disks. All machines see SHARED at /shared.
set -euo pipefail
root=$1 home=$2 shared=$3 hierarchy=$4
if [ -e "$home/library" ]; then # a checkout needs the files of tgt and etcd
    root=$root.unpacked:$root
fi
# The host's page cache survives a machine's power cut, so the system disk need not sync.
rm -rf "$home/work/work"
mount -t overlay -o "lowerdir=$root,upperdir=$home/changes,workdir=$home/work,volatile" none "$home/root"
cd "$home/root"
mount --bind "$home/disks" disks
mount --bind "$shared" shared
if [ -e "$home/library" ]; then # the Python packages of a checkout, and its interpreter
    mkdir -p opt/copygate/lib opt/python
    mount --bind -o ro "$home/python" opt/python
    mount --bind -o ro "$home/library" opt/copygate/lib
fi

# The host's kernel settings and cgroups must be out of reach.
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t tmpfs -o mode=755 none sys/fs/cgroup
for name in systemd "$hierarchy"; do
    mkdir "sys/fs/cgroup/$name"
    mount -t cgroup -o "none,name=$hierarchy" none "sys/fs/cgroup/$name"
done
mount -o remount,ro sys/fs/cgroup

mount -t tmpfs -o mode=755 none dev
cp -a /dev/{full,fuse,null,random,tty,urandom,zero} dev
chmod 666 dev/*
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666,gid=5 none dev/pts
ln -s pts/ptmx dev/ptmx

mkdir -p .host
pivot_root . .host
cd /
hash -r
umount --lazy /.host
mount --make-rshared /
exec env container=other /lib/systemd/systemd
