# SPDX-License-Identifier: BSD-3-Clause
"""What a new user sees: few lines that fit the terminal, codes as documented, names completed."""

import json
import os
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.forked import copygate_after
from support.libnbd import close, connect
from support.tools import CLEAN_ENV, COPYGATE, copygate, copygate_json, run
from support.up import Up
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(120)


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    with Up(tmp_path_factory.mktemp("up"), "--replicas", "3") as running:
        yield running


@pytest.fixture(scope="module")
def unused(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    """A cluster that no test changes. Commands find it only with its daemon's environment."""
    up = Up(tmp_path_factory.mktemp("unused"), "--replicas", "3")
    with tempfile.TemporaryDirectory(prefix="cg-run-", dir="/tmp") as sockets:
        up.daemon.environment["COPYGATE_RUN_FOLDER"] = sockets
        with up:
            yield up


def test_nothing_is_said_before_it_is_ready(up: Up) -> None:
    assert " INFO " not in up.answer.read_text().partition("\n{\n")[0]


@pytest.mark.parametrize(
    "words",
    [
        ("status",), ("copyset", "list"), ("copyset", "list", "--unhealthy"),
        ("copyset", "show", "1-1"), ("volume", "list"), ("volume", "info", "disk"),
        ("cluster", "balance"),
    ],
    ids=" ".join,
)  # fmt: skip
def test_answers_fit_into_80_columns(unused: Up, words: tuple[str, ...]) -> None:
    said = copygate(*words, env=unused.daemon.environment).stdout
    said = said.replace(str(unused.folder), "/srv/copygate")
    assert [line for line in said.splitlines() if len(line.rstrip()) > 80] == []


def test_that_all_is_well_is_said(up: Up) -> None:
    wait_until(lambda: up.status()["healthy"], "the followers to catch up")
    assert "all 8 copysets are healthy" in copygate("copyset", "list", "--unhealthy").stdout


def test_names_are_completed(up: Up) -> None:
    copygate("volume", "create", "data", "1G")
    environment = CLEAN_ENV | {
        "_COPYGATE_COMPLETE": "bash_complete", "COMP_WORDS": "copygate volume info d",
        "COMP_CWORD": "3",
    }  # fmt: skip
    patient = copygate_after(f"import gateway.cli.completion as c; c.PATIENCE_S = {LIMIT_S}")
    assert run(*patient, env=environment).stdout.split() == ["plain,data", "plain,disk"]
    copygate("fs", "create", "documents")
    environment["COMP_WORDS"] = "copygate fs mount d"
    assert run(*patient, env=environment).stdout.split() == ["plain,documents"]


def test_a_server_for_what_is_not_there_ends_with_the_documented_codes(up: Up) -> None:
    assert "there is no volume /none" in copygate("nbd", "serve", "none", status=3).stderr
    copygate("--mds", "127.0.0.1:1", "nbd", "serve", "disk", status=8)


@pytest.mark.unforked
def test_ctrl_c_ends_it_with_130(tmp_path: Path) -> None:
    with Up(tmp_path) as up:
        os.kill(up.daemon.pid, signal.SIGINT)
        assert up.daemon.wait() == 130


def test_a_new_volume_without_a_size_is_refused_before_a_store_is_made(tmp_path: Path) -> None:
    refused = copygate("up", "--data", tmp_path / "new", "--volume", "vol1", status=2)
    assert "--volume vol1:10G" in refused.stderr
    assert not (tmp_path / "new").exists()


def test_usage_errors_are_json_on_request() -> None:
    refused = copygate("volume", "create", "--json", status=2)
    error = json.loads(refused.stdout)["error"]
    assert (error["message"], error["exit_code"]) == ("Missing argument 'NAME'.", 2)


def test_what_is_offline_is_red(monkeypatch: pytest.MonkeyPatch) -> None:
    script = "from gateway.cli.app import table; table(('state',), [['offline'], ['online']], '')"
    words = [Path(COPYGATE).with_name("python"), "-P", "-c", script]
    said = run(*words, env={"FORCE_COLOR": "1", "TERM": "xterm"}).stdout
    assert "\x1b[31moffline" in said
    assert "\x1b[31monline" not in said


@pytest.mark.unforked
def test_one_format_of_log_lines(tmp_path: Path) -> None:
    """Of Python and of what is compiled."""
    with Up(tmp_path, "--log-level", "debug") as up:
        wait_until(lambda: "scrub: pass started" in up.answer.read_text(), "the engine's log")
        logged = up.answer.read_text().partition("\n{\n")[0].splitlines()
        lines = [line for line in logged if "open file limit" in line or "registered" in line]
    assert lines
    for line in lines:
        assert line[10] == "T"
        assert line[23:].startswith("Z INFO ")


def test_a_size_that_looks_like_a_slip_is_refused(up: Up) -> None:
    copygate("volume", "create", "grows", "1G")
    refused = copygate("volume", "resize", "grows", "900T", status=2)
    assert "--force" in refused.stderr
    copygate("volume", "resize", "grows", "2G")
    copygate("volume", "resize", "grows", "900T", "--force")


def test_purging_twice_destroys_no_older_volume_of_that_name(up: Up) -> None:
    for _ in range(2):
        copygate("volume", "create", "gone", "1G")
        copygate("volume", "delete", "gone")
    copygate("volume", "create", "gone", "1G")
    copygate("volume", "delete", "gone", "--permanent")
    older = [v["id"] for v in copygate_json("volume", "list", "--deleted") if v["path"] == "/gone"]
    for volume_id in older[-2:]:
        refused = copygate("volume", "delete", "gone", "--permanent", status=5)
        command = f"volume delete /gone --permanent --id {volume_id}"
        assert command in refused.stderr
        copygate(*command.split())
        wait_until(lambda gone=volume_id: not _purgeable(gone), "it is purged")
    copygate("volume", "delete", "/never", "--permanent", status=3)


def _purgeable(volume_id: int) -> list[str]:
    deleted = copygate_json("volume", "list", "--deleted")
    return [v["path"] for v in deleted if v["id"] == volume_id]


def test_who_has_a_volume_open_is_told(up: Up) -> None:
    handle = connect(up.uri)
    handle.pwrite(b"x", 0)
    assert f"process {up.ready['pid']}" in copygate("status").stdout
    close(handle)


def test_what_a_volume_really_takes_is_shown(up: Up) -> None:
    handle = connect(up.uri)
    handle.pwrite(b"x" * (1 << 20), 0)
    close(handle)
    info = " ".join(copygate("volume", "info", "disk").stdout.split())
    assert "used: 1 MiB" in info
    assert "address space: 1 GiB" in info
    assert "--used" in copygate("volume", "list").stderr
    listed = copygate_json("volume", "list", "--used")
    assert next(v["used"] for v in listed if v["path"] == "/disk") == 1 << 20


def test_topology_diff_says_would(up: Up, tmp_path: Path) -> None:
    file = tmp_path / "topology.toml"
    file.write_text(
        '[[pool]]\nname = "fast"\nreplicas = 3\n[[pool]]\nname = "default"\ncopysets = 77\n'
        '[[server]]\nname = "node9"\nzone = "rack-a"\n'
    )
    lines = copygate("topology", "diff", file, status=1).stdout.splitlines()
    assert lines[0] == "would apply these changes:"
    assert lines[1] == "  create pool fast with 3 replicas"
    assert lines[2].startswith("  pool default: change copysets from ")
    assert lines[2].endswith(" to 77")
    assert lines[3:] == ["  declare server node9: zone rack-a"]


def test_backup_check_says_would(up: Up, tmp_path: Path) -> None:
    copygate("volume", "create", "saved", "1M")
    copygate("backup", "create", "saved", tmp_path / "backups")
    assert (
        "would delete 0 unreferenced objects"
        in copygate("backup", "check", tmp_path / "backups").stdout
    )


def test_recover_dry_run_says_would(up: Up) -> None:
    lines = copygate("mds", "recover", "--dry-run").stdout.splitlines()
    assert "would be brought up to date" in lines[0]


@pytest.mark.unforked
def test_executed_daemons_exit_with_0_after_sigterm(stack, iscsi):
    """Forked daemons skip the interpreter's shutdown, in which a real one could hang or crash."""
    iscsi.export("a")
    stack.create_volume("b", "1G")
    gateway = stack.gateway("b")
    run("qemu-io", "-f", "raw", "-c", "write 0 4k", gateway.uri)
    for daemon in (gateway.daemon, iscsi.daemon, stack.chunkserver, stack.mds):
        assert daemon.stop() == 0, daemon.name
