# SPDX-License-Identifier: BSD-3-Clause
"""Looks up a Ceph RBD image by its name."""

from __future__ import annotations

import contextlib
import errno
import json
import os
import re
import signal
import subprocess
import sys
from typing import Any

from gateway import cancellation, rbd_probe
from gateway.errors import (
    AccessError,
    ConfigError,
    CopygateError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
)
from gateway.proto import nameserver2_pb2 as ns

_IMAGE = re.compile(r"rbd:([^/@]+)/(?:([^/@]+)/)?([^/@]+)(?:@([^/@]+))?")
_LISTINGS = {"pool": "ceph osd pool ls", "image": "rbd ls", "snapshot": "rbd snap ls"}


def look_up(image: str, user: str) -> ns.CreateLinkRequest:
    """Asks Ceph about "rbd:POOL[/NAMESPACE]/IMAGE[@SNAPSHOT]". The caller sets fileName."""
    match, user = _IMAGE.fullmatch(image), user.removeprefix("client.")
    if match is None or not image.isprintable() or len(image) > 1024:
        raise InvalidArgumentError(
            f"{image[:100]!r} does not name a Ceph image",
            hint="use rbd:POOL[/NAMESPACE]/IMAGE[@SNAPSHOT], for example rbd:rbd/disk",
        )
    if not 0 < len(user) < 128 or not user.isprintable():
        raise InvalidArgumentError(f"{user[:100]!r} is not a Ceph user ID such as admin")
    found = _probe(user, *match.groups(""))
    if "failed" in found:
        raise _error(found["failed"], found["errno"], image, user)
    link = ns.RbdLink(
        name=image.removeprefix("rbd:"), poolNamespace=match[2], user=user, **found["ids"]
    )
    return ns.CreateLinkRequest(link=link, length=found["size"], usedBy=", ".join(found["clients"]))


def _probe(*arguments: str) -> Any:
    command = [sys.executable, "-I", "-S", rbd_probe.__file__, *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as child:
        try:
            while True:
                cancellation.check()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    output, log = child.communicate(timeout=cancellation.POLL_S)
                    break
        finally:
            child.kill()
    if child.returncode == -signal.SIGALRM:
        return {"failed": "cluster", "errno": errno.ETIMEDOUT}
    if child.returncode:
        last = log.decode(errors="replace").strip().rpartition("\n")[2]
        raise CopygateError("librbd failed", context={"status": child.returncode, "it said": last})
    return json.loads(output.splitlines()[-1])


def _error(step: str, number: int, image: str, user: str) -> CopygateError:
    context = {"image": image, "reason": os.strerror(number)}
    if step == "library":
        return ConfigError("cannot load librbd.so.1", hint="install the package librbd1")
    if step == "configuration":
        hint = "provide /etc/ceph/ceph.conf, or name the file in CEPH_CONF"
        return ConfigError("cannot read Ceph's configuration", context=context, hint=hint)
    if number == errno.ENOENT and step in _LISTINGS:
        hint = f"see: {_LISTINGS[step]}"
        return NotFoundError(f"Ceph has no such {step}", context={"image": image}, hint=hint)
    if number in (errno.EPERM, errno.EACCES, errno.ENOENT):
        hint = "check --ceph-user, its keyring and capabilities, and mon_host in ceph.conf"
        return AccessError(f"client.{user} cannot access the {step}", context=context, hint=hint)
    hint = f"check: rbd --id {user} info {image.removeprefix('rbd:')}"
    return UnavailableError(f"cannot query the Ceph {step}", context=context, hint=hint)
