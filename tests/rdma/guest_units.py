# SPDX-License-Identifier: BSD-3-Clause
"""The drop-ins under systemd. Each unit runs the echo client in place of its command."""

import contextlib
import os
import re
import shutil
from pathlib import Path

import pytest
from rdma.echo import PROGRAM, Echo
from rdma.softroce import FAR
from support.drop_ins import DROP_INS
from support.tools import ROOT, run

UNITS = Path("/etc/systemd/system")
ADDRESS = f"{FAR}:6700"
CHANNELS = 10  # they pin more than the default limit of 8 MiB
_OVERRIDE = """
[Unit]
DefaultDependencies=no
[Service]
Type=simple
Restart=no
Environment=COPYGATE_RDMA=on COPYGATE_IDENTITY=none
ExecStart=/usr/local/bin/echo_rpc
StandardInput=file:/run/commands
StandardOutput=file:/run/answers
StandardError=journal
"""


class Service(Echo):
    """A unit's process, which is driven through named pipes."""

    def __init__(self, unit):
        self.unit = unit.replace("@", "@x")
        self.commands, self.answers = (
            open(os.open(path, os.O_RDWR), mode, buffering=1)  # noqa: PTH123, SIM115
            for path, mode in (("/run/commands", "w"), ("/run/answers", "r"))
        )
        run("systemctl", "start", "--job-mode=ignore-dependencies", self.unit)
        self.pid = int(run("systemctl", "show", "-P", "MainPID", self.unit).stdout)

    def close(self):
        run("systemctl", "stop", self.unit)
        self.commands.close()
        self.answers.close()


@pytest.fixture(scope="module")
def server():
    """Installs the units, also as plain-NAME without a drop-in."""
    run("systemd-sysusers", ROOT / "systemd/copygate.sysusers")
    shutil.copy(PROGRAM, "/usr/local/bin")
    os.mkfifo("/run/commands")
    os.mkfifo("/run/answers")
    for unit, drop_in in DROP_INS.items():
        text = re.sub(r"(?m)^Exec(.*\\\n)*.*\n", "", (ROOT / f"systemd/{unit}.service").read_text())
        for name in (unit, f"plain-{unit}"):
            (UNITS / f"{name}.service").write_text(text + _OVERRIDE)
        (UNITS / f"{unit}.service.d").mkdir()
        (UNITS / f"{unit}.service.d" / drop_in.name).symlink_to(drop_in)
    with contextlib.closing(Echo()) as echo:
        echo.ask("listen", ADDRESS)
        yield echo


@contextlib.contextmanager
def calling(unit):
    with contextlib.closing(Service(unit)) as service:
        for _ in range(CHANNELS):
            service.ask("connect", ADDRESS)
        service.echo(CHANNELS)
        yield service


@pytest.mark.parametrize("unit", DROP_INS)
def test_unit_uses_rdma_with_its_drop_in(server, unit):
    with calling(unit) as service:
        service.wait_for(rdma=CHANNELS, tcp=0)
        service.echo(CHANNELS, 20_000)
        is_sandboxed = DROP_INS[unit].name == "rdma.conf"
        assert Path(f"/proc/{service.pid}/root/dev/vda").exists() != is_sandboxed


@pytest.mark.parametrize(
    ("unit", "reason"), [("copygate-chunkserver@", "no_device"), ("copygate-mount@", "memlock")]
)
def test_unit_falls_back_to_tcp_without_its_drop_in(server, unit, reason):
    with calling(f"plain-{unit}") as service:
        service.wait_for(reason=reason)
        service.echo(CHANNELS, 20_000)
