# SPDX-License-Identifier: BSD-3-Clause
"""Every subcommand of `rbd`: a way to apply it to a linked image, or the reason not to."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Case:
    """Arguments of `rbd`, separated by ";". The last command is the one under test.

    Trial.names in rbd_trial.py lists the placeholders.
    """

    label: str
    """As in the table of docs/reference/ceph.md. It begins with the subcommand."""
    commands: str
    before: str = ""
    """Runs before the image is linked."""
    cause: str = ""
    """A pattern that every error of the volume must match."""
    overwrites: bool = False
    """The command is meant to change the volume's data."""
    target: str = "image"
    """Or the "parent" of a linked clone, or the image of a linked "snapshot"."""
    layouts: tuple[str, ...] = ("plain", "erasure clone")
    namespace: bool = False
    """The command affects a whole namespace, so the image gets its own."""
    undo: str = ""
    """The command affects other images until this has run."""

    @property
    def name(self):
        return self.label if self.target == "image" else f"{self.target}: {self.label}"


_CLONES = ("clone", "erasure clone")
_ALL = ("plain", "erasure", *_CLONES)

_SNAP = "snap create {image}@s"
_GROUP = "group create {image}-g"
_MEMBER = _GROUP + "; group image add {image}-g {image}"
_GROUP_SNAP = _MEMBER + "; group snap create {image}-g@s"
_NO_MAP = "feature disable {image} object-map"
_JOURNAL = "feature enable {image} journaling"
_TRASH = "trash move {image}"
_PREPARE = "migration prepare {image} {image}"
_EXECUTE = _PREPARE + "; migration execute {image}"
_COMMIT = _EXECUTE + "; migration commit {image}"
_ELSEWHERE = _COMMIT.replace("prepare", "prepare --data-pool {forbidden}")
_RENAME = "rename {image} {image}-renamed"
_BENCH = "bench {image} --io-type write --io-size 8K --io-total 16K --io-threads 1"
_SHRINK = "resize {image} --allow-shrink --size 320K"
_CAN_MIRROR = "mirror pool enable {pool} image; mirror image enable {parent} snapshot"
_MIRROR = _CAN_MIRROR + "; mirror image enable {image} snapshot"
_DEMOTE = "mirror image demote {image}"
_NO_GLOBAL = "config global remove client rbd_cache"
_NO_POOL = "config pool remove {pool} rbd_cache"


def _mirror(label, commands, before=_MIRROR, cause="primary"):
    return Case(label, commands, before, cause, namespace=True)


def _of_parent(label, commands, before="", cause=""):
    return Case(label, commands, before, cause, target="parent", layouts=_CLONES)


def _of_snapshot(label, commands, cause="", **options):
    return Case(label, commands, cause=cause, target="snapshot", **options)


CASES = [
    # Data and size
    Case("bench", _BENCH, overwrites=True, layouts=_ALL),
    Case("import-diff", "import-diff {diff} {image}", overwrites=True, layouts=_ALL),
    Case(
        "encryption format",
        "encryption format {image} luks1 {passphrase}",
        "resize {image} --size 4M",
        overwrites=True,
        layouts=("plain",),
    ),
    Case("resize", "resize {image} --size 1280K"),
    Case("resize --allow-shrink", _SHRINK, layouts=_ALL),
    Case("sparsify", "sparsify {image}", layouts=_ALL),
    Case("flatten", "flatten {image}", layouts=_CLONES),
    Case("object-map check", "object-map check {image}"),
    Case("object-map rebuild", "object-map rebuild {image}"),
    Case("persistent-cache flush", "persistent-cache flush {image}"),
    Case("persistent-cache invalidate", "persistent-cache invalidate {image}"),
    # Snapshots
    Case("snap create", _SNAP),
    Case("snap remove", "snap remove {image}@s", _SNAP),
    Case("snap purge", "snap purge {image}", _SNAP),
    Case("snap rename", "snap rename {image}@s {image}@t", _SNAP),
    Case("snap protect", "snap protect {image}@s", _SNAP),
    Case("snap unprotect", "snap unprotect {image}@s", _SNAP + "; snap protect {image}@s"),
    Case("snap limit set", "snap limit set {image} --limit 1"),
    Case("snap limit clear", "snap limit clear {image}", "snap limit set {image} --limit 1"),
    Case("snap rollback", "snap rollback {image}@s", _SNAP, overwrites=True, layouts=_ALL),
    Case("clone", "clone {image}@s {image}-child", _SNAP),
    # Groups
    Case("group image add", "group image add {image}-g {image}", _GROUP),
    Case("group image remove", "group image remove {image}-g {image}", _MEMBER),
    Case("group rename", "group rename {image}-g {image}-h", _MEMBER),
    Case("group remove", "group remove {image}-g", _GROUP_SNAP),
    Case("group snap create", "group snap create {image}-g@s", _MEMBER),
    Case("group snap remove", "group snap remove {image}-g@s", _GROUP_SNAP),
    Case("group snap rename", "group snap rename {image}-g@s t", _GROUP_SNAP),
    Case("group snap rollback", "group snap rollback {image}-g@s", _GROUP_SNAP, overwrites=True),
    # Name and existence
    Case("rename", _RENAME),
    Case("create", _RENAME + "; create --size 1M {image}"),
    Case("copy", _RENAME + "; copy {image}-renamed {image}"),
    Case("deep copy", _RENAME + "; deep copy {image}-renamed {image}"),
    Case("remove", "remove {image}", cause="removed"),
    Case("import", "remove {image}; import {raw} {image}", cause="removed", overwrites=True),
    Case("trash move", _TRASH, cause="trash"),
    Case("trash restore", _TRASH + "; trash restore {pool}/{id}", cause="trash"),
    Case("trash remove", _TRASH + "; trash remove {pool}/{id}", cause="trash|removed"),
    Case("trash purge", _TRASH + "; trash purge {pool}", cause="trash|removed", namespace=True),
    # Migration
    Case("migration prepare", _PREPARE, cause="migrat"),
    Case("migration execute", _EXECUTE, cause="migrat"),
    Case("migration commit", _COMMIT, cause="migrat", layouts=_ALL),
    Case("migration prepare --data-pool", _ELSEWHERE, cause="migrat|{forbidden}"),
    Case("migration abort", _PREPARE + "; migration abort {image}"),
    # Features and settings
    Case("feature disable object-map", _NO_MAP),
    Case("feature enable object-map", "feature enable {image} object-map", _NO_MAP),
    Case("feature disable deep-flatten", "feature disable {image} deep-flatten"),
    Case("feature disable exclusive-lock", _NO_MAP + " exclusive-lock", cause="exclusive-lock"),
    Case("feature enable journaling", _JOURNAL, cause="journaling"),
    Case(
        "journal reset",
        _JOURNAL + "; journal reset --pool {pool} --image {name}",
        cause="journaling",
    ),
    Case(
        "journal import",
        _JOURNAL + "; journal export --pool {pool} --image {name} --path {journal}"
        "; journal import --pool {pool} --image {name} --path {journal}",
        cause="journaling",
    ),
    Case(
        "journal client disconnect",
        _JOURNAL + "; journal client disconnect --pool {pool} --image {name}",
        cause="journaling",
    ),
    Case("config image set", "config image set {image} rbd_cache true", cause="rbd_cache"),
    Case(
        "config image remove",
        "config image remove {image} rbd_cache",
        "config image set {image} rbd_cache false",
    ),
    Case(
        "config pool set", "config pool set {pool} rbd_cache true", cause="rbd_cache", undo=_NO_POOL
    ),
    Case("config pool remove", _NO_POOL, "config pool set {pool} rbd_cache false", undo=_NO_POOL),
    Case("config global set", "config global set client rbd_cache true", undo=_NO_GLOBAL),
    Case(
        "config global remove",
        _NO_GLOBAL,
        "config global set client rbd_cache true",
        undo=_NO_GLOBAL,
    ),
    Case("image-meta set", "image-meta set {image} key value"),
    Case("image-meta remove", "image-meta remove {image} key", "image-meta set {image} key value"),
    # Locks
    Case("lock add", "lock add {image} mine", cause="locked"),
    Case("lock remove", "lock add {image} mine; lock remove {image} {lock}", cause="lock"),
    # Mirroring
    _mirror("mirror image enable snapshot", "mirror image enable {image} snapshot", _CAN_MIRROR),
    _mirror(
        "mirror image enable journal",
        "mirror image enable {image} journal",
        _CAN_MIRROR,
        "journaling",
    ),
    _mirror("mirror image disable", "mirror image disable {image}"),
    _mirror("mirror image snapshot", "mirror image snapshot {image}"),
    _mirror("mirror image demote", _DEMOTE),
    _mirror("mirror image promote", _DEMOTE + "; mirror image promote {image}"),
    _mirror("mirror image resync", _DEMOTE + "; mirror image resync {image}"),
    _mirror("mirror pool enable", "mirror pool enable {pool} pool", ""),
    _mirror("mirror pool disable", "mirror pool disable {pool}", "mirror pool enable {pool} pool"),
    _mirror("mirror pool demote", "mirror pool demote {pool}"),
    _mirror("mirror pool promote", _DEMOTE + "; mirror pool promote {pool}"),
    # The parent of a linked clone
    _of_parent("bench", _BENCH),
    _of_parent("resize --allow-shrink", _SHRINK),
    _of_parent("sparsify", "sparsify {image}"),
    _of_parent("flatten", "flatten {image}"),
    _of_parent("feature disable exclusive-lock", _NO_MAP + " exclusive-lock"),
    _of_parent("object-map rebuild", "object-map rebuild {image}@base"),
    _of_parent("snap rename", "snap rename {image}@base {image}@t"),
    _of_parent("snap remove", "snap remove {image}@base"),
    _of_parent("snap rollback", _BENCH + "; snap rollback {image}@base"),
    _of_parent("rename", _RENAME),
    _of_parent("trash move", _TRASH),
    _of_parent("remove", "snap purge {image}; remove {image}"),
    _of_parent("migration prepare", _PREPARE, cause="migrat"),
    _of_parent(
        "migration prepare --dest-pool",
        "migration prepare {image} --dest-pool {forbidden} --dest {name}",
        cause="migrat|former parent|{forbidden}",
    ),
    _of_parent("migration commit", _COMMIT + " --force", cause="former parent"),
    _of_parent(
        "migration prepare --data-pool", _ELSEWHERE + " --force", cause="former parent|{forbidden}"
    ),
    # The image of a linked snapshot
    _of_snapshot("bench", _BENCH),
    _of_snapshot("resize --allow-shrink", _SHRINK),
    _of_snapshot("flatten", "flatten {image}", layouts=_CLONES),
    _of_snapshot("rename", _RENAME),
    _of_snapshot("snap rename", "snap rename {image}@linked {image}@t; snap create {image}@linked"),
    _of_snapshot("snap remove", "snap remove {image}@linked", "removed"),
    _of_snapshot("trash move", _TRASH, "trash"),
    _of_snapshot("migration commit", _COMMIT, "migrat|removed"),
]

# A subcommand that ends with one of these words only reports.
_REPORTS = "list get info status stats inspect iostat iotop children diff disk-usage watch export"
_NO_IMAGE = {
    "write only files": ("export-diff", "merge-diff"),
    "need no image, or refuse if there is one": (
        *("group create", "namespace create", "namespace remove", "pool init"),
        *("mirror pool peer add", "mirror pool peer remove", "mirror pool peer set"),
        *("mirror pool peer bootstrap create", "mirror pool peer bootstrap import"),
    ),
    "make Ceph's manager run `mirror image snapshot` or `trash purge` later": (
        *("mirror snapshot schedule add", "mirror snapshot schedule remove"),
        *("trash purge schedule add", "trash purge schedule remove"),
    ),
    "start or stop another client, like that of `bench`": (
        *("device map", "device unmap", "device attach", "device detach"),
    ),
}


def changes_no_image(subcommand):
    return subcommand.split()[-1] in _REPORTS.split() or any(
        subcommand in names for names in _NO_IMAGE.values()
    )
