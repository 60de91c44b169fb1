# SPDX-License-Identifier: BSD-3-Clause
"""A real etcd of one or more members, each a process on this machine."""

import json
import os
import subprocess
from functools import partial
from pathlib import Path

from support.process import Daemon, free_port, tcp_accepts
from support.tools import run
from support.waiting import wait_until


def make_certificates(folder: Path) -> None:
    """Of two authorities, "good" and "other": NAME-ca.crt; and from each NAME.crt and NAME.key, for
    127.0.0.1."""
    for name in ("good", "other"):
        ca, own = folder / f"{name}-ca", folder / name
        new = ("req", "-x509", "-nodes", "-newkey", "rsa:2048", "-days", "2")
        run("openssl", *new, "-subj", f"/CN={name}", "-keyout", f"{ca}.key", "-out", f"{ca}.crt")
        run(
            "openssl", *new, "-subj", "/CN=me", "-addext", "subjectAltName=IP:127.0.0.1",
            "-CA", f"{ca}.crt", "-CAkey", f"{ca}.key", "-keyout", f"{own}.key",
            "-out", f"{own}.crt",
        )  # fmt: skip


class Etcd:
    """``members`` are restartable; ``endpoints`` are what --etcd takes."""

    def __init__(self, folder: Path, count: int = 1, *options: str, scheme: str = "http") -> None:
        peers = [free_port() for _ in range(count)]
        clients = [free_port() for _ in range(count)]
        self.endpoints = tuple(f"{scheme}://127.0.0.1:{port}" for port in clients)
        cluster = ",".join(f"m{i}=http://127.0.0.1:{port}" for i, port in enumerate(peers))
        self.members = []
        for i, port in enumerate(clients):
            argv = [
                *("etcd", f"--name=m{i}", f"--data-dir={folder}/m{i}", "--logger=zap"),
                *("--log-level=warn", f"--initial-cluster={cluster}"),
                f"--listen-client-urls={self.endpoints[i]}",
                f"--advertise-client-urls={self.endpoints[i]}",
                f"--listen-peer-urls=http://127.0.0.1:{peers[i]}",
                f"--initial-advertise-peer-urls=http://127.0.0.1:{peers[i]}",
                *options,
            ]
            ready = partial(tcp_accepts, port)
            self.members.append(Daemon(f"etcd {i}", argv, folder / f"etcd{i}.log", ready))

    def start(self) -> Etcd:
        """Returns when it has a leader."""
        for member in self.members:
            member.launch()
        for member in self.members:
            member.wait_ready()
        wait_until(self.is_healthy, "etcd answers")
        return self

    def stop(self) -> None:
        """All members are killed."""
        for member in self.members:
            member.kill()

    def is_healthy(self) -> bool:
        """Whether all members answer."""
        return self.ctl("endpoint", "health").returncode == 0

    def leader(self) -> int:
        """The number of the member that leads. Waits for the end of an election."""

        def leading() -> list[str]:
            found = json.loads(self.ctl("endpoint", "status", "--write-out=json").stdout or "[]")
            return [
                one["Endpoint"]
                for one in found or ()
                if one["Status"].get("leader") == one["Status"]["header"]["member_id"]
            ]

        return self.endpoints.index(wait_until(leading, "a leader of etcd")[0])

    def ctl(self, *words: str, value: str = "") -> subprocess.CompletedProcess[str]:
        """etcdctl; a ``value`` may be longer than a word."""
        return subprocess.run(
            ["etcdctl", f"--endpoints={','.join(self.endpoints)}", *words],
            env={**os.environ, "ETCDCTL_API": "3"},
            input=value,
            capture_output=True,
            text=True,
            check=False,
        )
