# SPDX-License-Identifier: BSD-3-Clause
"""Network namespaces with two ports each, which run the program of copygate-network.

Host N has eth0 at the switch `lan`, and eth1 at the switch `second`. The switches' ports are lanN
and secondN. Each host has a TCP echo at ECHO_PORTS.
"""

import contextlib
import json
import socket
import subprocess
import sys
import threading

from chaos.network import Namespace

from gateway.network import files
from gateway.network.files import End, Settings
from gateway.rpc.resolve import family_of
from support.process import Daemon
from support.waiting import LIMIT_S, wait_until

ECHO_PORTS = (6700, 6711)
KEY = "the cluster's key"
# A busy test machine must neither silence a link, nor prolong its hold.
_PROGRAM = """
from gateway.network import choice, service
choice.SILENT_S, choice.LAN_SILENT_S, choice.HOLD_S, choice.HOLD_MAX_S = 0.6, 0.6, 0.1, 0.1
service.REPAIR_S = 0.15
from gateway.cli.main import main
main()
"""


def shell(namespace, script):
    command = namespace.argv(["sh", "-ec", script])
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


class Host:
    def __init__(self, number, switch, folder, version):
        self.number, self.namespace, self._switch = number, Namespace(), switch
        patterns = ("10.0.0.{}", "10.9.0.{}") if version == 4 else ("fd00::{}", "fd09::{}")
        self.end = End(*(one.format(number) for one in patterns))
        self._suffix = "/24" if version == 4 else "/64 nodad"
        self.shell("ip link set lo up")
        for name in ("all", "default"):
            self.sysctl(f"{name}/rp_filter=0", f"{name}/arp_ignore=0", f"{name}/arp_announce=0")
        self.plug("eth0", "lan", self.end.address)
        self.plug("eth1", "second", self.end.second)
        self._settings, self._folder = folder / f"{number}.json", folder / f"run{number}"
        command = [sys.executable, "-Pc", _PROGRAM, "machine", "route"]
        command += [f"--settings={self._settings}", f"--run-dir={self._folder}"]
        log = folder / f"{number}.log"
        self.unit = Daemon(f"host{number}", self.namespace.argv(command), log, lambda: True)
        self.listeners = [self.namespace.run(lambda p=port: self._listen(p)) for port in ECHO_PORTS]

    def plug(self, name, switch, address):
        port = f"{switch}{self.number}"
        self.shell(f"""
            ip link add {name} type veth peer name {port} netns {self._switch.path}
            ip link set {name} up
        """)
        shell(self._switch, f"ip link set {port} master {switch} up")
        self.add_address(name, address)

    def add_address(self, name, address):
        self.shell(f"ip address add {address}{self._suffix} dev {name}")

    def _listen(self, port):
        listener = socket.create_server(
            (self.end.address, port), family=family_of(self.end.address)
        )
        threading.Thread(target=_accept, args=(listener,), daemon=True).start()
        return listener

    def shell(self, script):
        return shell(self.namespace, script)

    def sysctl(self, *settings):
        pairs = (one.split("=") for one in settings)
        self.shell("\n".join(f"echo {v} >/proc/sys/net/ipv4/conf/{key}" for key, v in pairs))

    def configure(self, *peers, key=KEY):
        settings = Settings(self.end, tuple(one.end for one in peers), (*ECHO_PORTS, 6730), key)
        part = self._settings.with_suffix(".part")
        part.write_text(settings.encode())
        part.replace(self._settings)

    def obstacle(self, peer):
        state = files.read_state(self._folder)
        return state and state[1].get(peer.end.second)

    def await_obstacle(self, peer, *codes):
        wait_until(lambda: self.obstacle(peer) in codes, f"{codes} at host {self.number}")

    def port_to(self, peer, protocol=socket.IPPROTO_TCP):
        found = self.shell(f"ip -json route get {peer.end.address} ipproto {protocol}")
        return json.loads(found)[0]["dev"]

    def sent(self, name):
        return json.loads(self.shell(f"ip -json -s link show {name}"))[0]["stats64"]["tx"]["bytes"]

    def connect(self, peer):
        address = peer.end.address, ECHO_PORTS[0]
        return self.namespace.run(lambda: socket.create_connection(address, LIMIT_S))

    def close(self):
        self.unit.kill()
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()
        self.namespace.close()


def _accept(listener):
    with contextlib.suppress(OSError):
        while True:
            threading.Thread(target=_echo, args=(listener.accept()[0],), daemon=True).start()


def _echo(connection):
    with connection, contextlib.suppress(OSError):
        while data := connection.recv(1 << 16):
            connection.sendall(data)


def exchange(connection, count=1):
    """Sends that many times 32 KiB, and checks the echo."""
    data = bytes(range(256)) * 128
    with connection.makefile("rb") as echo:
        for _ in range(count):
            connection.sendall(data)
            assert echo.read(len(data)) == data


def await_use(*hosts):
    pairs = [(one, other) for one in hosts for other in hosts if one is not other]
    wait_until(
        lambda: all(a.obstacle(b) == "" and a.port_to(b) == "eth1" for a, b in pairs),
        "the use of the second network",
    )


@contextlib.contextmanager
def site(folder, count=2, version=4):
    """Yields a function that runs a script at the switches, and the hosts."""
    with contextlib.ExitStack() as stack:
        switch = stack.enter_context(contextlib.closing(Namespace()))
        shell(switch, "for s in lan second; do ip link add $s up type bridge; done")
        hosts = [
            stack.enter_context(contextlib.closing(Host(number, switch, folder, version)))
            for number in range(1, count + 1)
        ]
        for host in hosts:
            host.configure(*(one for one in hosts if one is not host))
            host.unit.launch()
        await_use(*hosts)
        yield (lambda script: shell(switch, script)), *hosts
