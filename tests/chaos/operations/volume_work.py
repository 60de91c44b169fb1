# SPDX-License-Identifier: BSD-3-Clause
"""Operations that create, use, rename and delete volumes. Each takes the Admin that runs it."""

import contextlib

import copygate

from chaos.operations.admin import Busy
from chaos.operations.content import Image, ProblemError, new_blocks
from chaos.operations.history import now
from chaos.operations.model import AbandonedError, IdleError, RefusedError
from chaos.operations.site import POOLS

_MIB = 1 << 20
_SIZES = (2 * _MIB, 6 * _MIB, 18 * _MIB)  # a chunk has 16 MiB
STRIPES = ((64 << 10, 4), (_MIB, 2))


def any_volume(admin, condition=lambda _: True):
    return admin.model.choose(admin.random, admin.model.all_volumes(), condition)


def any_pool(admin):
    return admin.random.choice(list(POOLS))


def any_rate(admin):
    return admin.random.choice((0, 0, 2 * _MIB))


def listing(admin):
    """The volumes of the cluster, without the probes."""
    entries = admin.do("site.volumes.list", recursive=True)
    return [e for e in entries if e.type == "volume" and not e.path.startswith("/probe-")]


def create(admin, *, ready=True, name=None, stripe=None):
    size, pool = admin.random.choice(_SIZES), any_pool(admin)
    unit, count = stripe or admin.random.choice(((0, 0), (0, 0), *STRIPES))
    volume = admin.model.add_volume("vol", Image(size), [pool], name)
    admin.do(
        "site.volumes.create", volume.name, size, pool=pool, stripe_unit=unit, stripe_count=count,
        done=copygate.ExistsError,
    )  # fmt: skip
    if admin.random.random() < 0.9:
        with contextlib.suppress(RefusedError):
            write(admin, volume)
    register(admin, volume, ready=ready)
    if volume.stripe != (unit, count):
        raise ProblemError(f"{volume.name} has the striping {volume.stripe}, not {unit, count}")
    return volume


def register(admin, volume, *, ready=True):
    """Records what the cluster has chosen for a complete new volume."""
    info = admin.do("site.volumes.get", volume)
    volume.uuid, volume.stripe = info.uuid, (info.stripe_unit, info.stripe_count)
    if volume.clone:  # it has the limits of its parent, where they may be changing
        volume.iops = iops_of(admin, volume)
    volume.ready = ready


def build(admin, volume, make):
    """Fills a new volume with `make`. If that is abandoned, it is later resumed or given up."""

    def finish(admin):
        with contextlib.suppress(RefusedError):
            if admin.random.random() < 0.6:
                make(admin, doubt=True)
                _delete_parts(admin, volume)
                register(admin, volume)
                return
        volume.doomed = True
        _delete_parts(admin, volume)
        delete_path(admin, volume.name, busy=Busy.TEMPORARY, doubt=True)

    try:
        make(admin, abandon=True)
    except RefusedError as refusal:
        if refusal.doubt:
            admin.model.postpone(finish)
        raise
    if admin.lost:
        _delete_parts(admin, volume)
    register(admin, volume)


def _delete_parts(admin, volume):
    """Attempts that could not clean up have left them. They must be labelled and refused."""
    for entry in listing(admin):
        if entry.path.startswith(f"{volume.path}.part-"):
            is_refused = isinstance(admin.once("site.snapshots.create", entry.path), type)
            if not (entry.unfinished and is_refused):
                raise ProblemError(f"an unfinished volume can be used: {entry}")
            delete_path(admin, entry.path, busy=Busy.TEMPORARY)


def delete_path(admin, path, *, site="site", **options):
    admin.do("destroy", site, path, done=copygate.NotFoundError, **options)


def import_image(admin):
    size, pool = admin.random.choice(_SIZES), any_pool(admin)
    image = Image(size, new_blocks(admin.random, size, 12))
    volume = admin.model.add_volume("imported", image, [pool])

    def make(admin, **attempt):
        admin.do(
            "import_image", volume.name, image, pool=pool,
            done=copygate.ExistsError, long=True, **attempt,
        )  # fmt: skip

    build(admin, volume, make)


def write(admin, volume=None, blocks=None):
    volume = volume or any_volume(admin)
    blocks = blocks or new_blocks(admin.random, volume.history.size, 4)
    with volume.history.change(blocks) as change:
        try:
            admin.do("write", volume, blocks, busy=Busy.FINAL)
        except RefusedError as refusal:
            change.refused = not refusal.doubt
            volume.left_open |= refusal.doubt
            raise


def read(admin, volume=None):
    volume = volume or any_volume(admin)
    with volume.history.watch() as window:
        window.check_read(admin.do("read", volume), volume.name)


def resize(admin, volume=None):
    volume = volume or any_volume(admin)
    with admin.model.claim("resize", volume):
        size = volume.history.largest = volume.history.largest + admin.random.choice((1, 9)) * _MIB
        admin.do("site.volumes.resize", volume, size, busy=Busy.FINAL)
        volume.history.size = size


def limit(admin):
    volume = any_volume(admin)
    iops = admin.random.choice((None, 200, 1000))
    with admin.model.claim("limit", volume):
        settings = {"iops": iops, "bandwidth": "40M"} if iops else {}
        admin.do("site.limits.set", volume, clear=True, **settings)
        volume.iops = iops


def rename(admin, volume=None):
    """A third of the new names are in a new directory."""
    model, volume = admin.model, volume or any_volume(admin)
    name = model.name("renamed")
    with model.claim("name", volume):
        if volume.doomed and not volume.ready:
            raise IdleError
        if admin.random.random() < 0.3:
            directory = model.name("directory")
            admin.do("site.volumes.create_directory", directory, done=copygate.ExistsError)
            name = f"{directory}/{name}"
        model.volumes[name] = volume
        with volume.renaming:
            done = (copygate.NotFoundError, copygate.ExistsError)
            admin.do("site.volumes.rename", volume.name, name, busy=Busy.FINAL, done=done)
            volume.name = name


def move(admin):
    model, volume, began = admin.model, any_volume(admin), now()
    pool = admin.random.choice(sorted(POOLS.keys() - volume.pools) or list(POOLS))

    def run(admin, **attempt):
        try:
            admin.do(
                "site.volumes.move", volume, pool, rate=any_rate(admin) or None,
                busy=Busy.FINAL, final=copygate.InvalidArgumentError, long=True, **attempt,
            )  # fmt: skip
        except RefusedError as refusal:
            # The manual says to cancel a move that a recovery has interrupted.
            may_fail = admin.site.outdated.since(began) and "--cancel" in str(refusal)
            if str(refusal).startswith("InvalidArgumentError") and not may_fail:
                raise ProblemError(f"the move of {volume.name} failed: {refusal}") from refusal
            if refusal.doubt:
                volume.pools.add(pool)
            raise
        volume.pools = {pool}

    def cancel(admin):
        admin.do("site.volumes.cancel_move", volume, busy=Busy.TEMPORARY)

    def finish(admin):
        with model.claim("move", volume):
            if volume.ready or volume.in_bin:
                admin.random.choice((run, cancel))(admin)

    with model.claim("move", volume):
        if volume.stalled:
            raise IdleError
        try:
            run(admin, abandon=True)
        except AbandonedError:
            model.postpone(finish, volume.stalled)
            raise
        except RefusedError:
            try:
                cancel(admin)
            except RefusedError:
                model.postpone(finish, volume.stalled)
            raise


def delete(admin, volume=None, *, permanent=None):
    """Half of the deletions go to the recycle bin."""
    model = admin.model
    volume = volume or any_volume(admin, lambda v: v not in model.group and not v.held)
    permanent = admin.random.random() < 0.5 if permanent is None else permanent
    with model.claim("name", volume):
        if not volume.ready:
            raise IdleError
        volume.doomed = True
        if permanent:
            with _destroying(admin, volume):
                delete_path(admin, volume.name, busy=Busy.FINAL)
        else:
            admin.do(
                "site.volumes.delete", volume.name, with_snapshots=True,
                busy=Busy.FINAL, done=copygate.NotFoundError,
            )  # fmt: skip
        volume.in_bin, volume.ready = not permanent, False
    return volume


def _id_in_bin(admin, volume):
    deleted = admin.do("site.volumes.list_deleted")
    return next((info.id for info in deleted if info.uuid == volume.uuid), None)


@contextlib.contextmanager
def _destroying(admin, volume):
    began = now()
    yield
    if protected := [s.name for s in admin.model.snapshots_of(volume) if s.protected < began]:
        raise ProblemError(f"the protected snapshots {protected} were destroyed with their volume")


@contextlib.contextmanager
def _from_bin(admin, volume):
    """Chooses a volume in the recycle bin. If there is none, it deletes one."""
    if volume is None:
        deleted = [v for v in admin.model.all_volumes() if v.in_bin]
        volume = admin.random.choice(deleted) if deleted else delete(admin, permanent=False)
    with admin.model.claim("name", volume):
        if not volume.in_bin:
            raise IdleError
        yield volume
        volume.in_bin = False


def undelete(admin, volume=None):
    with _from_bin(admin, volume) as deleted:
        done = (copygate.NotFoundError, copygate.ExistsError, copygate.BusyError)
        admin.do("site.volumes.recover", deleted.name, done=done)
        deleted.ready = True


def purge(admin):
    with _from_bin(admin, None) as volume, _destroying(admin, volume):
        if (number := _id_in_bin(admin, volume)) is None:
            raise ProblemError(f"{volume.name} is missing in the recycle bin")
        admin.do("purge", "site", volume.name, number, busy=Busy.FINAL, done=copygate.NotFoundError)


def resume(admin):
    """Ends an abandoned operation."""
    try:
        finish, lasting = admin.model.abandoned.pop(0)
    except IndexError:
        raise IdleError from None
    try:
        finish(admin)
    except RefusedError:
        admin.model.abandoned.append((finish, lasting))
        raise
    lasting.close()


def iops_of(admin, volume):
    limits = admin.do("site.limits.get", volume)
    return next((limit.rate for limit in limits if limit.kind == "iops"), None)


def check_identity(volume, info):
    history = volume.history
    if (
        (info.path, info.uuid) != (volume.path, volume.uuid)
        or (info.stripe_unit, info.stripe_count) != volume.stripe
        or not history.size <= info.size <= history.largest
        or info.pool not in volume.pools
    ):
        raise ProblemError(
            f"expected {volume.path} with the UUID {volume.uuid}, the striping {volume.stripe} and "
            f"{history.size} bytes in {volume.pools}, not {info}"
        )


def check_settings(admin, volume):
    info, iops = admin.do("site.volumes.get", volume.name), iops_of(admin, volume)
    check_identity(volume, info)
    if info.moving_to or info.unfinished or iops != volume.iops:
        raise ProblemError(f"expected a complete volume with {volume.iops} IOPS: {iops}, {info}")


OPERATIONS = {
    "create": (create, 3),
    "import": (import_image, 4),
    "write": (write, 10),
    "read": (read, 3),
    "resize": (resize, 3),
    "limit": (limit, 2),
    "rename": (rename, 4),
    "move": (move, 6),
    "delete": (delete, 4),
    "undelete": (undelete, 2),
    "purge": (purge, 1),
    "resume": (resume, 3),
}
"""The function and the weight of each kind."""
