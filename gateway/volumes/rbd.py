# SPDX-License-Identifier: BSD-3-Clause
"""Looks up a Ceph RBD image by its name, and has the engine check it."""

import contextlib
import errno
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from typing import Any

from gateway import cancellation, core, rbd_probe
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
_NO_SNAPSHOT = 2**64 - 2
REMOVED, TRASHED = errno.ENXIO, errno.EIDRM
"""Results of `inspect`."""


def look_up(image: str, user: str) -> ns.CreateLinkRequest:
    """Asks Ceph about "rbd:POOL[/NAMESPACE]/IMAGE[@SNAPSHOT]", and refuses an image that a
    gateway could not open. The caller sets fileName."""
    match, user = _IMAGE.fullmatch(image), user.removeprefix("client.")
    if match is None or not image.isprintable() or len(image) > 1024:
        raise InvalidArgumentError(
            f"{image[:100]!r} does not name a Ceph image",
            hint="use rbd:POOL[/NAMESPACE]/IMAGE[@SNAPSHOT], for example rbd:rbd/disk",
        )
    if not 0 < len(user) < 128 or not user.isprintable():
        raise InvalidArgumentError(f"{user[:100]!r} is not a Ceph user ID such as admin")
    found = _probe(user, *match.groups(""))
    link = ns.RbdLink(
        name=image.removeprefix("rbd:"), poolNamespace=match[2], user=user, **found.get("ids", {})
    )
    if match[4] and not link.HasField("snapshotId"):
        link.snapshotId = _NO_SNAPSHOT  # its ID is unknown: check what it shares with the image
    # If librbd could not read the key or open the image, the engine finds the reason.
    failed = found.get("failed", "open")
    if failed == "open" or (failed, found["errno"]) == ("cluster", errno.EIO):
        _refuse_unusable(link)
    if "failed" in found:
        raise _error(found["failed"].replace("open", "image"), found["errno"], image, user)
    return ns.CreateLinkRequest(link=link, length=found["size"], usedBy=", ".join(found["clients"]))


def inspect(link: ns.RbdLink) -> tuple[int, str]:
    """Opens and closes the image as a gateway does. Returns an errno and the reason, or 0."""
    results: list[tuple[int, str]] = []
    thread = threading.Thread(
        target=lambda: results.append(core._inspect_link(link.SerializeToString())), daemon=True
    )
    thread.start()
    deadline = time.monotonic() + rbd_probe.TIMEOUT_S
    while thread.is_alive() and time.monotonic() < deadline:
        cancellation.check()
        thread.join(cancellation.POLL_S)
    return results[0] if results else (errno.ETIMEDOUT, "Ceph does not respond; see `ceph status`")


def _refuse_unusable(link: ns.RbdLink) -> None:
    number, reason = inspect(link)
    if number:
        error = core.error_from_errno(number, message=f"rbd:{link.name}: {reason}")
        if isinstance(error, CopygateError):
            error.hint = ""  # the reason has the cure
        raise error


def _probe(*arguments: str) -> Any:
    command = [sys.executable, "-P", rbd_probe.__file__, *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as child:
        try:
            while True:
                cancellation.check()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    output, log = child.communicate(timeout=cancellation.POLL_S)
                    break
        finally:
            child.kill()
    found: dict[str, Any] = {}
    for line in output.splitlines():
        if line.startswith(rbd_probe.MARK):
            found |= json.loads(line.removeprefix(rbd_probe.MARK))
    if child.returncode == -signal.SIGALRM:
        return {"failed": "cluster", "errno": errno.ETIMEDOUT}
    if child.returncode and "ids" in found:
        return found | {"failed": "open", "errno": errno.EIO}
    if child.returncode:
        last = log.decode(errors="replace").strip().rpartition("\n")[2]
        raise CopygateError("librbd failed", context={"status": child.returncode, "it said": last})
    return found


def _access_error(step: str, image: str, user: str, context: dict[str, str]) -> AccessError:
    if step != "image":
        hint = "check --ceph-user, its keyring and capabilities, and mon_host in ceph.conf"
        return AccessError(f"client.{user} cannot access the {step}", context=context, hint=hint)
    pool, *space, _ = image.removeprefix("rbd:").split("/")
    profile = "rbd-read-only" if "@" in image else "rbd"
    capability = " namespace=".join([f"profile {profile} pool={pool}", *space])
    message = f"client.{user} lacks the OSD capability '{capability}'"
    return AccessError(message, context=context, hint="add it with `ceph auth caps`")


def _error(step: str, number: int, image: str, user: str) -> CopygateError:
    context = {"image": image, "reason": os.strerror(number)}
    if step == "library":
        return ConfigError("cannot load librbd.so.1", hint="install the package librbd1")
    if step == "configuration":
        hint = "provide /etc/ceph/ceph.conf, or name the file in CEPH_CONF"
        return ConfigError("cannot read Ceph's configuration", context=context, hint=hint)
    if step == "format":
        hint = "convert it with `rbd migration`"
        return InvalidArgumentError(f"{image} has the obsolete image format 1", hint=hint)
    if number == errno.ENOENT and step in _LISTINGS:
        name = image.removeprefix("rbd:").partition("@")[0]
        place = {"pool": [], "image": [name.rpartition("/")[0]], "snapshot": [name]}[step]
        hint = f"see: {_LISTINGS[step]} {shlex.join(place)}".rstrip()
        return NotFoundError(f"Ceph has no such {step}", context={"image": image}, hint=hint)
    if number in (errno.EPERM, errno.EACCES, errno.ENOENT):
        return _access_error(step, image, user, context)
    hint = f"check: rbd --id {user} info {image.removeprefix('rbd:')}"
    return UnavailableError(f"cannot query the Ceph {step}", context=context, hint=hint)
