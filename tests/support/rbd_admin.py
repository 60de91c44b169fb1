# SPDX-License-Identifier: BSD-3-Clause
"""Answers calls for rbd_trial.py: a line of JSON with a function's name and arguments, for each.

It runs in the system's Python, the only one with Debian's modules `rados` and `rbd`. The `rbd`
command would connect again for each call, and cannot write at an offset.
"""

import contextlib
import json
import sys

import rados
import rbd


def open_pool(spec):
    name, _, namespace = spec.partition("/")
    pool = cluster.open_ioctx(name)
    pool.set_namespace(namespace)
    return pool


def enable_mirroring(name):
    with open_pool(name) as pool:
        rbd.RBD().mirror_mode_set(pool, rbd.RBD_MIRROR_MODE_IMAGE)
        # Mirror snapshots need the record of a peer. No daemon runs that would contact it.
        rbd.RBD().mirror_peer_add(pool, "peer", "client.peer")


def create_namespace(where, name):
    with open_pool(where) as pool:
        rbd.RBD().namespace_create(pool, name)


def create(where, name, size, parent, layout):
    with open_pool(where) as pool:
        if parent:
            with open_pool(parent["pool"]) as source:
                rbd.RBD().clone(source, parent["name"], "base", pool, name, **layout)
        else:
            rbd.RBD().create(pool, name, size, old_format=False, **layout)


def fill(where, name, pieces, snapshot):
    """Writes pairs of an offset and hexadecimal data. Returns the image's ID."""
    with open_pool(where) as pool, rbd.Image(pool, name) as image:
        for offset, data in pieces:
            image.write(bytes.fromhex(data), offset)
        if snapshot:
            image.create_snap(snapshot)
        return image.id()


def find(where, name, snapshot):
    with (
        contextlib.suppress(rbd.ImageNotFound),
        open_pool(where) as pool,
        rbd.Image(pool, name, snapshot, read_only=True) as image,
    ):
        snapshots = {entry["name"]: entry["id"] for entry in image.list_snaps()}
        return image.id(), snapshots.get(snapshot), image.size()
    return None


if __name__ == "__main__":
    with rados.Rados(conffile=sys.argv[1], conf={"rbd_default_clone_format": "2"}) as cluster:
        for function, *arguments in map(json.loads, sys.stdin):
            try:
                reply = {"result": globals()[function](*arguments)}
            except (rados.Error, rbd.Error) as error:
                reply = {"error": repr(error)}
            print(json.dumps(reply), flush=True)
