# SPDX-License-Identifier: BSD-3-Clause
"""Snapshots, their protection, and clones."""

import contextlib
import math

import copygate

from chaos.operations import volume_work
from chaos.operations.admin import Busy
from chaos.operations.content import ProblemError
from chaos.operations.history import check_same, check_together, now
from chaos.operations.model import RefusedError, Snapshot
from chaos.operations.volume_work import any_pool, any_rate, any_volume


def any_snapshot(admin):
    return admin.model.choose(admin.random, admin.model.snapshots.values())


def snapshot(admin, volume=None):
    volume = volume or any_volume(admin)
    new = Snapshot(admin.model.name("s"), volume)
    with _taking(admin, [new]):
        admin.do("site.snapshots.create", new, busy=Busy.FINAL, done=copygate.ExistsError)
    return new


def snapshot_group(admin):
    first = any_volume(admin)
    second, label = any_volume(admin, lambda volume: volume is not first), admin.model.name("s")
    with _taking(admin, [Snapshot(label, first), Snapshot(label, second)]):
        admin.do("snapshot_group", first, second, label, busy=Busy.FINAL, done=copygate.ExistsError)


@contextlib.contextmanager
def _taking(admin, snapshots):
    """The body creates the snapshots, which must show their volumes at one time."""
    with contextlib.ExitStack() as stack:
        windows = [stack.enter_context(new.volume.history.watch()) for new in snapshots]
        yield
        admin.site.until(
            lambda: [s.name for s in snapshots if admin.do("site.snapshots.get", s).pending],
            "final snapshots",
        )
    images = [admin.do("read", new) for new in snapshots]
    check_together(
        list(zip(windows, images, strict=True)), " with ".join(s.name for s in snapshots)
    )
    for new, image in zip(snapshots, images, strict=True):
        new.image = image
        admin.model.snapshots[new.name] = new


def export_image(admin):
    snapshot = any_snapshot(admin)
    image = admin.do("read_export", snapshot, long=True, abandon=True)
    check_same(image, snapshot.image, snapshot.name)


def delete_snapshot(admin, snapshot=None):
    snapshot = snapshot or any_snapshot(admin)
    with admin.model.claim("delete", snapshot):
        began, snapshot.deleting = now(), True
        try:
            admin.do("site.snapshots.delete", snapshot, busy=Busy.FINAL)
        except RefusedError as refusal:
            snapshot.deleted |= refusal.doubt and snapshot.protected > began
            raise
        snapshot.deleted = True
        if snapshot.protected < began:
            raise ProblemError(f"the protected snapshot {snapshot.name} was deleted")


def protect(admin):
    """Adds or removes the protection. A new one is tried at once."""
    snapshot = any_snapshot(admin)
    with admin.model.claim("delete", snapshot):
        wanted, snapshot.protected = snapshot.protected == math.inf, math.inf
        admin.do("site.snapshots.protect", snapshot, protected=wanted, busy=Busy.FINAL)
        if not wanted:
            return
        snapshot.protected = now()
    with contextlib.suppress(RefusedError):
        if snapshot.volume in admin.model.group or admin.random.random() < 0.3:
            delete_snapshot(admin, snapshot)
        else:
            volume_work.delete(admin, snapshot.volume)


def clone(admin):
    snapshot, pool = any_snapshot(admin), any_pool(admin)
    full = admin.random.random() < 0.3
    volume = admin.model.add_volume("clone", snapshot.image, [pool])
    volume.clone = True

    def make(admin, **attempt):
        admin.do(
            "site.clones.create", snapshot, volume.name, full=full, pool=pool,
            busy=Busy.TEMPORARY, done=copygate.ExistsError, long=True, **attempt,
        )  # fmt: skip

    volume_work.build(admin, volume, make)
    if admin.random.random() < 0.7:
        with contextlib.suppress(RefusedError):
            volume_work.write(admin, volume)


def flatten(admin, volume=None):
    volume = volume or any_volume(admin, lambda volume: volume.clone)
    admin.do(
        "site.clones.flatten", volume, rate=any_rate(admin) or None,
        busy=Busy.TEMPORARY, final=copygate.InvalidArgumentError, long=True, abandon=True,
    )  # fmt: skip
    volume.clone = False


OPERATIONS = {
    "snapshot": (snapshot, 7),
    "snapshot-group": (snapshot_group, 2),
    "export": (export_image, 2),
    "delete-snapshot": (delete_snapshot, 2),
    "protect": (protect, 3),
    "clone": (clone, 4),
    "flatten": (flatten, 3),
}
