# SPDX-License-Identifier: BSD-3-Clause
"""The command itself: messages, exit codes, what a start costs."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.tools import COPYGATE, run
from support.waiting import LIMIT_S, wait_until

ENVIRONMENT = {k: v for k, v in os.environ.items() if not k.startswith("COPYGATE_")}


def copygate(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-P", "-m", "gateway.cli.main", *arguments],
        capture_output=True,
        text=True,
        check=False,
        timeout=LIMIT_S,
        env=ENVIRONMENT | environment,
        stdin=subprocess.DEVNULL,
    )


def test_version() -> None:
    done = copygate("--version")
    assert done.returncode == 0
    assert done.stdout.startswith("copygate ")


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        (("voluem",), 2, "did you mean 'volume'?"),
        (("volume", "create", "v"), 2, "SIZE"),
        (("volume", "create", "v", "10GB"), 2, "10G or 10GiB"),
        (("up", "--volume", "v:"), 2, "NAME:SIZE"),
        (("up", "--volume", "v:1G", "--volume", "v:2G"), 2, "twice"),
        (("up", "--mds-listen", "0.0.0.0:6700"), 2, "--allow-remote"),
        (("up", "--timeout", "never"), 2, "'never' is neither 1 to 3600 seconds nor forever"),
        (("nbd", "serve", "v", "--timeout", "0"), 2, "nor forever"),
        (("mds", "--data", "/proc/none"), 2, "/proc/none"),
        (("up", "--data", "/dev/null/x"), 2, "/dev/null/x"),
        (("status", "--mds", "nonsense"), 2, "HOST:PORT"),
        (("status", "--mds", "127.0.0.1:1"), 8, "127.0.0.1:2"),
        (("import", "/nowhere.img", "v"), 3, "/nowhere.img"),
        (("bench", "v", "--rw", "randwrite"), 2, "--destroy-data"),
        (("completion", "tcsh"), 2, "tcsh"),
        (("copyset", "show", "seven"), 2, "use POOL-NUMBER, such as 1-4"),
        (("copyset", "show", "1-²"), 2, "use POOL-NUMBER, such as 1-4"),
        (("copyset", "show", f"1-{1 << 32}"), 2, "too large"),
        (("copyset", "move", "1-4", "--from", "1"), 2, "--to"),
        (("retire", "0"), 2, "0 is not in the range"),
        (("retire", "1", "--cancel", "--to", "2"), 2, "cannot be used with other options"),
        (("mds", "--data", "/tmp", "--replicas", "8"), 2, "8 is not in the range"),
        (("up", "--replicas", "three"), 2, "'three'"),
        (
            (
                *("up", "--data", "/dev/null/x", "--replicas", "3"),
                *("--chunkserver-listen", "127.0.0.1:65534"),
            ),
            2,
            "port 65533 or lower",
        ),
    ],
)
def test_mistakes_get_a_line_or_two_and_a_code(
    arguments: tuple[str, ...], status: int, message: str
) -> None:
    done = run(COPYGATE, *arguments, status=None, stdin=b"")
    assert done.returncode == status, done.stderr
    assert message in done.stderr
    assert "Traceback" not in done.stderr
    assert len(done.stderr.strip().splitlines()) <= 2
    assert done.stdout == ""


def test_errors_are_json_too_on_request() -> None:
    done = copygate("--json", "status", "--mds", "127.0.0.1:1")
    error = json.loads(done.stdout)["error"]
    assert error["exit_code"] == done.returncode == 8
    assert "127.0.0.1:2" in error["context"]["address"]


def test_a_traceback_only_for_those_who_debug() -> None:
    assert "Traceback" in copygate("--debug", "status", "--mds", "nonsense").stderr


def test_a_reader_that_goes_away_is_no_error(tmp_path: Path) -> None:
    done = subprocess.run(  # noqa: S602 - a pipe is what is tested
        f"{sys.executable} -P -m gateway.cli.main --help 2>{tmp_path}/err | head -1",
        shell=True,
        check=False,
        timeout=LIMIT_S,
        capture_output=True,
        env=ENVIRONMENT,
    )
    assert done.stdout.startswith(b"Usage")
    assert b"Traceback" not in (tmp_path / "err").read_bytes()


def test_streams_that_are_closed_do_not_become_files_of_ours(tmp_path: Path) -> None:
    command = f"{sys.executable} -P -m gateway.cli.main"
    closed = f"exec {command} mds --data {tmp_path} <&- >&- 2>&-"
    with subprocess.Popen(closed, shell=True, env=ENVIRONMENT) as server:  # noqa: S602
        try:
            wait_until(lambda: any(tmp_path.glob("*.sqlite")), "the server")
            found = [Path(f"/proc/{server.pid}/fd/{number}").readlink() for number in range(3)]
        finally:
            server.kill()
    assert found == [Path(os.devnull)] * 3
    done = subprocess.run(f"{command} --version >&-", shell=True, env=ENVIRONMENT, check=False)  # noqa: S602
    assert done.returncode == 0


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_names_the_command(shell: str) -> None:
    done = copygate("completion", shell)
    assert done.returncode == 0
    assert "_COPYGATE_COMPLETE" in done.stdout


def test_completion_completes() -> None:
    done = copygate(COMP_WORDS="copygate vol", COMP_CWORD="1", _COPYGATE_COMPLETE="bash_complete")
    assert "volume" in done.stdout


def test_help_imports_no_large_library() -> None:
    """The help imports every command. A dataclass or a decorator can resolve a lazy import."""
    large = "grpc", "rich", "google.protobuf", "cryptography", "pyroute2", "obstore", "gateway.core"
    code = (
        "import sys; from gateway.cli.main import cli; cli(['--help'], "
        f"standalone_mode=False); print(sorted(m for m in sys.modules if m in {large}))"
    )
    done = subprocess.run(
        [sys.executable, "-P", "-c", code],
        capture_output=True,
        text=True,
        check=True,
        timeout=LIMIT_S,
    )
    assert done.stdout.strip().endswith("[]")


def test_ctrl_c_ends_it_quietly_while_it_is_loaded() -> None:
    script = f"""
import runpy, sys

class Interrupted:
    def find_spec(name, path, target=None):
        if name == "click":
            raise KeyboardInterrupt

sys.meta_path.insert(0, Interrupted)
runpy.run_path({str(COPYGATE)!r}, run_name="__main__")
"""
    command = [sys.executable, "-P", "-c", script]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)
    assert (done.returncode, done.stderr) == (130, "")


def test_the_first_process_of_a_container_ends_by_sigterm_too():
    """There the signal that it sends to itself has no effect."""
    script = """
import os, signal
from gateway.cli import main
kill = os.kill
main._run = lambda *_: kill(os.getpid(), signal.SIGTERM)
os.kill = lambda *_: None
main.main()
"""
    command = [sys.executable, "-P", "-c", script]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S, check=False)
    assert (done.returncode, done.stderr) == (143, "")


def test_command_works_although_the_environment_makes_all_imports_lazy(tmp_path):
    words = ("volume", "list", "--mds", f"unix:{tmp_path}/none")
    assert copygate(*words, PYTHON_LAZY_IMPORTS="all").stderr == copygate(*words).stderr
