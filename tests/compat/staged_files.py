# SPDX-License-Identifier: BSD-3-Clause
"""A file system in S3 with a file that is only in its stage. A stored archive depends on it."""

import contextlib
import json

from support.s3_faults import S3
from support.tools import same
from support.waiting import wait_until

NAME = "staged"
BUCKET_FILE = "bucket.json"
FILES = {"uploaded": b"in the bucket " * 500, "waiting": b"only in the stage " * 5000}
SLICES = r"/[0-9a-f]{13}$"


@contextlib.contextmanager
def _s3(stack):
    with S3(stack.folder / "s3") as s3:
        stack.env |= s3.environment
        yield s3


def _in_bucket(s3):
    objects = [s3.get(name) for name in s3.objects()]
    return [name for name, data in FILES.items() if any(data[:100] in one for one in objects)]


def _compare_files(point):
    assert {path.name for path in point.iterdir()} == FILES.keys()
    for name, data in FILES.items():
        assert same((point / name).read_bytes(), data), name


def write(shares):
    """Saves the objects in BUCKET_FILE. Returns what `compare` needs."""
    with _s3(shares.stack) as s3:
        place = ("--data", s3.url(), "--endpoint", s3.endpoint, "--stage", "8M")
        shares.fs("create", NAME, "--service", "default", *place)
        point = shares.mount(NAME)
        (point / "uploaded").write_bytes(FILES["uploaded"])
        shares.wait_for(NAME, staged_bytes=0)
        s3.inject("error", on="PUT", name=SLICES, times=None, code="AccessDenied")
        (point / "waiting").write_bytes(FILES["waiting"])
        shares.mounts[point].stop()
        objects = {name: s3.get(name).hex() for name in s3.objects()}
    (shares.stack.folder / BUCKET_FILE).write_text(json.dumps(objects))
    return shares.fs("info", NAME)


def compare(shares, stored):
    """Reads the files while one is in the stage, and again when a mount has uploaded it."""
    with _s3(shares.stack) as s3:
        for name, data in json.loads((shares.stack.folder / BUCKET_FILE).read_text()).items():
            s3.put(name, bytes.fromhex(data))
        info = shares.fs("set", NAME, "--endpoint", s3.endpoint)
        for key in ("stage_limit", "stage_volume", "staged_bytes"):
            assert info[key] == stored[key]
        _compare_files(shares.mount(NAME, "--read-only", "--cache-size=none"))
        assert _in_bucket(s3) == ["uploaded"]

        shares.fs("take-over", NAME, "--yes")  # unpacked metadata is a copy
        point = shares.mount(NAME, "--cache-size=none")
        wait_until(lambda: _in_bucket(s3) == list(FILES), "the upload", interval=0.1)
        shares.wait_for(NAME, staged_bytes=0)
        _compare_files(point)
        shares.assert_clean(NAME)
