# SPDX-License-Identifier: BSD-3-Clause
"""Operations that rewrite a volume in place, and what follows if one is abandoned."""

import contextlib

import copygate

from chaos.operations import access_work, backup_work, snapshot_work, volume_work
from chaos.operations.admin import Busy
from chaos.operations.content import Image, new_blocks
from chaos.operations.model import IdleError, RefusedError

_USES = (
    volume_work.read,
    snapshot_work.snapshot,
    backup_work.backup,
    backup_work.replicate,
    access_work.iscsi,
    lambda admin, _: backup_work.scheduled(admin),
)
"""Each checks that it gets a whole state, unless it is refused."""


def rollback(admin):
    snapshot = snapshot_work.any_snapshot(admin)
    volume, keep = snapshot.volume, admin.random.random() < 0.5
    if admin.random.random() < 0.5:  # more ranges than a rollback restores at once
        volume_work.write(admin, volume, new_blocks(admin.random, volume.history.size, 30, (1, 3)))

    def run(admin, **attempt):
        try:
            admin.do(
                "site.snapshots.rollback", snapshot, keep_current=keep, about=[volume],
                busy=Busy.TEMPORARY, long=True, **attempt,
            )  # fmt: skip
        except RefusedError as refusal:
            refusal.doubt |= snapshot.deleting  # it may have gone in the middle
            raise

    _use(admin, volume, _attempt(admin, volume, snapshot.image, run, erases=False))


def overwrite(admin):
    volume = volume_work.any_volume(admin)
    size = volume.history.size // admin.random.choice((1, 2))
    image = Image(size, new_blocks(admin.random, size, 12))

    def run(admin, **attempt):
        admin.do(
            "import_image", volume, image, overwrite=True,
            busy=Busy.TEMPORARY, long=True, **attempt,
        )  # fmt: skip

    # An import creates a volume that it does not find.
    with admin.model.claim("name", volume):
        if not volume.ready:
            raise IdleError
        mixed = _attempt(admin, volume, image, run, erases=True)
    _use(admin, volume, mixed)


def restore_in_place(admin):
    model = admin.model
    known = [info for info in backup_work.listing(admin) if info.id in model.backups]
    if not known:
        raise IdleError
    info = admin.random.choice(known)
    volume = model.volumes[info.volume.lstrip("/")]

    def run(admin, **attempt):
        admin.do(
            "backups.restore", info.id, volume, in_place=True, final=copygate.NotFoundError,
            busy=Busy.TEMPORARY, long=True, **attempt,
        )  # fmt: skip

    if not volume.ready:
        raise IdleError
    _use(admin, volume, _attempt(admin, volume, model.backups[info.id].image, run, erases=False))


def _attempt(admin, volume, image, run, *, erases):
    """Returns the refusal if the volume may be a mix. It is then resumed, accepted or deleted."""

    def change(admin, **attempt):
        with volume.history.change(image.blocks, whole=True, erases=erases) as made:
            try:
                run(admin, **attempt)
            except RefusedError as refusal:
                made.refused = not refusal.doubt
                raise

    def finish(admin):
        if not (volume.ready or volume.in_bin):
            return
        match admin.random.choice(("resume", "resume", "accept", "accept", "delete")):
            case "resume":
                with admin.model.claim("name", volume):
                    if not volume.ready:
                        raise IdleError
                    change(admin)
            case "delete" if volume not in admin.model.group:
                volume_work.delete(admin, volume, permanent=True)
            case _:
                accept(admin, volume)

    with volume.rewriting:
        try:
            change(admin, abandon=True, eager=admin.random.random() < 0.6)
        except RefusedError as refusal:
            if not refusal.doubt:
                raise
            admin.model.postpone(finish, volume.rewriting, volume.stalled)
            return refusal
    return None


def _use(admin, volume, refusal):
    if refusal is not None:
        for use in admin.random.sample(_USES, 2):
            with contextlib.suppress(RefusedError):
                use(admin, volume)
        raise refusal


def accept(admin, volume):
    with volume.history.accept():
        admin.do("site.volumes.accept", volume, busy=Busy.TEMPORARY)


OPERATIONS = {
    "rollback": (rollback, 5),
    "overwrite": (overwrite, 3),
    "restore-in-place": (restore_in_place, 3),
}
