# SPDX-License-Identifier: BSD-3-Clause
"""Debian's Ceph with three BlueStore OSDs, tuned for a comparison on one machine."""

import json
from pathlib import Path

from support.ceph import Ceph
from support.process import Daemon
from support.tools import run

_TUNING = Path(__file__).with_name("ceph-tuning.conf")
_SILENT = (
    "asok auth bdev bluefs bluestore buffer client context crush crypto filer finisher "
    "heartbeatmap journal lockdep mgrc mon monc ms objclass objectcacher objecter optracker osd "
    "paxos perfcounter rados rbd rocksdb throttle timer tp"
)
_OSDS = 3


def _tcmalloc() -> dict[str, str]:
    """Ceph's own builds use it with this cache, and Debian 12's do not."""
    library = next(Path("/usr/lib").glob("*/libtcmalloc_minimal.so.4"), None)
    if library is None:
        raise SystemExit("the comparison with Ceph needs the package libtcmalloc-minimal4")
    return {"LD_PRELOAD": str(library), "TCMALLOC_MAX_TOTAL_THREAD_CACHE_BYTES": str(128 << 20)}


class TunedCeph(Ceph):
    """Clients need `env` too."""

    placement_groups = 128

    def __init__(self, folder: Path, osd_mib: int) -> None:
        super().__init__(folder, _OSDS, durable=True)
        self._osd_mib = osd_mib
        self.env |= _tcmalloc()
        for daemon in (self.mon, *self.osds):
            daemon.environment |= self.env

    def _daemon(self, kind: str, name: str, ready: object) -> Daemon:
        """Without debug logs, only the monitor knows that an OSD is up."""

        def are_up(_log: Path) -> bool:
            return json.loads(self.ceph("osd", "stat", "--format=json"))["num_up_osds"] == _OSDS

        return super()._daemon(kind, name, are_up if kind == "osd" else ready)

    def _configure(self) -> None:
        super()._configure()
        lines = [self.conf.read_text(), _TUNING.read_text()]
        lines += [f"bluestore_block_size = {self._osd_mib << 20}"]
        lines += [f"admin_socket = {self.folder}/$id.asok", "[global]"]  # for `ceph tell`
        lines += [f"debug_{part} = 0/0" for part in _SILENT.split()]
        self.conf.write_text("\n".join(lines) + "\n")

    def _make_osd_directory(self, path: Path) -> None:
        """The file is written in full, so that it behaves like a partition."""
        path.mkdir()
        options = ("bs=1M", f"count={self._osd_mib}", "oflag=direct", "conv=fsync")
        run("dd", "if=/dev/zero", f"of={path}/block", *options, timeout=600)

    def start(self) -> TunedCeph:
        """Creates the cluster."""
        super().start()
        for flag in ("noscrub", "nodeep-scrub"):
            self.ceph("osd", "set", flag)
        return self

    def read_locally(self) -> None:
        """Later clients are on the first OSD's host, and read its replicas."""
        self.ceph("osd", "crush", "add-bucket", "gateway", "host", "root=default")
        self.ceph("osd", "crush", "move", "osd.0", "host=gateway")
        with self.conf.open("a") as conf:
            conf.write("[client]\ncrush_location = host=gateway\n")
            conf.write("rbd_read_from_replica_policy = localize\n")

    def drop_cache(self) -> None:
        """BlueStore reads directly, and has a cache of its own."""
        self.ceph("tell", "osd.*", "cache", "drop")
