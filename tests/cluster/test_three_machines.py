# SPDX-License-Identifier: BSD-3-Clause
"""Three machines, network namespaces, configured as in docs/reference/cluster-by-hand.md."""

import os
import re
import subprocess
from pathlib import Path

import pytest
from support.tools import CLEAN_ENV, COPYGATE, ROOT
from support.waiting import LIMIT_S

pytestmark = [
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can make network namespaces"),
]

MACHINES = r"""
set -eu
copygate=$1 folder=$2
mount -t tmpfs none /run && mkdir /run/netns
ip link add bridge type bridge && ip link set bridge up
for i in 1 2 3; do
    ip netns add m$i
    ip link add v$i type veth peer name eth0 netns m$i
    ip link set v$i master bridge up
    ip -n m$i address add 10.0.0.$i/24 dev eth0
    ip -n m$i link set eth0 up && ip -n m$i link set lo up
done
on() {
    local machine=$1; shift
    ip netns exec m$machine env COPYGATE_CONFIG="$folder/$machine.toml" \
        COPYGATE_IDENTITY="${identity:-$folder/identity$machine}" \
        COPYGATE_RUN_FOLDER="/run/$machine" "$copygate" "$@"
}
# Once the first MDS runs. The arguments are the options of the token.
secure() {
    local admin="$folder/admin"
    until identity=$admin on 1 cluster init --name m1 --machine-identity "$folder/identity1"; do
        sleep 0.2
    done
    identity=$admin on 1 cluster token --uses 2 "$@" >"$folder/token"
    for i in 2 3; do on $i join --name m$i <"$folder/token"; done
    identity=none on 2 volume list && exit 1 || echo "without an identity: $?"
}
"""

ONE_MDS = r"""
on 1 mds --data "$folder/mds" >"$folder/mds.log" 2>&1 &
secure

# One that listens for its own machine alone, by a file without [chunkserver].
printf '[client]\nmds = "10.0.0.1:6700"\n' >"$folder/4.toml"
ip netns exec m2 env COPYGATE_CONFIG="$folder/4.toml" COPYGATE_RUN_FOLDER=/run/4 \
    "$copygate" chunkserver --identity "$folder/identity2" --data "$folder/alone" \
    --wal-size 64M && exit 1 || echo "refused: $?"

for i in 1 2 3; do
    on $i chunkserver --data "$folder/disk$i" --wal-size 64M >"$folder/disk$i.log" 2>&1 &
done
until on 3 status --check >/dev/null; do sleep 0.2; done
on 3 volume create vol1 1G
echo "written everywhere" >"$folder/image"
truncate -s 1M "$folder/image"
on 2 import "$folder/image" disk
on 3 export disk "$folder/back"
cmp "$folder/image" "$folder/back"
"""

THREE_MDS = r"""
for i in 1 2 3; do
    (
        set -a && . "$folder/etcd$i" && ETCD_DATA_DIR="$folder/etcd-data$i"
        exec ip netns exec m$i etcd >"$folder/etcd$i.log" 2>&1
    ) &
done
on 1 mds --data "$folder/mds1" >"$folder/mds1.log" 2>&1 &
secure --role mds --role chunkserver --role gateway
for i in 1 2 3; do
    [ $i = 1 ] || on $i mds --data "$folder/mds$i" >"$folder/mds$i.log" 2>&1 &
    on $i chunkserver --data "$folder/disk$i" --wal-size 64M >"$folder/disk$i.log" 2>&1 &
done
until on 3 status --check >/dev/null; do sleep 0.2; done
for lost in 1 2 3; do
    echo "written before $lost is lost" >"$folder/image"
    truncate -s 1M "$folder/image"
    on $lost import "$folder/image" "disk$lost"
    kill -STOP $(ip netns pids m$lost)
    other=$((lost % 3 + 1))
    until on $other volume info "volume$lost" || on $other volume create "volume$lost" 1G; do
        sleep 0.2
    done
    identity="$folder/admin" on $other user create "user$lost" --output "$folder/user$lost"
    on $other export "disk$lost" "$folder/back$lost"
    cmp "$folder/image" "$folder/back$lost"
    kill -CONT $(ip netns pids m$lost)
    until on $lost status --check >/dev/null; do sleep 0.2; done
done
"""


def documented(title: str) -> list[str]:
    """The configuration files of a section: its fenced blocks."""
    text = (ROOT / "docs/reference/cluster-by-hand.md").read_text()
    section = text[text.index(f"\n## {title}\n") + 1 :].partition("\n## ")[0]
    return re.findall(r"^```\w+\n(.*?)^```", section, re.MULTILINE | re.DOTALL)


def run_machines(script: str, folder: Path) -> subprocess.CompletedProcess[str]:
    """Runs it where there are three machines."""
    (folder / "script").write_text(MACHINES + script)
    words = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
    done = subprocess.run(
        [*words, "bash", folder / "script", COPYGATE, folder],
        capture_output=True,
        text=True,
        check=False,
        env=CLEAN_ENV,
        timeout=5 * LIMIT_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done


def test_they_are_a_cluster_and_who_cannot_be_reached_is_refused(tmp_path: Path) -> None:
    first, second = documented("One metadata server")
    (tmp_path / "1.toml").write_text(first)
    (tmp_path / "2.toml").write_text(second)
    (tmp_path / "3.toml").write_text(second.replace("10.0.0.2", "10.0.0.3"))
    done = run_machines(ONE_MDS, tmp_path)
    assert "without an identity: 6" in done.stdout
    assert "refused: 2" in done.stdout
    assert "which is unreachable from outside its machine (10.0.0.2)" in done.stderr
    assert (
        "--allow-remote and its machine's address as --listen or --advertise HOST:PORT"
        in done.stderr
    )


def test_with_a_metadata_server_on_each_any_of_them_may_be_lost(tmp_path: Path) -> None:
    certificates, etcd, settings = documented("Three metadata servers")
    subprocess.run(["bash", "-ec", certificates], cwd=tmp_path, check=True, capture_output=True)
    for i in "123":
        tls = "/etc/etcd-tls", str(tmp_path / f"10.0.0.{i}")
        own = re.sub(r"(?m)^(ETCD_\w+_URLS=https://10.0.0.)1", rf"\g<1>{i}", etcd)
        (tmp_path / f"etcd{i}").write_text(own.replace("NAME=node1", f"NAME=node{i}").replace(*tls))
        listen = settings.replace('listen = "10.0.0.1', f'listen = "10.0.0.{i}')
        (tmp_path / f"{i}.toml").write_text(listen.replace(*tls))
    run_machines(THREE_MDS, tmp_path)
