# SPDX-License-Identifier: BSD-3-Clause
"""A chunkserver's capacity respects user and group quotas. Not every host kernel has them."""

import re
import sys

import pytest
from support import vm

pytestmark = [pytest.mark.vm, pytest.mark.timeout(600)]

MIB = 1 << 20
_MEASURE = """
import os, sys
from gateway.chunkserver import engine

os.setgroups([])
os.setegid(4321)
os.seteuid(1234)
for folder in sys.argv[1:]:
    server = engine.Chunkserver(folder, "127.0.0.1:0", wal_bytes=32 << 20, reserve_bytes=16 << 20)
    stats = server.stats()
    server.stop()
    print("DISK", folder, stats.capacity_bytes, stats.free_bytes, stats.total_inodes)
"""
_SCRIPT = """
modprobe -a loop ext4 xfs quota_v2
mount -t tmpfs -o size=2g none /mnt
disk() {{
    truncate -s 400M /mnt/$1.img
    $2 -q /mnt/$1.img
    mkdir /mnt/$1
    mount -o loop,$3 /mnt/$1.img /mnt/$1
    xfs_quota -x -f -c "limit $4" /mnt/$1
    install -d -o 1234 -g 4321 /mnt/$1/data
}}
disk user "mkfs.ext4 -O quota" usrquota "-u bhard=100m ihard=900 1234"
disk group mkfs.xfs usrquota,grpquota "-g bsoft=120m bhard=200m 4321"
disk counted mkfs.xfs uqnoenforce "-u bhard=100m 1234"
{python} -P {measure} /mnt/*/data
"""


def test_capacity_is_the_quota_where_that_is_enforced(tmp_path):
    if reason := vm.missing():
        pytest.skip(reason)
    measure = tmp_path / "measure.py"
    measure.write_text(_MEASURE)
    script = _SCRIPT.format(python=sys.executable, measure=measure)
    output = vm.run_guest(script, tmp_path, timeout=500)
    rows = re.findall(r"DISK /mnt/(\w+)/data (\d+) (\d+) (\d+)", output)
    found = {name: [*map(int, numbers)] for name, *numbers in rows}
    for name, limit in (("user", 100 * MIB), ("group", 120 * MIB)):
        capacity, free, _ = found[name]
        assert capacity == limit
        assert 0 < free < limit
    assert found["user"][2] == 900
    assert found["counted"][0] > 300 * MIB
