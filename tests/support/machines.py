# SPDX-License-Identifier: BSD-3-Clause
"""Debian 12 machines with systemd as PID 1, in namespaces, on a network without a route out.

Machine N has the address 10.0.0.N, and 10.9.0.N if it gets a second port. Mount sandboxes work in
them, but cgroup limits do not, and they have no block devices. They are no security boundary.
"""

import contextlib
import ctypes
import fcntl
import json
import os
import shutil
import signal
import subprocess
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from compat.releases import RELEASES

from support.advice import commands_in
from support.tools import ROOT, run
from support.waiting import LIMIT_S, wait_until

HOST = "10.0.0.254"
DISKS = 3
HIERARCHY = "cgtests"  # as long as "systemd", which it replaces in a binary
SCRIPTS = ROOT / "tests/systemd"
_CLONE_NEWNET = 0x40000000
_POWER_OFF = signal.SIGRTMIN + 4
_DROPPED = "-sys_module,-sys_time,-sys_rawio,-syslog,-wake_alarm,-audit_control,-audit_read"
_CONFINED = ("env", "-i", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root")
_CONFINED += ("LANG=C.UTF-8", "setpriv", "--bounding-set", _DROPPED)
_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL")
_CONNECT = """
ip link add eth0 address 02:00:00:00:00:0$1 type veth peer name port$1 netns $2
nsenter -t $2 -n ip link set port$1 master bridge0 up
ip address add 10.0.0.$1/24 dev eth0
ip link set eth0 up
mkdir $3/$$
echo $$ >$3/$$/cgroup.procs
shift 3
exec "$@"
"""
_FROM_CHECKOUT = """
ldconfig
cd /opt/copygate
mkdir bin
ln -s /opt/python/bin/python3 bin/python
printf 'home = /opt/python/bin\\ninclude-system-site-packages = false\\n' >pyvenv.cfg
install /shared/copygate bin
ln -s /opt/copygate/bin/copygate /usr/local/bin
copygate system-files --install
systemd-sysusers
systemctl daemon-reload
"""
_REINSTALL = """
marker=$(echo /opt/copygate/lib/python3*/site-packages/gateway/__init__.py)
cp $marker /run/marker
mount --bind /run/marker $marker
"""


def shared_root():
    """The machines' read-only system. It is created once, in about a minute."""
    root, script = ROOT / "build/systemd/root", SCRIPTS / "make-root.sh"
    root.parent.mkdir(parents=True, exist_ok=True)
    with (root.parent / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not root.exists() or root.stat().st_ctime < script.stat().st_mtime:
            run(script, root, HIERARCHY, timeout=5 * LIMIT_S)
    return root


def released_packages():
    """Built once, from the history. TEST_OLD_DEBS names a directory that has them."""
    if given := os.environ.get("TEST_OLD_DEBS"):
        return Path(given).absolute()
    source = ROOT / "build/systemd" / RELEASES[-1]
    if not (source / "dist").exists():
        source.mkdir(exist_ok=True)
        script = f"git -C {ROOT} archive {RELEASES[-1]} | tar -xC {source} && make -C {source} deb"
        run("sh", "-ec", script, timeout=20 * LIMIT_S)
    return source / "dist"


class Network:
    """Use it as a context manager. `packages` is a directory; None installs this checkout."""

    def __init__(self, directory, packages=None):
        self.directory, self.packages, self.root = directory, packages, shared_root()
        self.shared, self.machines = directory / "shared", []
        self.shared.mkdir()
        shutil.copy(ROOT / "packaging/debian/bin/copygate", self.shared)

    def __enter__(self):
        self._hub = subprocess.Popen([*_WITH_PARENT, "unshare", "-nm", "sleep", "infinity"])
        self.pid = self._hub.pid
        wait_until(lambda: Path(f"/proc/{self.pid}/comm").read_text() == "sleep\n")
        tree = self.directory / "cgroups"
        self.cgroup = tree / str(self.pid)
        self.shell(f"""
            ip link set lo up
            ip link add bridge0 address 02:00:00:00:00:fe type bridge
            ip address add {HOST}/24 dev bridge0
            ip link set bridge0 up
            mkdir {tree}
            mount -t cgroup -o none,name={HIERARCHY} none {tree}
            mkdir {self.cgroup}
        """)
        return self

    def __exit__(self, kind, *_):
        for machine in self.machines:
            if kind is not None and machine.is_on:
                journal = machine.run("journalctl --no-pager -o short-precise", check=False).stdout
                (self.directory / f"journal-{machine.number}").write_text(journal)
        for machine in self.machines:
            machine.cut()
        remove = f"find {self.cgroup} -depth -type d -delete"
        wait_until(lambda: not self.shell(remove, check=False).returncode, "empty cgroups")
        self._hub.kill()
        self._hub.wait()

    @property
    def enter(self):
        return "nsenter", "-t", str(self.pid), "-n", "-m"

    def shell(self, script, check=True):
        command = [*self.enter, "sh", "-ec", script]
        return subprocess.run(command, check=check, capture_output=not check)

    def move_thread_here(self):
        """The sockets and threads that the calling thread creates later are on this network."""
        with Path(f"/proc/{self.pid}/ns/net").open() as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), _CLONE_NEWNET) == 0

    def call(self, function):
        with ThreadPoolExecutor(1, initializer=self.move_thread_here) as pool:
            return pool.submit(function).result()

    def add(self, *numbers, name=None, packages=None, disks=DISKS):
        """New machines with Copygate installed, and disks at /mnt/d1, /mnt/d2 and so on."""
        new = [Machine(self, n, name or f"node{n}", packages or self.packages) for n in numbers]
        self.machines += new
        boot(*new)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda machine: machine.prepare(disks), new))
        return new


class Machine:
    def __init__(self, network, number, name, packages):
        self.number, self.name, self.address = number, name, f"10.0.0.{number}"
        self.second_address = f"10.9.0.{number}"
        self.dropped = _DROPPED
        """The capabilities that it lacks from its next boot, in the words of setpriv."""
        self._network, self._packages, self._process = network, packages, None
        self._home = network.directory / f"machine{len(network.machines)}-{number}"
        for directory in ("changes/etc", "work", "root", "disks"):
            (self._home / directory).mkdir(parents=True)
        etc = self._home / "changes/etc"
        (etc / "hostname").write_text(f"{name}\n")
        (etc / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {name}\n")
        (etc / "machine-id").write_text(f"{uuid.uuid4().hex}\n")
        if packages is None:
            (self._home / "library").symlink_to(Path(sys.prefix, "lib"))
            (self._home / "python").symlink_to(sys.base_prefix)

    def prepare(self, disks):
        if self._packages is None:
            self.run(_FROM_CHECKOUT)
        else:
            self.install(self._packages)
        if other := os.environ.get("TEST_ETCD"):
            shutil.copy(other, self._home / "disks/etcd")
            self.run("install /disks/etcd /usr/bin/etcd")
        for number in range(1, disks + 1):
            self.add_disk(f"/mnt/d{number}")

    def install(self, packages, words="etcd-server"):
        copy = self._home / "disks/packages"
        shutil.rmtree(copy, ignore_errors=True)
        unused = shutil.ignore_patterns("debug", "*.tar", "copygate-fio_*")  # there is no fio
        shutil.copytree(packages, copy, ignore=unused)
        self.run(f"apt-get install --yes /disks/packages/copygate*.deb {words}")

    def upgrade(self):
        """Installs the network's packages, even again. A checkout is only marked as new."""
        if self._network.packages is None:
            self.run(_REINSTALL)
        else:
            self.install(self._network.packages, "--reinstall")

    def add_second_port(self):
        """At the switch bridge1, as its port secondN. Repeat this after a boot."""
        port, network = f"second{self.number}", self._network
        network.shell("ip link add bridge1 up type bridge", check=False)
        network.shell(f"ip link delete {port}", check=False)
        network.shell(
            f"ip link add {port} up master bridge1 type veth peer eth1 netns {self._init}"
        )
        self.run(f"ip address add {self.second_address}/24 dev eth1; ip link set eth1 up")

    def set_rp_filter(self, interface, value):
        """The machine's own /proc/sys is read-only."""
        script = f"echo {value} >/proc/sys/net/ipv4/conf/{interface}/rp_filter"
        run("nsenter", "-t", self._init, "-n", "sh", "-ec", script)

    def add_disk(self, path, fstab=True):
        """Mounts an empty directory of the host, and returns its path on the machine."""
        source = f"/disks/{path.replace('/', '_')}"
        self.run(f"mkdir -p {source} {path}; mount --bind {source} {path}")
        if fstab:
            self.run(
                f"echo '{source} {path} none bind,nofail' >>/etc/fstab; systemctl daemon-reload"
            )
        return source

    def take_disks(self, old, count):
        """Mounts the data disks of a machine that is off."""
        for number in range(1, count + 1):
            name = f"disks/_mnt_d{number}"
            (old._home / name).rename(self._home / name)
            self.add_disk(f"/mnt/d{number}")

    @property
    def is_on(self):
        return self._process is not None and self._process.poll() is None

    @property
    def _init(self):
        pid = self._process.pid
        return Path(f"/proc/{pid}/task/{pid}/children").read_text().strip()

    def power_on(self):
        network = self._network
        network.shell(f"ip link delete port{self.number}", check=False)
        command = [*network.enter, *_WITH_PARENT, *_CONFINED, "unshare", "--net"]
        command += ["sh", "-ec", _CONNECT, "-", self.number, network.pid, network.cgroup]
        command += ["setpriv", "--bounding-set", self.dropped]
        command += ["unshare", "--mount", "--uts", "--ipc", "--cgroup", "--pid", "--fork"]
        command += ["--kill-child", SCRIPTS / "boot.sh", network.root, self._home, network.shared]
        with (self._home / "console").open("a") as log:
            self._process = subprocess.Popen(
                [*map(str, command), HIERARCHY],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def has_booted(self):
        assert self.is_on, (self._home / "console").read_text()
        is_systemd = False
        with contextlib.suppress(OSError):  # the first children are commands that soon exit
            is_systemd = Path(f"/proc/{self._init}/comm").read_text() == "systemd\n"
        return is_systemd and self.succeeds("systemctl is-active basic.target")

    def shut_down(self):
        os.kill(int(self._init), _POWER_OFF)
        self._process.wait(4 * LIMIT_S)

    def cut(self):
        """Ends the machine without a packet. The host's page cache survives that."""
        if self.is_on:
            for port in ("port", "second"):
                self._network.shell(f"ip link set {port}{self.number} down", check=False)
            with contextlib.suppress(ValueError, ProcessLookupError):
                os.kill(int(self._init), signal.SIGKILL)
            self._process.wait(LIMIT_S)

    def run(self, script, stdin="", check=True):
        """Runs a shell script as root, without a terminal."""
        enter = "nsenter", "-t", self._init, "-m", "-u", "-i", "-n", "-p", "-C"
        done = subprocess.run(
            [*enter, *_CONFINED, "sh", "-ec", script],
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
            timeout=5 * LIMIT_S,
        )
        if check:
            assert done.returncode == 0, f"{self.name}: {script}\n{done.stdout}{done.stderr}"
        return done

    def succeeds(self, script):
        return self.run(script, check=False).returncode == 0

    def copygate(self, words, stdin="", status=0):
        """The command's result, from --json."""
        done = self.run(f"copygate --json {words}", stdin, check=not status)
        assert done.returncode == status, done.stderr
        print(
            f"{time.strftime('%T')} {self.name}# copygate {words}\n{done.stderr}",
            end="",
            flush=True,
        )
        return json.loads(done.stdout)

    def follow(self, advice, words, *extra, stdin="", status=0, **placeholders):
        """Runs the first command of a message that begins with these words."""
        found = [one for one in commands_in(advice) if f"{one}$".startswith(words)]
        assert found, advice
        return self.copygate(
            " ".join([*(placeholders.get(w, w) for w in found[0].split()), *extra]), stdin, status
        )

    def advice(self):
        """The steps of `copygate recover`, one on each line."""
        done = self.run("copygate --json recover", check=False)
        assert done.stdout, done.stderr
        found = json.loads(done.stdout)
        assert done.returncode == bool(found["problems"]), done.stderr
        return "\n".join(found["next"])

    def refusal(self, words, stdin=""):
        done = self.run(f"copygate {words}", stdin, check=False)
        assert done.returncode != 0, done.stdout
        assert "internal error" not in done.stderr
        return done.stderr

    def status(self):
        """Empty while no MDS answers."""
        status = json.loads(self.run("copygate --json status", check=False).stdout or "{}")
        return {} if "error" in status else status

    def await_health(self):
        wait_until(lambda: self.status().get("healthy"), "a healthy cluster", interval=2, limits=2)


def disk_options(count=DISKS):
    """For `copygate setup`."""
    return " ".join(f"--disk /mnt/d{number}" for number in range(1, count + 1))


def boot(*machines):
    for machine in machines:
        machine.power_on()
    for machine in machines:
        wait_until(machine.has_booted, f"the boot of {machine.name}")
