# SPDX-License-Identifier: BSD-3-Clause
"""Clusters on IPv6 and by host names, in namespaces with their own network and /etc/hosts."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.tools import CLEAN_ENV, COPYGATE
from support.waiting import LIMIT_S

pytestmark = [
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can make network namespaces"),
]

HOSTS = """
127.0.0.1 localhost
fd00::3 six.test
10.0.0.4 both.test
fd00::4 both.test
127.0.1.1 own.test
"""

MACHINE = r"""
set -euf
ip link set lo up
for address in fd00::3 fd00::4 10.0.0.4; do ip address add $address dev lo; done
echo 'hosts: files' >nsswitch.conf
echo 'nameserver 127.0.0.53' >resolv.conf
for file in hosts nsswitch.conf resolv.conf; do mount --bind $file /etc/$file; done
mount -t tmpfs none /run
start() { local name=$1; shift; "$@" >"$name.log" 2>&1 & eval "$name=$!"; }
ready() { until grep -q "${2:-ready}" "$1.log"; do kill -0 "${!1}"; sleep 0.1; done; }
disk() {
    local name=$1; shift
    start $name "$copygate" chunkserver --data $name --wal-size 32M --zone $name --allow-remote "$@"
}
"""

THREE_REPLICAS = r"""
start mds "$copygate" mds --data mds --listen "$mds_at" --allow-remote --replicas 3 --copysets 1
export COPYGATE_MDS=$mds_at
disk disk1 $first --metrics "$host:9100"
disk disk2 $second
disk disk3 $third
for name in disk1 disk2 disk3; do ready $name 'ready at'; done
until "$copygate" status --check >/dev/null; do sleep 0.2; done
"$copygate" status --json >status.json
head -c 2M /dev/urandom >image
"$copygate" import image volume
"$python" -P -c "import urllib.request as r; r.urlopen('http://$host:9100/metrics')"

kill -KILL $disk1
head -c 2M /dev/urandom >image
start nbd "$copygate" nbd serve volume --listen "$host:10809" --allow-remote
ready nbd nbd://
nbdcopy image "nbd://$host:10809/volume"
"$copygate" export volume back
cmp -n 2M image back
"""

MOVED_MDS = r"""
start mds "$copygate" mds --data mds --listen 127.0.0.5:6700 --copysets 1
export COPYGATE_MDS=127.0.0.5:6700,127.0.0.6:6700
disk disk1 --listen 127.0.0.1:8200
ready disk1 'ready at'
"$copygate" volume create volume 10G
echo '127.0.0.5 moving.test' >>hosts
start client "$python" -P client.py
ready client opened

echo 'hosts: files dns' >nsswitch.conf
echo 'options timeout:30 attempts:5' >>resolv.conf
echo '127.0.0.1 localhost' >hosts
kill $mds; wait $mds
ready client 'wrote during a lookup'

start mds "$copygate" mds --data mds --listen 127.0.0.6:6700 --copysets 1
echo '127.0.0.6 moving.test' >>hosts
touch moved
wait $client
"""

CLIENT = r"""
import os, socket, time
from gateway.core import Client

block = os.urandom(4096)
with Client("gone.test:6700,moving.test:6700") as client, client.open_volume("volume") as volume:
    volume.pwrite(block, 0)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as name_server:
        name_server.bind(("127.0.0.53", 53))
        print("opened", flush=True)
        queries = []
        while not any(b"moving" in query for query, _ in queries):
            queries.append(name_server.recvfrom(512))
        volume.pwrite(block, 4096)
        print("wrote during a lookup", flush=True)
        while not os.path.exists("moved"):
            time.sleep(0.05)
        name_server.settimeout(0.5)
        try:
            while True:  # "no such name" for all queries that wait
                query, sender = queries.pop() if queries else name_server.recvfrom(512)
                name_server.sendto(query[:2] + b"\x81\x83" + query[4:], sender)
        except TimeoutError:
            pass
    volume.pwrite(block, 5 << 30)  # a new segment, which only the MDS can allocate
    assert volume.pread(8192, 0) + volume.pread(4096, 5 << 30) == 3 * block
"""


def run_machine(script: str, folder: Path, **variables: str) -> None:
    (folder / "hosts").write_text(HOSTS)
    words = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    programs = {"copygate": str(COPYGATE), "python": sys.executable}
    try:
        subprocess.run(
            [*words, "bash", "-c", MACHINE + script],
            cwd=folder,
            env=CLEAN_ENV | programs | {"COPYGATE_RUN_FOLDER": "/run/test"} | variables,
            check=True,
            timeout=LIMIT_S,
        )
    finally:
        for log in folder.glob("*.log"):
            print(f"--- {log.name}\n{log.read_text()}")


def registered(folder: Path) -> list[str]:
    servers = json.loads((folder / "status.json").read_text())["chunkservers"]
    return [server["address"] for server in sorted(servers, key=lambda server: server["zone"])]


def test_three_replicas_serve_io_on_ipv6(tmp_path: Path) -> None:
    run_machine(
        THREE_REPLICAS,
        tmp_path,
        mds_at="[::1]:6700",
        host="[::1]",
        first="--listen [::1]:8201",
        second="--listen [::1]:8202",
        third="--listen [::]:8203 --advertise [0:0:0:0:0:0:0:1]:8203",
    )
    assert registered(tmp_path) == ["[::1]:8201", "[::1]:8202", "[::1]:8203"]


def test_three_replicas_serve_io_by_host_names(tmp_path: Path) -> None:
    run_machine(
        THREE_REPLICAS,
        tmp_path,
        mds_at="both.test:6700",
        host="six.test",
        first="--listen six.test:8201",
        second="--listen [fd00::4]:8202 --advertise both.test:8202",
        third="--listen 0.0.0.0:8203 --advertise own.test:8203",
    )
    assert registered(tmp_path) == ["[fd00::3]:8201", "[fd00::4]:8202", "10.0.0.4:8203"]


def test_open_volume_follows_the_name_of_the_mds_and_does_not_wait_for_lookups(
    tmp_path: Path,
) -> None:
    (tmp_path / "client.py").write_text(CLIENT)
    run_machine(MOVED_MDS, tmp_path)
    assert "wrote during a lookup" in (tmp_path / "client.log").read_text()
