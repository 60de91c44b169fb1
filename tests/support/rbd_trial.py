# SPDX-License-Identifier: BSD-3-Clause
"""Applies one `rbd` command to the image of a new linked volume, and checks the volume."""

import contextlib
import itertools
import json
import random
import re
import shlex
import struct
import threading
from subprocess import PIPE, Popen

import copygate

from gateway import core
from support.tools import ROOT, run, same
from support.waiting import wait_until

OBJECT_ORDER = 17
OBJECT = 1 << OBJECT_ORDER
SIZE = 8 * OBJECT
PIECE = 12 << 10
STATES = ("idle", "reading", "writing")
# Name: whether it is a clone, and whether its data and that of its parent are erasure-coded.
LAYOUTS = {
    "plain": (False, False),
    "erasure": (False, True),
    "clone": (True, False),
    "erasure clone": (True, True),
}

# What an administrator does about an error that names the key. The first that Ceph accepts counts.
CURES = {
    "rbd migration commit": "migration execute {image}; migration commit --force {image}",
    "rbd trash restore": "trash restore {pool}/{id}",
    "rbd mirror image promote": "mirror image promote {image}",
    "rbd feature enable": "feature enable {image} exclusive-lock",
    "rbd feature disable": "feature disable {image} journaling",
    "rbd mirror image disable": "mirror image disable {image}",
    "rbd config image set": "config image set {image} rbd_cache false",
    "rbd lock rm": "lock remove {image} {lock}",
}


class Site:
    """The pools that all trials share, and a client of each cluster."""

    def __init__(self, ceph, stack, folder):
        self.ceph, self.stack, self.folder = ceph, stack, folder
        self.env = ceph.env | {"CEPH_ARGS": "--rbd-default-clone-format 2"}
        self.numbers = itertools.count(1)
        self.images, self.parents, self.forbidden = (ceph.create_pool() for _ in range(3))
        self.data, self.parent_data = (ceph.create_pool(erasure=True) for _ in range(2))
        self.mon_caps, self.osd_caps = self._documented_capabilities()
        self.user = ceph.create_user(self.osd_caps, self.mon_caps)
        self._exits = contextlib.ExitStack()
        enter = self._exits.enter_context
        admin = ["/usr/bin/python3", "-I", ROOT / "tests/support/rbd_admin.py", ceph.conf]
        self._admin = enter(Popen(admin, stdin=PIPE, stdout=PIPE, text=True))
        self._calling = threading.Lock()
        self.client = enter(core.Client(stack.mds_address))
        self.cluster = enter(
            copygate.connect(stack.mds_address, mds_grpc=f"127.0.0.1:{stack.grpc_port}")
        )
        for name in (self.images, self.parents):
            self.call("enable_mirroring", name)

    def call(self, *words):
        """Calls a function of rbd_admin.py."""
        with self._calling:
            print(json.dumps(words), file=self._admin.stdin, flush=True)
            reply = json.loads(self._admin.stdout.readline())
        assert "error" not in reply, reply
        return reply["result"]

    def _documented_capabilities(self):
        """Those of the manual's example, with this site's pools."""
        manual = (ROOT / "docs/ceph.md").read_text()
        mon, osd = re.search(r"ceph auth caps \S+ mon \"(.+?)\"[\\\s]+osd '(.+?)'", manual).groups()
        pools = {
            "rbd": [self.images],
            "data": [self.data],
            "templates": [self.parents, self.parent_data],
        }
        grants = (grant.split("pool=") for grant in osd.split(", "))
        return mon, ", ".join(f"{how}pool={pool}" for how, name in grants for pool in pools[name])

    def close(self):
        self._exits.close()


class Trial:
    """`run` returns the outcome in the words of docs/reference/ceph.md."""

    def __init__(self, site, case, layout, state):
        self.site, self.case, self.state = site, case, state
        self.is_clone, self.is_coded = LAYOUTS[layout]
        self.name = f"trial{next(site.numbers)}"
        self.path = f"/{self.name}/disk"
        self.folder = site.folder / self.name
        self.random = random.Random(f"{case.name} {layout} {state}")
        self.volumes = site.cluster.volumes
        self.is_writable = case.target != "snapshot"
        self.model = bytearray(SIZE)
        self.uncertain = []
        """The slices of failed writes."""
        self.names = {}
        self.history = []

    def run(self):
        try:
            self._prepare()
            return self._apply()
        except Exception as error:
            error.add_note("\n".join(self.history))
            raise
        finally:
            if self.names:
                self._rbd(self.case.undo, check=False)

    # ---- Preparing

    def _prepare(self):
        site, case = self.site, self.case
        self.folder.mkdir()
        self.volumes.create_directory(self.name)
        parent = None
        if self.is_clone:
            if case.target == "parent":
                parent = self._create(site.parents, f"{self.name}-first", None, 6 * OBJECT)
            parent = self._create(site.parents, self.name, parent, 0, 2 * OBJECT, 5 * OBJECT)
        image = self._create(site.images, self.name, parent, 2 * OBJECT + 20_000, 4 * OBJECT)
        self.linked = f"{image['pool']}/{self.name}" + ("" if self.is_writable else "@linked")
        self.names = {
            **(parent if case.target == "parent" else image),
            **self._create_files(),
            "parent": parent and parent["image"],
            "forbidden": site.forbidden,
        }
        self._rbd(case.before)
        self.user = site.user
        if "{forbidden}" in case.commands:  # the cure changes its capabilities
            self.user = site.ceph.create_user(site.osd_caps, site.mon_caps)
        self.uuid = self.volumes.link(self.path, f"rbd:{self.linked}", ceph_user=self.user).uuid

    def _create(self, where, name, parent, *offsets):
        """Creates an image with data at the offsets, and an object that holds only zeros."""
        site, is_parent = self.site, where == self.site.parents
        if self.case.namespace and not is_parent:
            site.call("create_namespace", where, name)
            where += f"/{name}"
        data_pool = site.parent_data if is_parent else site.data
        layout = {"order": OBJECT_ORDER, "data_pool": data_pool if self.is_coded else None}
        site.call("create", where, name, SIZE, parent, layout)
        pieces = {offset: self.random.randbytes(PIECE) for offset in offsets}
        pieces[7 * OBJECT] = bytes(PIECE)
        for offset, data in pieces.items():
            self.model[offset : offset + PIECE] = data
        snapshot = "base" if is_parent else None if self.is_writable else "linked"
        written = [(offset, data.hex()) for offset, data in pieces.items()]
        image_id = site.call("fill", where, name, written, snapshot)
        return {"pool": where, "name": name, "image": f"{where}/{name}", "id": image_id}

    def _create_files(self):
        data = self.random.randbytes(PIECE)
        write, zero = (struct.pack("<cQQ", *at, PIECE) for at in ((b"w", 3 * OBJECT), (b"z", 0)))
        files = {
            "diff": b"rbd diff v1\n" + zero + write + data + b"e",
            "raw": data.ljust(SIZE // 2, b"\0"),
            "passphrase": b"passphrase",
        }
        for name, content in files.items():
            (self.folder / name).write_bytes(content)
        return {name: self.folder / name for name in (*files, "journal")}

    # ---- The administrator

    def _rbd(self, commands, *, check=True):
        """Returns for each command whether it succeeded."""
        results = []
        for command in filter(None, commands.split("; ")):
            if "{parent}" in command and not self.is_clone:
                continue
            lock = self._first_lock() if "{lock}" in command else ""
            words = shlex.split(command.format(**self.names, lock=lock))
            done = run("rbd", *words, env=self.site.env, status=0 if check else None)
            results.append(done.returncode == 0)
            self.history.append(f"rbd {shlex.join(words)}: {'ok' if results[-1] else done.stderr}")
        return results

    def _first_lock(self):
        locks = json.loads(self.site.ceph.rbd("lock", "list", "--format=json", self.names["image"]))
        return shlex.join([locks[0]["id"], locks[0]["locker"]])

    def _export(self, spec):
        (file := self.folder / "by-rbd").unlink(missing_ok=True)
        self.site.ceph.rbd("export", "--no-progress", spec, file)
        data = file.read_bytes()
        file.unlink()
        return data

    def _cure(self, text):
        """Does what the error says, and returns the cure's name."""
        site = self.site
        if grant := re.search(r"profile rbd(-read-only)? pool=\w+", text):
            site.ceph.set_capabilities(self.user, f"{site.osd_caps}, {grant[0]}", site.mon_caps)
            return "ceph auth caps"
        for cure, commands in CURES.items():
            if cure in text and self._rbd(commands, check=False)[-1]:
                return cure
        assert not any(cure in text for cure in CURES), f"Ceph refuses the cure: {text}"
        if "volume link" in text and self._find(self.linked):
            if text := self._error_of(self.volumes.link, self.path, f"rbd:{self.linked}"):
                return self._cure(text)
            return "volume link"
        assert "unlink" in text, f"the error names no cure: {text}"
        self.volumes.unlink(self.path)
        return "volume unlink"

    # ---- The volume

    def _apply(self):
        with contextlib.ExitStack() as exits:
            served = exits.enter_context(self._open())
            self._write(served, OBJECT - 5000)
            if self.state != "writing":
                exits.close()
            if self.state == "reading":
                served = exits.enter_context(self._open(read_only=True))
                assert same(served.pread(SIZE, 0), self.model)
            outcome = []
            accepted = all(self._rbd(self.case.commands, check=False))
            if accepted and self.case.overwrites:
                self.model = bytearray(self._export(self.linked))
            if self.state != "idle" and self._error_of(self._check, served, 2 * OBJECT - 7000):
                outcome.append("stops")
        for _ in range(3):
            if not (text := self._error_of(self._reopen)):
                return ", ".join(outcome) or ("works" if accepted else "refused")
            outcome.append(f"`{self._cure(text)}`")
            if not self.volumes.list(self.name):
                return ", ".join(outcome)
        raise AssertionError(f"the cures do not help: {outcome}")

    def _error_of(self, step, *arguments):
        """Returns the text of the step's error, which must name the cause."""
        try:
            step(*arguments)
        except copygate.CopygateError as error:
            text = f"{error}; {error.hint}"
            self.history.append(text)
            cause = self.case.cause.format(**self.names)
            assert cause, f"unexpected error: {text}"
            assert re.search(cause, text), f"the error does not name the cause: {text}"
            assert "chunkserver" not in text
            return text
        return ""

    def _open(self, *, read_only=False):
        return self.site.client.open_volume(self.path, read_only=read_only)

    def _reopen(self):
        with self._open() as volume:
            expected = self._check(volume, 5 * OBJECT // 2 - 2 * PIECE)
        file = self.folder / "by-copygate"
        self.site.cluster.images.export_image(self.path, file, format="raw", threads=2)
        assert same(file.read_bytes(), expected), "the export differs from `rbd export`"
        file.unlink()

    def _write(self, volume, offset):
        if not volume.info().read_only:
            data, where = self.random.randbytes(PIECE), slice(offset, offset + PIECE)
            self.uncertain.append(where)
            volume.pwrite(data, offset)
            self.model[self.uncertain.pop()] = data

    def _find(self, spec):
        """Returns the ID and size of an image or snapshot, or None."""
        where, name, snapshot = re.fullmatch(r"(.+)/([^@]+)(?:@(.+))?", spec).groups()
        return self.site.call("find", where, name, snapshot)

    def _listed_image(self, volume):
        """None while the volume or its listing is behind Ceph."""
        volume.pread(512, 0)
        [entry] = self.volumes.list(self.name)
        assert entry.uuid == self.uuid
        link, spec = entry.link, entry.link.image.removeprefix("rbd:")
        is_current = self._find(spec) == [link.image_id, link.snapshot_id, entry.size]
        return spec if is_current and entry.size == volume.info().size else None

    def _check(self, volume, offset):
        """Writes at the offset, and compares the volume, `rbd export` and the model."""
        spec = wait_until(lambda: self._listed_image(volume), "a true listing", interval=0.1)
        self._write(volume, offset)
        size = volume.info().size
        found, extents = volume.pread(size, 0), list(volume.data_extents(size, 0))
        expected = self._export(spec)
        for where in self.uncertain:
            self.model[where] = expected[where]
        assert same(expected, self.model[:size].ljust(size, b"\0")), "the image has lost data"
        assert same(found, expected), "reads differ from `rbd export`"
        sparse = bytearray(size)
        for start, length, *_ in extents:
            sparse[start : start + length] = found[start : start + length]
        assert same(sparse, expected), "block status hides data"
        return expected
