# SPDX-License-Identifier: BSD-3-Clause
"""The current build runs the lines of command_lines.txt, as the releases do."""

import filecmp
import random
import re
import tempfile
from pathlib import Path

import pytest
from compat.embedded import FREE_PORTS, Embedded
from compat.releases import BUILD_TIMEOUT_S, CURRENT, RELEASES
from support.process import Daemon, free_port
from support.tools import CLEAN_ENV, run

SCRIPT = Path(__file__).with_name("command_lines.txt").read_text()
SECTIONS = dict(re.findall(r"^release (\w+)\n(.*?)(?:\n\n|\n\Z)", SCRIPT, re.M | re.S))
READY = re.compile(r"\bready\b|\bserving\b|nbd\+unix://")
VOLUME_URI = re.compile(r"nbd[+a-z]*://[\d.:]*/(?:disk|vol1)\b(?:\?socket=[^\s,']+)?")


def serve(argv):
    """Returns what the daemon has printed until it was ready."""
    log = Path(tempfile.mkdtemp(dir="."), "log").absolute()

    def is_ready():
        return bool(READY.search(log.read_text().split("\n", 2)[2]))

    daemon = Daemon(" ".join(argv), argv, log, is_ready, env=CLEAN_ENV)
    try:
        daemon.start()
        for uri in set(VOLUME_URI.findall(log.read_text())):
            run("nbdinfo", "--size", uri)
    finally:
        daemon.kill()
    return log.read_text()


def run_line(command, line, sockets):
    """Returns the options that the build has warned of."""
    filled = line.format(port=free_port(), sockets=sockets, free_ports=" ".join(FREE_PORTS))
    first, *rest = words = re.sub(r"[\[\]]", "", filled).split()
    if first == "same":
        assert filecmp.cmp(*rest, shallow=False), line
        return []
    if first == "&":
        printed = serve([*command, *rest])
    elif first.endswith(":"):
        printed = run(*command, *rest, status=int(first[:-1])).stderr
    else:
        printed = run(*command, *words).stderr
    return re.findall(r"^warning: (--\S+) is ignored", printed, re.M)


def run_script(build, sections):
    """Returns the warned options of each line."""
    Path("image.raw").write_bytes(random.Random(1).randbytes(1 << 20))
    lines = [line for commit in sections for line in SECTIONS[commit].splitlines()]
    with (
        tempfile.TemporaryDirectory(prefix="cg-", dir="/tmp") as sockets,
        Embedded(build, Path.cwd(), *FREE_PORTS, "--wal-size", "64M") as cluster,
    ):
        command = [str(build.copygate), *cluster.client_options]
        warned = {line: sorted(run_line(command, line, sockets)) for line in lines}
        cluster.stop()
    return warned


@pytest.fixture(autouse=True)
def _empty_directory(monkeypatch):
    """Its path is short enough for the sockets that the first release keeps with its data."""
    with (
        tempfile.TemporaryDirectory(prefix="cg-", dir="/var/tmp") as name,
        monkeypatch.context() as m,
    ):
        m.chdir(name)
        yield


def test_command_lines_of_every_release_work_and_warn_of_needless_options():
    assert tuple(SECTIONS) == RELEASES
    for line, warned in run_script(CURRENT, RELEASES).items():
        needless = re.findall(r"--\S+", " ".join(re.findall(r"\[(.*?)\]", line)))
        assert warned == sorted(needless), line


@pytest.mark.timeout(BUILD_TIMEOUT_S)
@pytest.mark.parametrize(
    ("release", "commit"),
    [(commit, commit) for commit in RELEASES],
    indirect=["release"],
    ids=RELEASES,
)
def test_release_accepts_its_command_lines(release, commit):
    sections = RELEASES[: RELEASES.index(commit) + 1]
    # de8bc43a refused needless options, which was a defect.
    run_script(release, sections[-1:] if commit == "de8bc43a" else sections)
