# SPDX-License-Identifier: BSD-3-Clause
"""The commands in the manuals work as they stand there.

Each is run here, in its order, or by the test that ELSEWHERE names. Nothing is left out: a new
command has to be one or the other.
"""

import os
import re
import shlex
import signal
import subprocess
from pathlib import Path

import pytest
from support import forked
from support.fs import Shares, needs_fuse
from support.process import free_port
from support.stack import Stack
from support.tools import CLEAN_ENV, COPYGATE, ROOT, run, which
from support.waiting import LIMIT_S, wait_until

from gateway.nbd.nbdkit import find_plugin

pytestmark = pytest.mark.timeout(180)

ELSEWHERE = {
    "copygate nbd serve": "tests/interop/test_nbd_server.py",
    "copygate nbd upgrade": "tests/cluster/test_nbd_upgrade.py",
    "copygate mds --replicas": "tests/cluster/test_replicas.py",
    "copygate mds --etcd": "tests/unit/mds/test_mds_election.py",
    "copygate mds --data /srv/mds --etcd": "tests/unit/mds/test_mds_migration.py",
    "copygate volume create db 100G --pool": "tests/cluster/test_pools.py",
    "copygate pool set": "tests/cluster/test_pool_growth.py",
    "copygate chunkserver": "tests/cluster/test_replicas.py",
    "copygate copyset": "tests/cluster/test_replicas.py",
    "copygate volume move": "tests/cluster/test_volume_move.py",
    "copygate retire": "tests/cluster/test_replicas.py",
    **dict.fromkeys(
        ("mount /mnt/d1", "copygate disk replace", "copygate disk remove", "node1# copygate disk"),
        "tests/systemd/test_daily_work.py",
    ),
    **dict.fromkeys(
        (f"node1# copygate {word}" for word in ("backup", "--owner", "fs")),
        "tests/systemd/test_nightly_backup.py",
    ),
    "copygate rejoin": "tests/cluster/test_old_folder.py",
    **dict.fromkeys(
        ("node1# copygate setup", "node2# copygate setup"), "tests/systemd/test_setup.py"
    ),
    **dict.fromkeys(
        (f"node{n}# copygate {word}" for n in (1, 2) for word in ("machine", "recover")),
        "tests/systemd/test_lost_servers.py",
    ),
    "copygate mds --data /srv/mds restore": "tests/cluster/test_mds_restored.py",
    "copygate mds recover": "tests/cluster/test_mds_restored.py",
    "copygate volume accept": "tests/cluster/test_mds_restored.py",
    "chown -R copygate:": "tests/systemd/test_by_hand.py",
    "systemctl": "tests/cluster/test_systemd_boot.py",
    "nbdinfo 'nbd+unix:///vol1?socket=/run/copygate-nbd": "tests/cluster/test_systemd_boot.py",
    "nbdinfo --map=qemu:dirty-bitmap": "tests/cluster/test_nbd_bitmaps.py",
    "qemu-img map": "tests/cluster/test_nbd_bitmaps.py",
    "copygate snapshot create data@monday --group": "tests/cluster/test_snapshots_under_load.py",
    "packaging/install-deps.sh": "Makefile",
    "micromamba create": "packaging/get-python.sh",
    "/opt/python3.15/bin/python3 -m venv": "Makefile",
    "ln -s": "tests/cluster/test_systemd_boot.py",
    "adduser": "tests/cluster/test_systemd_boot.py",
    "copygate attach": "tests/vm/test_attach.py",
    "mkfs.ext4 /dev/copygate/vol1": "tests/vm/test_attach.py",
    "umount /mnt && copygate detach": "tests/vm/test_attach.py",
    "/dev/copygate/vol1 /srv/vol1 ext4": "tests/vm/attached_boot.py",
    "make": "Makefile",
    "qemu-system-x86_64": "tests/vm/test_live_migration.py",
    "modprobe nbd": "tests/vm/test_kernel_client.py",
    "nbd-client": "tests/vm/test_kernel_client.py",
    "mkfs.ext4 /dev/nbd0": "tests/vm/test_kernel_client.py",
    "copygate backup create vol1 s3://": "tests/cluster/test_backup.py",
    **dict.fromkeys(
        ("copygate backup serve", "mkdir disk", "nbdfuse", "debugfs", "umount disk"),
        "tests/cluster/test_backup_restore.py",
    ),
    "copygate --mds 10.0.0.1:6666": "tests/unit/cli/test_curvebs.py",
    "copygate backup restore s3://curve": "tests/cluster/test_backup.py",
    "copygate up --data /srv/copygate --mds-listen": "tests/cluster/test_local_users.py",
    "copygate user create site1": "tests/cluster/test_front_end_identity.py",
    "runuser -u copygate -- copygate --identity": "tests/unit/authority/test_joining.py",
    "copygate cluster secure": "tests/cluster/test_secure_migration.py",
    "copygate fs create media": "tests/cluster/test_fs_model.py",
    "shared /mnt/shared copygate": "tests/cluster/test_fs_operations.py",
    "copygate fs serve": "tests/cluster/test_fs_service.py",
    "copygate user create web1 --write filesystems": "tests/cluster/test_fs_service.py",
    "copygate replicate": "tests/cluster/test_replicate.py",
    "copygate replicas": "tests/cluster/test_replicate.py",
    "copygate promote": "tests/cluster/test_replicate.py",
    "copygate volume rename vol1 vol1-old": "tests/cluster/test_replicate.py",
    "copygate volume forget-jobs vol1-old": "tests/cluster/test_replicate.py",
    "copygate volume rename /replicas/vol1": "tests/cluster/test_site_failover.py",
    "copygate iscsi export vol1 --all-gateways": "tests/cluster/test_site_failover.py",
    "copygate iscsi unexport vol1": "tests/cluster/test_site_failover.py",
}


def commands(document: str) -> list[str]:
    """What is indented by four spaces and no file's content; without what continues a line."""
    found: list[str] = []
    in_file = False
    before = ""
    text = (ROOT / "docs" / document).read_text()
    for line in re.sub(r"^ *```.*?^ *```", "-", text, flags=re.M | re.S).splitlines():
        if line.startswith("    ") and not before.startswith("    "):
            in_file = line.startswith("    [")
        if line.startswith("    ") and not in_file:
            if found and found[-1].endswith("\\"):
                found[-1] = found[-1][:-1] + line.strip()
            else:
                found.append(line.strip())
        before = line or before
    return found


def run_here(command: str) -> bool:
    """Whether no other test runs it."""
    for beginning, test in ELSEWHERE.items():
        if f"{command}\n".startswith(beginning):
            assert (ROOT / test).exists(), f"{command}: {test} is gone"
            return False
    return True


def execute(document: str, replaced: dict[str, str], folder: Path, stack: Stack) -> list[str]:
    """Runs the document's commands; returns them."""
    environment = {
        **CLEAN_ENV,
        "PATH": f"{Path(COPYGATE).parent}:{os.environ['PATH']}",
        "COPYGATE_MDS": stack.mds_address,
        "COPYGATE_MDS_GRPC": f"127.0.0.1:{stack.grpc_port}",
    }
    here = [command for command in commands(document) if run_here(command)]
    for documented in here:
        command = documented
        for old, new in replaced.items():
            command = command.replace(old, new)
        argv = ["bash", "-c", command]
        if re.fullmatch(r"copygate [-\w @/.,:=]*(#.*)?", command):  # it can be forked
            argv = [COPYGATE, *shlex.split(command, comments=True)[1:]]
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with forked.Popen(argv, cwd=folder, env=environment, text=True, **pipes) as process:
            try:
                out, err = process.communicate(timeout=LIMIT_S)
            finally:
                process.kill()
        assert process.returncode == 0, f"{command}\n{out}{err}"
    return here


def test_commands_of_the_nbd_manual(stack: Stack, tmp_path: Path) -> None:
    """Both nbdkit plugins; then nbdinfo, fio and images through one of them."""
    stack.create_volume("disk1", "1G")
    run("qemu-img", "create", "-f", "qcow2", tmp_path / "disk.qcow2", "16M")
    (tmp_path / "disk.raw").write_bytes(b"raw" * 100_000)
    replaced = {
        "/run/disk1": str(stack.sockets / "disk1"),
        "mds=10.0.0.1:6700,10.0.0.2:6700,10.0.0.3:6700": "",
        " copygate ": f" {' '.join(find_plugin('c'))} mds={stack.mds_address} ",
        " /usr/share/copygate/nbdkit-plugin.py ": (
            f" {ROOT}/gateway/nbd/plugin.py mds={stack.mds_address} "
        ),
        "nbdkit ": f"nbdkit -P {stack.sockets}/$RANDOM.pid ",
        "10809": str(free_port()),
        "--size=1G": "--size=8M",  # the rest is the same
    }
    try:
        here = execute("nbdkit.md", replaced, tmp_path, stack)
        here += execute("nbd.md", replaced, tmp_path, stack)
    finally:
        servers = [int(file.read_text()) for file in stack.sockets.glob("*.pid")]
        for pid in servers:
            os.kill(pid, signal.SIGTERM)
    assert len(here) >= 10
    assert len(servers) == 3
    wait_until(lambda: not any(runs(pid) for pid in servers), "the end of the servers")


def runs(pid: int) -> bool:
    """Whether there is such a process, and it has not ended."""
    try:
        return ") Z" not in Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False


@pytest.mark.parametrize("page", ["volumes.md", "snapshots.md", "maintenance.md", "pools.md"])
def test_commands_of_the_operators_manual(page: str, stack: Stack, tmp_path: Path) -> None:
    """Each page starts from a cluster without volumes."""
    (tmp_path / "backups").mkdir()
    replaced = {
        "/var/lib/copygate/mds": str(stack.folder / "mds"),
        "/srv/backups": str(tmp_path / "backups"),
        "10.0.0.1:6700,10.0.0.2:6700,10.0.0.3:6700": stack.mds_address,
    }
    assert len(execute(page, replaced, tmp_path, stack)) >= 4


def test_commands_of_the_recovery_manual(stack: Stack, tmp_path: Path) -> None:
    """The recovery of a deleted volume. Other tests run the commands for greater losses."""
    stack.create_volume("vol1", "1G")
    stack.copygate("volume", "delete", "vol1")
    assert len(execute("recovery.md", {}, tmp_path, stack)) >= 2
    stack.copygate("volume", "info", "vol1")


def test_commands_of_the_manual_of_backups(stack: Stack, tmp_path: Path) -> None:
    """All of them, in a folder."""
    stack.create_volume("vol1", "1G")
    replaced = {"/mnt/backups": str(tmp_path / "backups")}
    assert len(execute("backup.md", replaced, tmp_path, stack)) >= 6


def test_commands_of_the_windows_manual(stack: Stack, tmp_path: Path) -> None:
    """The copygate commands. No gateway runs, so the portal is only recorded."""
    stack.create_volume("vol1", "1G")
    (tmp_path / "chap.secret").write_text("secret-of-win1\n")
    replaced = {"--allow-remote": f"--allow-remote --run-dir {stack.sockets}/none", "200G": "2G"}
    assert len(execute("windows.md", replaced, tmp_path, stack)) >= 3
    assert "'192.0.2.1'" in (tmp_path / "connect.ps1").read_text()


@needs_fuse
def test_file_is_read_from_an_ntfs_snapshot(stack: Stack, tmp_path: Path) -> None:
    """The disk has Windows' layout, and its file system was in use when the snapshot was taken."""
    ntfs, image, folder = tmp_path / "ntfs.raw", tmp_path / "disk.raw", tmp_path / "made"
    folder.mkdir()
    run("truncate", "-s", "8M", ntfs)
    run(which("mkntfs"), "-q", "-F", "-f", "-p", "4096", ntfs)
    run(which("ntfs-3g"), ntfs, folder)
    try:
        (folder / "Reports").mkdir()
        (folder / "Reports/budget.xlsx").write_bytes(content := os.urandom(300_000))
        image.write_bytes(bytes(2 << 20) + ntfs.read_bytes() + bytes(1 << 20))
    finally:
        run("umount", folder)
    table = "label: gpt\n2048 2048 E3C9E316-0B5C-4DB8-817D-F92DF00215AE\n4096 16384\n"
    subprocess.run([which("sfdisk"), "-q", image], input=table, text=True, check=True)
    stack.copygate("import", image, "vol1")
    stack.copygate("snapshot", "create", "vol1@monday")

    section = (ROOT / "docs/windows.md").read_text().partition("## Getting one file back")[2]
    script = section.partition("```sh\n")[2].partition("```")[0]
    script = script.replace(" copygate ", f" {' '.join(find_plugin('c'))} mds={stack.mds_address} ")
    script = script.replace("&\n", "&\nuntil [ -e disk/ntfs ]; do kill -0 $!; sleep 0.05; done\n")
    try:
        run("bash", "-ec", f"cd {tmp_path}\n{script}wait")
    finally:
        run("umount", "-l", tmp_path / "files", tmp_path / "disk", status=None)
    assert (tmp_path / "budget.xlsx").read_bytes() == content


@needs_fuse
def test_commands_of_the_file_system_manual(stack: Stack, tmp_path: Path) -> None:
    point = tmp_path / "shared"
    replaced = {"/mnt/shared": str(point), "/srv/backups": str(tmp_path / "backups")}
    with Shares(stack) as shares:
        shares.service().start()
        try:
            assert len(execute("filesystem.md", replaced, tmp_path, stack)) >= 15
        finally:
            shares.fs("unmount", "--force", point)
        assert (shares.mount("shared") / "greeting").read_text() == "hello\n"


def test_commands_for_several_file_services(stack: Stack, tmp_path: Path) -> None:
    with Shares(stack) as shares:
        for name in ("default", "fast"):
            shares.service("--service", name).start()
        assert len(execute("filesystem-services.md", {}, tmp_path, stack)) >= 4
        assert [one["service"] for one in shares.fs("list")] == ["fast", "fast"]


def test_commands_for_curvebs() -> None:
    """All of them are run elsewhere."""
    assert not list(filter(run_here, commands("curvebs.md")))


def test_commands_for_a_second_site() -> None:
    """All of them are run elsewhere."""
    assert not list(filter(run_here, commands("replication.md")))
