# SPDX-License-Identifier: BSD-3-Clause
"""Backups, pruning, restores and replication."""

import contextlib
from collections import defaultdict

import copygate

from chaos.operations.admin import Busy
from chaos.operations.content import ProblemError
from chaos.operations.history import check_same, now
from chaos.operations.model import AbandonedError, Backup, RefusedError
from chaos.operations.volume_work import any_pool, any_rate, any_volume, build, write


def backup(admin, volume=None):
    volume = volume or any_volume(admin)
    with volume.history.watch() as window:
        created = admin.do(
            "backups.create", volume, rate=any_rate(admin), new_target=_is_first(admin),
            busy=Busy.TEMPORARY, long=True, abandon=True,
        )  # fmt: skip
    volume.backed_up = True
    check_backup(admin, created, window)


def _is_first(admin):
    """Each round begins with an empty target."""
    return not any(volume.backed_up for volume in admin.model.all_volumes())


def check_backup(admin, info, window=None):
    """Reads a backup. Without `window`, it may show any state that its volume has had."""
    model, volume = admin.model, _volume_of(admin, info)
    try:
        image = admin.do("read_backup", info.id, final=copygate.NotFoundError)
    except RefusedError:
        if info.id in {other.id for other in listing(admin)}:
            raise ProblemError(f"the backup {info.id} is listed, but cannot be read") from None
        return
    what = f"the backup {info.id} of {info.volume}"
    (window or volume.history.lifetime).check(image, what)
    check_same(image, model.backups.setdefault(info.id, Backup(info.id, image)).image, what)


def _volume_of(admin, info):
    volume = admin.model.volumes.get(info.volume.lstrip("/"))
    if volume is None:
        raise ProblemError(f"the temporary volume {info.volume} was backed up")
    return volume


def listing(admin):
    with contextlib.suppress(RefusedError):
        return admin.do("backups.list", final=copygate.NotFoundError)
    return ()


@contextlib.contextmanager
def _pruning(admin):
    """Any backup may go. Afterwards, checks that those that must stay are there."""
    model = admin.model
    with model.claim("prune"):
        marked = _marked(admin)
        kept = [info for info in listing(admin) if _volume_of(admin, info) in marked]
        model.prunes += 1
        try:
            yield
        finally:
            model.prunes += 1
        check_retained(admin)
        if kept:
            listed, still = {info.id for info in listing(admin)}, _marked(admin)
            for info in kept:
                volume = _volume_of(admin, info)
                if info.id not in listed and still.get(volume) == marked[volume]:
                    raise ProblemError(f"{info.id} was pruned while {volume.name} is a mix")


def _marked(admin):
    """The volumes whose interrupted rewrite nobody repeats, and their numbers of rewrites."""
    found = {}
    for volume in admin.model.ready_volumes():
        rewrites = [change for change in list(volume.history.changes) if change.whole]
        if volume.rewriting and all(change.ended < now() for change in rewrites):
            with contextlib.suppress(RefusedError):
                if admin.do("site.volumes.get", volume).rewrite:
                    found[volume] = len(rewrites)
    return found


def check_retained(admin):
    model = admin.model
    expected = {volume for volume in model.all_volumes() if volume.backed_up}
    known = list(model.backups.values())
    listed = listing(admin)
    for backup in known:
        backup.ready = backup.name in {info.id for info in listed}
    if missing := expected - {_volume_of(admin, info) for info in listed}:
        raise ProblemError(f"the last backups of {sorted(v.name for v in missing)} are gone")
    sets = defaultdict(set)
    for info in listed:
        sets[info.snapshot.rpartition("@")[2]].add(_volume_of(admin, info))
    if model.group_complete and not any(set(model.group) <= members for members in sets.values()):
        raise ProblemError("no complete backup of the group is left")


def _fence_lost_writers(admin):
    """A group snapshot refuses a silent writer. Its error says to open the volume elsewhere."""
    for volume in admin.model.group:
        if volume.left_open:
            with contextlib.suppress(RefusedError):
                write(admin, volume)


def scheduled(admin):
    """The nightly run. It is repeated until it fails only for volumes that are being rewritten."""
    model, began, created = admin.model, now(), []
    keep_last = admin.random.choice((1, 2))

    def is_excused(failure):
        volumes = [model.volumes.get(path.lstrip("/")) for path in failure.volumes]
        return any(volume and volume.rewriting.since(began) for volume in volumes)

    def failures():
        job = copygate.BackupJob(
            target=str(admin.site.target),
            all_volumes=True,
            exclude=["probe-*", "draft*"],
            groups=[[volume.name for volume in model.group]],
            keep_last=keep_last,
            new_target=_is_first(admin),
        )
        run = admin.do("site.run_backups", job, long=True, abandon=True)
        created.extend(run.created)
        left = [failure for failure in run.failures if not is_excused(failure)]
        if any("may still be writing" in failure.message for failure in left):
            _fence_lost_writers(admin)
        if not run.failures:
            saved = {_volume_of(admin, info) for info in run.created}
            wanted = [v for v in windows if not (v.doomed or v.name.startswith("draft"))]
            if omitted := [v.name for v in wanted if v not in saved]:
                raise ProblemError(f"a run without failures has omitted {omitted}")
        return left

    with _pruning(admin), contextlib.ExitStack() as stack:
        windows = {v: stack.enter_context(v.history.watch()) for v in model.ready_volumes()}
        admin.site.until(failures, "a scheduled backup without failures")
        saved = {_volume_of(admin, info) for info in created}
        model.group_complete |= set(model.group) <= saved
        for volume in saved:
            volume.backed_up = True
    for info in created:
        check_backup(admin, info, windows.get(_volume_of(admin, info)))


def forget_jobs(admin):
    admin.do("site.volumes.forget_jobs", any_volume(admin))


def verify(admin):
    with admin.model.claim("prune"):
        found = admin.do("backups.verify", deep=True, final=copygate.NotFoundError, long=True)
    if not found.ok:
        raise ProblemError(f"the backups are damaged: {found}")


def prune(admin):
    with _pruning(admin), contextlib.suppress(RefusedError):
        admin.do("backups.prune", keep_last=1, final=copygate.NotFoundError)


def prune_nothing(admin):
    final = (copygate.NotFoundError, copygate.InvalidArgumentError)
    with admin.model.claim("prune"):
        if deleted := admin.do("backups.prune", keep_last=1, volumes=[], final=final).deleted:
            raise ProblemError(f"pruning no volumes deleted {deleted}")


def restore(admin):
    model = admin.model
    prunes = model.prunes
    backup, pool = model.choose(admin.random, model.backups.values()), any_pool(admin)
    lazy = admin.random.random() < 0.3
    volume = model.add_volume("restored", backup.image, [pool])

    def make(admin, **attempt):
        try:
            admin.do(
                "backups.restore", backup.name, volume.name, pool=pool, lazy=lazy,
                listen=f"{admin.site.client_address}:0" if lazy else None,
                done=copygate.ExistsError, final=copygate.NotFoundError, long=True, **attempt,
            )  # fmt: skip
        except AbandonedError:
            raise
        except RefusedError as refusal:
            if prunes == model.prunes and backup.name in {info.id for info in listing(admin)}:
                raise ProblemError(f"the restore of {backup.name} failed: {refusal}") from None
            raise

    build(admin, volume, make)


def replicate(admin, volume=None):
    volume = volume or any_volume(admin)
    with admin.model.claim("replicate", volume):
        with volume.history.watch() as window:
            sent = admin.do(
                "site.replication.replicate", volume, admin.site.second_mds,
                to_identity="none", rate=any_rate(admin),
                busy=Busy.TEMPORARY, long=True, abandon=True,
            )  # fmt: skip
        # A transfer that was given up when its volume went to the recycle bin resumes later.
        window = volume.history.lifetime if sent.resumed and volume.doomed else window
        name = f"{sent.replica}@{sent.state}"
        if admin.random.random() < 0.3:
            name = admin.model.name("promoted")
            admin.do("second.replication.promote", sent.path, name, done=copygate.ExistsError)
        window.check(admin.do("read_replica", name), name)


OPERATIONS = {
    "backup": (backup, 5),
    "scheduled": (scheduled, 3),
    "prune": (prune, 2),
    "prune-nothing": (prune_nothing, 1),
    "forget-jobs": (forget_jobs, 1),
    "verify": (verify, 1),
    "restore": (restore, 4),
    "replicate": (replicate, 4),
}
