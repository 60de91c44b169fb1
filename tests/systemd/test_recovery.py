# SPDX-License-Identifier: BSD-3-Clause
"""The manual's recovery procedures, with its own commands, on a cluster that setup has made."""

import re
import textwrap

import pytest
from support.tools import ROOT
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

URI = "'nbd+unix:///vol1?socket=/run/copygate/nbd.sock'"


def scripts(page, heading):
    """The shell blocks of a section, without its subsections."""
    section = (ROOT / "docs" / page).read_text().split(f"# {heading}\n")[1].split("\n#")[0]
    return [textwrap.dedent(block) for block in re.findall(r"```sh\n(.*?) *```", section, re.S)]


def newest_copy(servers, directory):
    """The server whose saved copy has the highest revision, and that file."""
    pattern = f"ls /var/lib/copygate/{directory}/*.kept-*[0-9]"
    wait_until(lambda: all(one.succeeds(pattern) for one in servers), "the copies", interval=1)
    copies = [(one, one.run(pattern).stdout.strip()) for one in servers]
    return max(copies, key=lambda copy: int(copy[1].rpartition("-")[2]))


def empty_etcd(servers):
    delete, serve = scripts("recovery.md", "A file system's metadata")
    servers[0].run("command -v etcdctl || apt-get install --yes etcd-client")
    servers[0].run(delete + delete.replace("copygate-fs/", "copygate/"))
    server, copy = newest_copy(servers, "mds")
    server.copygate(f"mds restore {copy}")

    server, copy = newest_copy(servers, "fs")
    server.run(f"mv {copy} /var/lib/copygate/saved")
    for one in servers:
        one.run("systemctl stop copygate-fs; mkdir /root/fs; mv /var/lib/copygate/fs/* /root/fs")
    servers[0].run(delete)
    serve = serve.strip().replace("FILE", "/var/lib/copygate/saved")
    server.run(f"systemd-run --unit by-hand {serve}")
    serving = "journalctl -u by-hand | grep 'serving file systems'"
    wait_until(lambda: server.succeeds(serving), "the restored service", interval=1)
    server.run("systemctl stop by-hand")
    for one in servers:
        one.run("systemctl start copygate-fs")
    wait_until(lambda: server.succeeds("copygate fs check shared --deep"), "the check", interval=2)


def replace_authority(servers):
    """The steps for a cluster made by hand, plus setup's administrators and its service."""
    init, join, restart = scripts("reference/cluster-by-hand.md", "Replace the authority")
    ssh = " | ssh root@10.0.0.2 "
    join += f"copygate user create admin@NAME --role admin{ssh}copygate join --replace"
    leader, others = servers[1], servers[::2]
    for other in others:
        other.run("systemctl stop copygate-mds")
    leads = f"copygate status | grep '^{leader.name} .*mds leads'"
    wait_until(lambda: leader.succeeds(leads), "the remaining MDS", interval=1)
    leader.run(f"{init.strip()} --yes --admin admin@{leader.name}")
    for other in others:
        for line in join.replace("NAME", other.name).splitlines():
            here, there = line.split(ssh)
            other.run(there, leader.run(here).stdout)
    for one in servers:
        one.run(restart.replace("copygate-web", "copygate-web copygate-setup"))


def test_data_survives_an_emptied_etcd_and_a_new_authority(network):
    with network:
        first, *others = servers = network.add(1, 2, 3)
        token = first.copygate("setup --disk /mnt/d1")["token"]
        for one in others:
            one.copygate("setup --join --disk /mnt/d1", token)
        first.copygate("volume create vol1 1G")
        first.run(f"qemu-io -f raw -c 'write -P 7 0 64k' {URI}")
        first.copygate("fs create shared")
        for procedure in (empty_etcd, replace_authority):
            procedure(servers)
            for one in servers:
                one.await_health()
                one.run(f"qemu-io -f raw -r -c 'read -P 7 0 64k' {URI}")
                assert one.copygate("fs info shared")
                assert one.copygate("setup")["survives_machine_loss"]
