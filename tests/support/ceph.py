# SPDX-License-Identifier: BSD-3-Clause
"""A real Ceph cluster on 127.0.0.1: one monitor, some OSDs and the pool `rbd`.

    with Ceph(folder) as ceph:
        image = ceph.create_image("1G")
        ceph.rbd("info", image)

Clients need CEPH_CONF set to `ceph.conf`. Its keyring has the users `admin` and `copygate`.
The daemons have no admin socket, so `ceph tell` gets no answer. Use `ceph config set`.
"""

import base64
import itertools
import json
import os
import struct
import uuid
from pathlib import Path

from support.process import Daemon, free_port, says, tcp_accepts
from support.tools import CLEAN_ENV, run

POOL = "rbd"
USER = "copygate"
MON_CAPS = "profile rbd, allow command 'osd blocklist' with blocklistop=rm"
OSD_CAPS = f"profile rbd pool={POOL}"
OSD_BYTES = 8 << 30

_SETTINGS = """\
[global]
fsid = {fsid}
mon_host = v2:{address}:{port}
public_addr = {address}
cluster_addr = {address}
ms_bind_msgr1 = false
keyring = {folder}/keyring
run_dir = {folder}
crash_dir = {folder}
admin_socket = ""
log_to_file = false
osd_pool_default_size = {osds}
osd_pool_default_pg_autoscale_mode = off
osd_crush_chooseleaf_type = 0

[mon]
mon_data = {folder}/mon
mon_cluster_log_to_file = false
mon_data_avail_crit = 0
mon_data_avail_warn = 0
mon_osd_reporter_subtree_level = osd
auth_allow_insecure_global_id_reclaim = false
paxos_propose_interval = 0.1
mon_allow_pool_delete = true
mon_debug_no_require_bluestore_for_ec_overwrites = true

[osd]
osd_data = {folder}/osd-$id
osd_objectstore = {store}
osd_class_dir = {classes}
osd_pool_default_read_lease_ratio = {lease_ratio}
osd_op_queue = wpq
osd_mclock_skip_benchmark = true
memstore_device_bytes = {size}
bluestore_block_size = {size}
bluestore_cache_autotune = false
bluestore_cache_size = 134217728
bluestore_fsck_on_mkfs = false
"""

_ASK = """
import rados, sys
with rados.Rados(conffile="") as cluster:
    status, output, message = cluster.mon_command(sys.argv[1], b"")
sys.stdout.buffer.write(output)
sys.exit(message or status if status else 0)
"""

# Chooses an OSD for each of the three shards separately, so that one OSD is enough.
_ERASURE_RULE = "rule shards {{\nid 99\ntype erasure\nmin_size 3\nmax_size 3\n{}}}\n".format(
    3 * "step take default\nstep choose indep 1 type osd\nstep emit\n"
)


def keyring_entry(name, **capabilities):
    # Key type (AES), creation time in seconds and nanoseconds, length, secret.
    key = base64.b64encode(struct.pack("<HIIH", 1, 0, 0, 16) + os.urandom(16)).decode()
    lines = [f'caps {service} = "{granted}"' for service, granted in capabilities.items()]
    return "\n".join([f"[{name}]", f"key = {key}", *lines, ""])


class Ceph:
    """`mon` and `osds[i]` are Daemons. Only a `durable` OSD keeps its data when it is killed."""

    placement_groups = 8

    def __init__(self, folder, osds=1, durable=False, address="127.0.0.1"):
        self.address = address
        self.folder = Path(folder).resolve()
        self.conf = self.folder / "ceph.conf"
        self.fsid = str(uuid.uuid4())
        self.env = {**CLEAN_ENV, "CEPH_CONF": str(self.conf), "CEPH_ARGS": ""}
        self._durable = durable
        self._port = free_port()
        self._numbers = itertools.count(1)
        self.mon = self._daemon("mon", "a", lambda _log: tcp_accepts(self._port, address))
        self.osds = [
            self._daemon("osd", str(number), lambda log: says(log, "booting -> active"))
            for number in range(osds)
        ]

    def _daemon(self, kind, name, ready):
        log = self.folder / f"{kind}-{name}.log"
        argv = [f"ceph-{kind}", "-d", "-i", name]
        return Daemon(f"{kind}.{name}", argv, log, lambda: ready(log), env=self.env)

    def _run(self, *argv, **kwargs):
        return run(*argv, env=self.env, **kwargs).stdout

    def rbd(self, *arguments, **kwargs):
        """Runs `rbd` as the administrator and returns its output."""
        return self._run("rbd", *arguments, **kwargs)

    def ceph(self, *arguments, **kwargs):
        """Runs `ceph` as the administrator and returns its output."""
        return self._run("ceph", *arguments, **kwargs)

    def ask(self, prefix, **arguments):
        """Sends one command to the monitor and returns its output, with a quarter of the CPU time
        of `ceph`, which first loads the descriptions of all commands."""
        command = json.dumps({"prefix": prefix, **arguments})
        return self._run("/usr/bin/python3", "-I", "-c", _ASK, command)

    def blocklist(self):
        """The time at which each address's entry ends."""
        return json.loads(self.ask("osd dump", format="json"))["blocklist"]

    def create_image(self, size, *options):
        """Creates an image in POOL and returns its new name. A size without a unit is in bytes."""
        name = f"image{next(self._numbers)}"
        size = f"{size}B" if str(size).isdigit() else size.removesuffix("iB")
        self.rbd("create", "--size", size, *options, name)
        return name

    def create_pool(self, name=None, *, erasure=False):
        """Creates a pool and returns its name. An `erasure` pool is for `rbd --data-pool`."""
        name = name or f"pool{next(self._numbers)}"
        if erasure:
            self._allow_erasure_coding()
            self.ceph("osd", "pool", "create", name, 1, 1, "erasure", "shards", "shards")
            self.ceph("osd", "pool", "set", name, "allow_ec_overwrites", "true")
        else:
            self.ask("osd pool create", pool=name, pg_num=1)
        self.rbd("pool", "init", name)
        return name

    def _allow_erasure_coding(self):
        binary, text = self.folder / "crush", self.folder / "crush.txt"
        if text.exists():
            return
        self.ceph("osd", "getcrushmap", "-o", binary)
        text.write_text(self._run("crushtool", "-d", binary) + _ERASURE_RULE)
        self._run("crushtool", "-c", text, "-o", binary)
        self.ceph("osd", "setcrushmap", "-i", binary)
        self.ceph("osd", "erasure-code-profile", "set", "shards", "k=2", "m=1")

    def create_user(self, osd=OSD_CAPS, mon=MON_CAPS):
        """Adds a user to the keyring and returns its new name, for `--ceph-user`."""
        name = f"user{next(self._numbers)}"
        caps = ["osd", osd, "mon", mon]
        entry = self.ask("auth get-or-create", entity=f"client.{name}", caps=caps)
        with (self.folder / "keyring").open("a") as keyring:
            keyring.write(entry)
        return name

    def set_capabilities(self, user, osd=OSD_CAPS, mon=MON_CAPS):
        """Replaces them. Existing connections keep the former ones."""
        self.ask("auth caps", entity=f"client.{user}", caps=["osd", osd, "mon", mon])

    def _configure(self):
        self.folder.mkdir(parents=True, exist_ok=True)
        self.conf.write_text(
            _SETTINGS.format(
                fsid=self.fsid,
                address=self.address,
                port=self._port,
                folder=self.folder,
                osds=len(self.osds),
                store="bluestore" if self._durable else "memstore",
                # The default of Debian 13's build is not where its package puts them.
                classes=next(Path("/usr/lib").glob("*/rados-classes"), ""),
                size=OSD_BYTES,
                # A lone OSD that is frozen beyond its read lease can delay requests for good.
                lease_ratio=1000 if len(self.osds) == 1 else 0.8,
            )
        )
        entries = [
            keyring_entry("mon.", mon="allow *"),
            keyring_entry("client.admin", mon="allow *", osd="allow *", mgr="allow *"),
            keyring_entry(f"client.{USER}", mon=MON_CAPS, osd=OSD_CAPS),
            *(keyring_entry(osd.name, mon="profile osd", osd="allow *") for osd in self.osds),
        ]
        (self.folder / "keyring").write_text("".join(entries))

    def _make_osd_directory(self, path):
        path.mkdir()

    def start(self):
        """Creates the cluster. The pool takes IO afterwards."""
        self._configure()
        monmap = self.folder / "monmap"
        address = f"[v2:{self.address}:{self._port}]"
        self._run("monmaptool", "--create", "--fsid", self.fsid, "--addv", "a", address, monmap)
        self._run("ceph-mon", "-i", "a", "--mkfs", "--monmap", monmap)
        self.mon.start()
        for number, osd in enumerate(self.osds):
            identity = uuid.uuid4()
            self._make_osd_directory(self.folder / f"osd-{number}")
            self.ask("osd new", uuid=str(identity), id=number)
            self._run("ceph-osd", "-i", number, "--mkfs", "--osd-uuid", identity)
            osd.launch()
        for osd in self.osds:
            osd.wait_ready()
        self.ask("osd pool create", pool=POOL, pg_num=self.placement_groups)
        self.rbd("pool", "init", POOL)
        return self

    def stop(self):
        """Kills the daemons."""
        for daemon in (*self.osds, self.mon):
            daemon.kill()

    def __enter__(self):
        try:
            return self.start()
        except BaseException:
            self.stop()
            raise

    def __exit__(self, *_):
        self.stop()
