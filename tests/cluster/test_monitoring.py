# SPDX-License-Identifier: BSD-3-Clause
"""packaging/monitoring with a real Prometheus, on a store that works."""

import contextlib
import json
import re
import shutil
import tempfile
import threading
import urllib.parse
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.etcd import Etcd
from support.libnbd import close, connect
from support.process import Daemon, free_port, tcp_accepts, unix_accepts
from support.tools import CLEAN_ENV, COPYGATE, copygate
from support.up import Up
from support.waiting import LIMIT_S, wait_until

FOLDER = Path(__file__).parents[2] / "packaging/monitoring"
METRIC = re.compile(r"\b(?:copygate|process|etcd)_[a-z_]+\b")


class Prometheus:
    """The server, with our configuration. It asks more often, and judges latencies by their
    median, because one stall of the machine decides the 99th percentile of a short run."""

    def __init__(self, folder: Path, *metrics: str) -> None:
        """``metrics`` is where the metadata servers have theirs."""
        text = (FOLDER / "prometheus.yml").read_text().replace("15s", "1s").replace("30s", "1s")
        server = text[text.index("      - url:") :]
        text = text.replace(server, "".join(server.replace("127.0.0.1:6790", m) for m in metrics))
        (folder / "prometheus.yml").write_text(text)
        rules = (FOLDER / "copygate-rules.yml").read_text()
        rules = rules.replace("histogram_quantile(0.99,", "histogram_quantile(0.5,")
        (folder / "copygate-rules.yml").write_text(rules)
        self.address = f"127.0.0.1:{free_port()}"
        command = ["prometheus", f"--config.file={folder}/prometheus.yml"]
        command += [f"--storage.tsdb.path={folder}/data", f"--web.listen-address={self.address}"]
        self.daemon = Daemon(
            "prometheus", command, folder / "prometheus.log", self._is_ready, env=CLEAN_ENV
        )

    def _is_ready(self) -> bool:
        try:
            with urllib.request.urlopen(
                f"http://{self.address}/-/ready", timeout=LIMIT_S
            ) as answer:
                return bool(answer.status == 200)
        except OSError:
            return False

    def ask(self, path: str, **parameters: str) -> Any:
        """One call of its API."""
        query = urllib.parse.urlencode(parameters)
        with urllib.request.urlopen(f"http://{self.address}/api/v1/{path}?{query}") as answer:
            return json.load(answer)["data"]

    def values(self, query: str) -> list[float]:
        """The samples that a query finds now."""
        return [float(found["value"][1]) for found in self.ask("query", query=query)["result"]]


@contextlib.contextmanager
def _metadata_server(folder: Path, etcd: Etcd) -> Iterator[str]:
    metrics, port = f"127.0.0.1:{free_port()}", free_port()
    command = [COPYGATE, "mds", "--etcd", ",".join(etcd.endpoints), "--etcd-prefix", str(folder)]
    command += ["--data", str(folder / "mds"), "--listen", f"127.0.0.1:{port}"]
    server = Daemon(
        "mds",
        [*command, "--metrics", metrics],
        folder / "mds.log",
        lambda: tcp_accepts(port),
        env=CLEAN_ENV,
    ).start()
    yield metrics
    server.kill()


@pytest.fixture(scope="module")
def prometheus(tmp_path_factory: pytest.TempPathFactory, etcd: Etcd) -> Iterator[Prometheus]:
    """A store whose volume is used over NBD, with an iSCSI target and a file system, watched for
    some seconds; and a metadata server with etcd."""
    folder = tmp_path_factory.mktemp("monitoring")
    iscsi = ("--iscsi", f"127.0.0.1:{free_port()}", "--run-dir", str(folder / "iscsi"))
    with (
        Up(folder, "--metrics", "127.0.0.1:0", *iscsi) as up,
        _metadata_server(folder, etcd) as metrics,
    ):
        copygate("--mds", up.ready["mds"], "fs", "create", "shared")
        # The NBD client would take "disk" from its gateway, which is a fault.
        up.copygate("iscsi", "unexport", "disk", *iscsi[2:])
        up.copygate("volume", "create", "lun", "64M")
        up.copygate("iscsi", "export", "lun", "--portal", *iscsi[1:])
        server = Prometheus(folder, up.ready["metrics"], metrics)
        server.daemon.start()
        over = threading.Event()

        def work() -> None:
            client = connect(up.uri)
            while not over.wait(0.02):
                client.pwrite(b"x" * 4096, 0)
                client.pread(4096, 0)
            close(client)

        worker = threading.Thread(target=work)
        worker.start()
        try:
            busy = 'rate(copygate_volume_written_bytes_total{volume="/disk"}[5s]) > 0'
            wait_until(lambda: bool(server.values(busy)), "the volume's rate", interval=0.5)
            yield server
        finally:
            over.set()
            worker.join()
            server.daemon.kill()


def panels() -> list[tuple[str, str]]:
    """Titles and queries of the dashboard."""
    board = json.loads((FOLDER / "grafana-copygate.json").read_text())
    return [(p["title"], t["expr"]) for p in board["panels"] for t in p.get("targets", ())]


def test_every_query_of_the_dashboard_finds_something(prometheus: Prometheus) -> None:
    for title, query in panels():
        query = query.replace("$__rate_interval", "5s").replace("$volume", ".*")  # noqa: PLW2901
        wait_until(partial(prometheus.values, query), f"{title}: {query}", interval=0.2)


def await_metrics_of_alerts(prometheus: Prometheus) -> None:
    named = set(METRIC.findall((FOLDER / "copygate-rules.yml").read_text()))
    assert len(named) > 15
    # test_backup_schedule.py checks those of backups, which no daemon serves, and
    # test_fs_service.py that of mounts. test_fs_mount_reports.py checks those that need a problem,
    # a queue or etcd.
    elsewhere = ("copygate_backup_", "copygate_fs_mount_lease")
    elsewhere += ("copygate_fs_store_problem_", "copygate_fs_queue_", "copygate_fs_etcd_")
    elsewhere += ("copygate_mds_disk_health",)  # only with SMART data
    for name in sorted(name for name in named if not name.startswith(elsewhere)):
        wait_until(lambda n=name: n in prometheus.ask("label/__name__/values"), name, interval=0.2)


def test_every_metric_of_the_alerts_is_there(prometheus: Prometheus) -> None:
    await_metrics_of_alerts(prometheus)


def test_no_alert_fires_for_a_store_that_is_well(prometheus: Prometheus) -> None:
    """But for the one of nearly full disks, where this one may be."""

    def rules() -> list[Any]:
        return [rule for group in prometheus.ask("rules")["groups"] for rule in group["rules"]]

    def evaluations() -> set[str]:
        return {rule["lastEvaluation"] for rule in rules()}

    def firing() -> set[str]:
        names = {rule["name"] for rule in rules() if rule.get("state") in {"pending", "firing"}}
        disk = shutil.disk_usage(tempfile.gettempdir())
        return names - {"CopygateDiskNearlyFull"} if disk.free < disk.total / 4 else names

    await_metrics_of_alerts(prometheus)
    # The second metadata server has no chunkserver, so its cluster cannot be written.
    for name in ("copygate_mds_healthy", "copygate_mds_available"):
        wait_until(lambda n=name: sorted(prometheus.values(n)) == [0, 1], name, interval=0.2)
    earlier = evaluations()
    wait_until(lambda: not earlier & evaluations(), "an evaluation of every rule", interval=0.2)
    assert {rule["health"] for rule in rules()} == {"ok"}
    # A scrape times out after a second, and its target is down until the next one.
    expected = {"CopygateUnhealthy", "CopygateNotWritable"}
    wait_until(lambda: firing() == expected, f"the end of {firing() - expected}", interval=0.2)


def test_how_many_series_there_are(prometheus: Prometheus) -> None:
    """With a volume for each of two protocols and one disk: a volume has about 65, a disk 120."""
    await_metrics_of_alerts(prometheus)
    (count,) = prometheus.values('count({job="copygate",component!="etcd"})')
    assert count < 1000


def ask(address: str, path: str) -> str:
    """What a daemon tells over HTTP."""
    with urllib.request.urlopen(f"http://{address}{path}", timeout=LIMIT_S) as answer:
        return str(answer.read().decode())


def test_the_metadata_server_names_everybody_whom_others_reach(tmp_path: Path) -> None:
    disk, nbd = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
    socket = tmp_path / "nbd"
    with Up(tmp_path, "--metrics", "127.0.0.1:0", "--chunkserver-listen", disk) as up:
        command = [COPYGATE, "--mds", up.ready["mds"], "nbd", "serve", "disk", "--metrics", nbd]
        command += ["--listen", f"unix:{socket}"]
        server = Daemon(
            "nbd", command, tmp_path / "nbd.log", lambda: unix_accepts(socket), env=CLEAN_ENV
        )
        server.start()
        try:
            client = connect(f"nbd+unix:///disk?socket={socket}")
            client.pwrite(b"x" * 4096, 0)
            metrics = up.ready["metrics"]
            targets = {
                target["targets"][0]: target["labels"]["component"]
                for target in json.loads(ask(metrics, "/targets"))
            }
            assert targets == {metrics: "mds", disk: "chunkserver", nbd: "nbd"}
            for address in targets:
                assert "\n# TYPE copygate_" in ask(address, "/metrics")
            (session,) = up.status()["sessions"]
            assert (session["program"], session["pid"]) == ("copygate", server.pid)
            assert session["writes"]
            close(client)
        finally:
            server.kill()


def test_metrics_on_every_interface_are_listed_at_the_servers_address(tmp_path: Path) -> None:
    with Up(tmp_path, "--metrics", "0.0.0.0:0", "--mds-listen", f"127.0.0.1:{free_port()}") as up:
        metrics = up.ready["metrics"].replace("0.0.0.0:", "127.0.0.1:")
        assert [found["targets"] for found in json.loads(ask(metrics, "/targets"))] == [[metrics]]


def test_a_chunkserver_that_waits_for_the_metadata_server_tells_metrics(tmp_path: Path) -> None:
    metrics = f"127.0.0.1:{free_port()}"
    command = [COPYGATE, "--mds", f"127.0.0.1:{free_port()}", "chunkserver", "--wal-size", "64M"]
    command += ["--data", str(tmp_path / "disk"), "--listen", f"unix:{tmp_path}/chunks"]
    server = Daemon(
        "chunkserver",
        [*command, "--metrics", metrics],
        tmp_path / "log",
        lambda: tcp_accepts(int(metrics.rpartition(":")[2])),
        env=CLEAN_ENV,
    )
    server.start()
    try:
        waits = "\ncopygate_chunkserver_admitted 0\n"
        wait_until(
            lambda: waits in ask(metrics, "/metrics"), "the chunkserver's metrics", interval=0.1
        )
    finally:
        server.kill()
