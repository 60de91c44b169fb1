# SPDX-License-Identifier: BSD-3-Clause
"""Runs a script in a virtual machine (machine.py), with udev and nothing else running.

The guest reaches the host's loopback as 10.0.2.2. A script asks the test for
something on the host (restart the gateway, say) with `host WORD`, which waits for the answer.
"""

import contextlib
import os
import socket
import struct
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path

from support import machine
from support.process import tail
from support.tools import which
from support.waiting import LIMIT_S

HOST = "10.0.2.2"

STORE = """
echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet
nft -f - <<END
table ip store {{
    chain there {{
        type nat hook output priority -100
        ip daddr 127.0.0.1 tcp dport {port} dnat to {host}
    }}
    chain back {{ type nat hook postrouting priority 100; ip daddr {host} masquerade; }}
}}
END
"""
"""Clients are told where the chunkserver is by its address on its own machine's loopback."""

EMULATOR_FAULT = "Oops: int3"
"""On a busy machine qemu may run an instruction that the kernel has replaced a moment ago. The
kernel takes that for its own mistake."""

# The script has a terminal of its own: the kernel's messages would get in between its words.
START = """
mount -t sysfs sys /sys
mount -t tmpfs run /run
mkdir -p /dev/shm
ln -sfn /proc/self/fd /dev/fd
ln -sf /proc/self/fd/0 /dev/stdin
/lib/systemd/systemd-udevd --daemon
exec 3<>/dev/ttyS1
stty -opost <&3
bash {script} </dev/null >&3 3>&-
stty drain -opost <&3
busybox poweroff -f
"""

PRELUDE = """\
set -Eeuo pipefail
exec 2>&1
trap 'echo "guest: line $LINENO failed: $BASH_COMMAND"; dmesg | tail -20' ERR
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
# Runs a command until it succeeds; fails after the limit of support/waiting.py.
wait_until() {
    local end=$((SECONDS + %(limit_s)d))
    until "$@"; do
        [ $SECONDS -lt $end ] || return 1
        sleep 0.2
    done
}
modprobe virtio_net
wait_until compgen -G '/sys/class/net/e*' >/dev/null
card=$(basename -a /sys/class/net/e* | head -n 1)
ip link set lo up
ip link set "$card" up
ip address replace 10.0.2.15/24 dev "$card"
host() {
    exec 9<>/dev/tcp/%(host)s/%(port)d
    echo "$1" >&9
    read -r answer <&9
    exec 9<&-
    [ "$answer" = ok ] || { echo "the host answered: $answer"; return 1; }
}
"""
DONE = "GUEST-SCRIPT-ENDED-WELL"


def missing() -> str | None:
    """Why no virtual machine can run here, in words for a skip; None if one can."""
    if which("qemu-system-" + os.uname().machine) is None:
        return f"no qemu-system-{os.uname().machine}: packaging/install-deps.sh installs it"
    if which("busybox") is None:
        return "no busybox: packaging/install-deps.sh installs it"
    if kernel() is None:
        return "no kernel with modules in /boot: packaging/install-deps.sh installs one"
    return None


def kernel() -> Path | None:
    """The newest kernel image of /boot that has its modules installed and is readable."""
    images = [
        image
        for image in sorted(Path("/boot").glob("vmlinuz-*"))
        if Path("/lib/modules", image.name.removeprefix("vmlinuz-"), "modules.dep").exists()
        and os.access(image, os.R_OK)
    ]
    return images[-1] if images else None


def partitioned(path: Path) -> Path:
    """A disk's image with an MBR and one partition of 8 MiB from sector 2048 on."""
    entry = struct.pack("<8B2I", 0, 0, 2, 0, 0x83, 0, 0, 0, 2048, 16384)
    path.write_bytes(bytes(446) + entry + bytes(48) + b"\x55\xaa" + bytes(16 << 20))
    return path


class Answers(threading.Thread):
    """Answers the guest's `host WORD` calls."""

    def __init__(self, actions: dict[str, Callable[[], None]]) -> None:
        super().__init__(name="guest-answers", daemon=True)
        self._actions = actions
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]

    def run(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            with connection, connection.makefile("rw") as stream:
                word = stream.readline().strip()
                try:
                    self._actions[word]()
                    stream.write("ok\n")
                except Exception as error:  # noqa: BLE001 - told to the guest, which fails with it
                    stream.write(f"{type(error).__name__}: {error}".replace("\n", " ") + "\n")

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()


class Guest:
    """One virtual machine that runs a bash script as root and powers off.

    `forward` is a port of the host's loopback and the guest's port behind it. Two processors wait
    for each other's locks, for minutes where the host is busy: they are for tests of drivers with
    several queues.
    """

    def __init__(
        self,
        script: str,
        folder: Path,
        *,
        actions: dict[str, Callable[[], None]] | None = None,
        image: Path | None = None,
        cpus: int = 1,
        forward: tuple[int, int] | None = None,
    ) -> None:
        image = image or kernel()
        assert image is not None, missing()
        self._answers = Answers(actions or {})
        self._answers.start()
        path = folder / "guest.sh"
        prelude = PRELUDE % {"host": HOST, "port": self._answers.port, "limit_s": LIMIT_S}
        path.write_text(f"{prelude}{script}\necho {DONE}\n")
        self.log, self.console = folder / "guest.log", folder / "console.log"
        self.log.write_bytes(b"")
        self.console.write_bytes(b"")
        rule = f"tcp:127.0.0.1:{forward[0]}-:{forward[1]}" if forward else ""
        start = START.format(script=path)
        words = machine.command(folder, image, start, self.console, cpus=cpus, forward=rule)
        words += ["-serial", f"file:{self.log}"]
        self._process = subprocess.Popen(words, stdin=subprocess.DEVNULL)

    @property
    def running(self) -> bool:
        """Whether it has not powered off yet."""
        return self._process.poll() is None

    def output(self) -> str:
        """What the script has printed so far."""
        return self.log.read_text(errors="replace")

    def power_off(self) -> None:
        """Pulls the plug: nothing in the guest's memory survives."""
        self._process.kill()
        self._process.wait()
        self._answers.close()

    def wait(self, timeout: float) -> str:
        """Waits for the script's end; returns its output. Raises if it failed or took too long."""
        try:
            failure = f"the guest's script failed (qemu: {self._process.wait(timeout)})"
        except subprocess.TimeoutExpired:
            failure = f"the guest took over {timeout:g} s"
        finally:
            self.power_off()
        output = self.output()
        if DONE not in output:
            raise AssertionError(
                f"{failure}:\n{tail(self.log, 60)}\nits kernel:\n{tail(self.console)}"
            )
        return output


def run_guest(
    script: str,
    folder: Path,
    *,
    actions: dict[str, Callable[[], None]] | None = None,
    image: Path | None = None,
    cpus: int = 1,
    timeout: float = 3 * LIMIT_S,
) -> str:
    """Boots, runs the bash script as root, powers off; returns its output. Raises if it failed."""
    boots = 3
    while True:
        guest = Guest(script, folder, actions=actions, image=image, cpus=cpus)
        boots -= 1
        try:
            return guest.wait(timeout)
        except AssertionError:
            if boots == 0 or EMULATOR_FAULT not in guest.console.read_text(errors="replace"):
                raise
