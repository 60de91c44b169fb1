# SPDX-License-Identifier: BSD-3-Clause
"""A real object store that speaks S3: OpenStack Swift, Debian's python3-swift, on one folder."""

import os
import subprocess
import urllib.request
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path

import obstore
from obstore.store import S3Store

from support.process import Daemon, free_port, tcp_accepts

PYTHON = "/usr/bin/python3"
"""Debian's own, for which its packages are."""
ACCESS_KEY, SECRET_KEY = "test:tester", "testing"

_SERVE = """
import sys
from swift.common import utils
folder, kind = sys.argv[1:]
utils.set_swift_dir(folder)
from swift.common.wsgi import run_wsgi
sys.exit(run_wsgi(f"{folder}/{kind}.conf", f"{kind}-server"))
"""
_RINGS = """
import sys
from swift.common.ring import RingBuilder
folder, *places = sys.argv[1:]
for place in places:
    kind, port = place.split(":")
    builder = RingBuilder(4, 1, 1)
    device = {"region": 1, "zone": 1, "ip": "127.0.0.1", "port": int(port), "device": "disk"}
    builder.add_dev(device | {"weight": 1})
    builder.rebalance()
    builder.get_ring().save(f"{folder}/{kind}.ring.gz")
"""
_LIMIT = """
import sys
from swift.common import utils
folder, bucket, size = sys.argv[1:]
utils.set_swift_dir(folder)
from swift.common.direct_client import direct_put_container
from swift.common.ring import Ring
part, (node,) = Ring(folder, ring_name="container").get_nodes("AUTH_test", bucket)
direct_put_container(
    node, part, "AUTH_test", bucket, headers={"X-Container-Meta-Quota-Bytes": size}
)
"""
_HASHES = """
[swift-hash]
swift_hash_path_prefix = test
swift_hash_path_suffix = test
"""
_SERVER = """
[DEFAULT]
bind_ip = 127.0.0.1
bind_port = {port}
workers = 0
swift_dir = {folder}
devices = {folder}/devices
mount_check = false
log_address = {folder}/no-syslog
[pipeline:main]
pipeline = {filters} {kind}-server
[app:{kind}-server]
use = egg:swift#{kind}
"""
_FILTERS = "throttle cache s3api tempauth container_quotas"
_PROXY = """
account_autocreate = true
[filter:throttle]
paste.filter_factory = support.throttle:factory
switch = {folder}/throttle
[filter:cache]
use = egg:swift#memcache
[filter:s3api]
use = egg:swift#s3api
[filter:tempauth]
use = egg:swift#tempauth
user_test_tester = testing .admin
[filter:container_quotas]
use = egg:swift#container_quotas
"""


def is_installed() -> bool:
    """Whether Debian's package is there."""
    return (
        subprocess.run([PYTHON, "-c", "import swift"], capture_output=True, check=False).returncode
        == 0
    )


class Swift:
    """Four processes. ``environment`` is what clients of S3 look at."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        (folder / "devices" / "disk").mkdir(parents=True)
        (folder / "swift.conf").write_text(_HASHES)
        ports = {kind: free_port() for kind in ("account", "container", "object", "proxy")}
        places = [f"{kind}:{port}" for kind, port in ports.items() if kind != "proxy"]
        subprocess.run([PYTHON, "-c", _RINGS, folder, *places], check=True)
        environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[1])}
        self.daemons = []  # the last one is what clients reach
        for kind, port in ports.items():
            before, more = (_FILTERS, _PROXY) if kind == "proxy" else ("", "")
            text = (_SERVER + more).format(port=port, folder=folder, kind=kind, filters=before)
            (folder / f"{kind}.conf").write_text(text)
            argv = [PYTHON, "-c", _SERVE, str(folder), kind]
            ready = partial(tcp_accepts, port)
            log = folder / f"{kind}.log"
            self.daemons.append(Daemon(f"swift {kind}", argv, log, ready, environment))
        self.environment = {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{ports['proxy']}",
            "AWS_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
        }

    def throttle(self, refused: str = "") -> None:
        """From now on some requests are refused as too many, and all whose paths have ``refused``
        in them."""
        (self._folder / "throttle").write_text(refused)

    def stop_throttling(self) -> None:
        """From now on no request is refused as too many."""
        (self._folder / "throttle").unlink()

    def bucket(self, name: str) -> S3Store:
        """A bucket as a client has it."""
        config = {key.lower(): value for key, value in self.environment.items()}
        return S3Store(name, config=config, client_options={"allow_http": True})

    def make_bucket(self, name: str) -> None:
        """Makes a bucket."""
        url = obstore.sign(self.bucket(name), "PUT", "", timedelta(minutes=1))
        request = urllib.request.Request(url, data=b"", method="PUT")  # noqa: S310 - http:
        urllib.request.urlopen(request).close()  # noqa: S310

    def limit(self, bucket: str, size: int) -> None:
        """A bucket takes so many bytes."""
        subprocess.run([PYTHON, "-c", _LIMIT, self._folder, bucket, str(size)], check=True)

    def objects(self, bucket: str, prefix: str) -> dict[str, datetime]:
        """What is in a bucket below a prefix, and when it was written."""
        found = obstore.list(self.bucket(bucket), prefix).collect()
        return {one["path"]: one["last_modified"] for one in found}

    def __enter__(self) -> Swift:
        for daemon in self.daemons:
            daemon.launch()
        for daemon in self.daemons:
            daemon.wait_ready()
        return self

    def __exit__(self, *_: object) -> None:
        for daemon in self.daemons:
            daemon.kill()
