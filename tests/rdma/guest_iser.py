# SPDX-License-Identifier: BSD-3-Clause
"""tgtd's iSER driver must not start."""

import contextlib
from pathlib import Path

from rdma import softroce
from support.process import Daemon
from support.tools import run

from gateway.iscsi.launch import environment, launch_command


@contextlib.contextmanager
def tgtd(words, folder):
    """It answers only after it has started its drivers. Nothing configures it."""
    env = environment(folder)

    def answers():
        show = ("--op", "show", "--mode", "system")
        return run("tgtadm", "-C", "1", *show, env=env, status=None).returncode == 0

    daemon = Daemon("tgtd", words, folder / "tgtd.log", answers, env).start()
    try:
        yield daemon
    finally:
        daemon.kill()


def test_tgtd_without_our_module_listens_on_every_address(tmp_path):
    with tgtd([word for word in launch_command(tmp_path) if "LD_PRELOAD" not in word], tmp_path):
        assert "0.0.0.0:3260" in [item["src-addr"] for item in softroce.listeners()]


def test_our_tgtd_neither_listens_nor_opens_a_device(tmp_path):
    with tgtd(launch_command(tmp_path), tmp_path) as daemon:
        assert softroce.listeners() == []
        files = [str(link.readlink()) for link in Path(f"/proc/{daemon.pid}/fd").iterdir()]
        assert [file for file in files if "infiniband" in file] == []
