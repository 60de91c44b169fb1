# SPDX-License-Identifier: BSD-3-Clause
"""Commands that copy a volume: restore, flatten, move, and backups to S3. Their start counts."""

import os
import random
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from everyday import MIB, Setting, per_second
from support.s3_faults import S3
from support.stack import Stack, temporary_stack
from support.tools import run
from support.waiting import wait_until
from targets import Target
from window import settle

from gateway.api.backups import Backups

_PAGE = 8192
_LIMIT_S = 900
_S3_DELAY_S = 0.03
_POOL = """
[[pool]]
name = "other"
replicas = 1

[[server]]
name = "other"
pool = "other"
zone = "other"
"""


def _size_mib(setting: Setting) -> int:
    return 32 if setting.quick else 1024


def _create_full(stack: Stack, name: str, size_mib: int) -> None:
    stack.create_volume(name, f"{size_mib}M")
    with stack.new_session() as session, session.core() as core, core.open_volume(name) as volume:
        for number in range(size_mib):
            volume.pwrite(os.urandom(MIB), number * MIB)


def _rewrite_tenth(stack: Stack, name: str) -> None:
    with stack.new_session() as session, session.core() as core, core.open_volume(name) as volume:
        pages = range(0, volume.info().size, _PAGE)
        offsets = random.sample(pages, len(pages) // 10)
        with ThreadPoolExecutor(32) as pool:
            list(pool.map(lambda offset: volume.pwrite(os.urandom(_PAGE), offset), offsets))


def _rate(stack: Stack, amount: int, *words: object) -> float:
    settle(stack.folder)
    return per_second(amount, partial(stack.copygate, *map(str, words), timeout=_LIMIT_S))


def _restore(stack: Stack, size_mib: int, target: object, backup: str, *options: object) -> float:
    rate = _rate(stack, size_mib, "backup", "restore", target, backup, "restored", *options)
    stack.copygate("volume", "delete", "restored", "--permanent")
    return rate


def measure_restore(setting: Setting) -> list[Target]:
    """Three replicas, and a target on the same disk."""
    size = _size_mib(setting)
    with temporary_stack(setting.folder, replicas=3) as stack, stack.new_session() as session:
        target = stack.folder / "backups"
        backups = Backups(session, str(target))
        _create_full(stack, "disk", size)
        full = backups.create("disk").id
        _rewrite_tenth(stack, "disk")
        incremental = backups.create("disk").id
        what = "Restore after 10 % was rewritten in 8 KiB pages / of a full backup"
        turns = (partial(_restore, stack, size, target, one) for one in (incremental, full))
        return [setting.compare(what, 0.65, "MiB/s", *turns)]


def measure_flatten(setting: Setting) -> list[Target]:
    """Three replicas."""
    size = _size_mib(setting)
    with temporary_stack(setting.folder, replicas=3) as stack:
        _create_full(stack, "disk", size)
        stack.copygate("snapshot", "create", "disk@base")

        def flatten(*, rewritten: bool) -> float:
            stack.copygate("clone", "disk@base", "clone")
            if rewritten:
                _rewrite_tenth(stack, "clone")
            rate = _rate(stack, size, "flatten", "clone")
            stack.copygate("volume", "delete", "clone", "--permanent")
            return rate

        what = "Flatten after 10 % was rewritten in 8 KiB pages / of a new clone"
        turns = (partial(flatten, rewritten=one) for one in (True, False))
        return [setting.compare(what, None, "MiB/s", *turns)]


def measure_move(setting: Setting) -> list[Target]:
    """Both pools have one replica. The baseline copies between two NBD servers."""
    size = _size_mib(setting)
    with temporary_stack(setting.folder) as stack:
        (stack.folder / "pool.toml").write_text(_POOL)
        stack.copygate("topology", "apply", stack.folder / "pool.toml")
        stack.add_chunkserver("--server", "other")
        wait_until(lambda: any(c["copyset"].startswith("2-") for c in stack.copysets()), "a pool")
        stack.wait_for_leaders()

        def move() -> float:
            _create_full(stack, "disk", size)
            rate = _rate(stack, size, "volume", "move", "disk", "--pool", "other")
            stack.copygate("volume", "delete", "disk", "--permanent")
            return rate

        def convert() -> float:
            _create_full(stack, "disk", size)
            stack.copygate("volume", "create", "copy", f"{size}M", "--pool", "other")
            uris = [stack.gateway(name).uri for name in ("disk", "copy")]
            words = ["qemu-img", "convert", "-n", "-W", "-m", "16", "-f", "raw", "-O", "raw"]
            settle(stack.folder)
            rate = per_second(size, partial(run, *words, *uris, timeout=_LIMIT_S))
            stack.stop_gateways()
            for name in ("disk", "copy"):
                stack.copygate("volume", "delete", name, "--permanent")
            return rate

        what = "Move between pools / qemu-img convert"
        return [setting.compare(what, None, "MiB/s", move, convert)]


def measure_s3_backups(setting: Setting) -> list[Target]:
    """One replica. The object store keeps its data in memory, and delays each request."""
    size, older = _size_mib(setting) // 2, 10 if setting.quick else 300
    with temporary_stack(setting.folder) as stack, S3(stack.folder / "s3") as s3:
        stack.env |= s3.environment
        s3.inject("delay", times=None, seconds=_S3_DELAY_S)
        key = stack.folder / "key"
        key.touch(0o600)
        key.write_text(os.urandom(32).hex())
        _create_full(stack, "disk", size)

        def back_up(target: object, *options: str) -> float:
            words = ("backup", "create", "disk", target, "--key-file", key, *options)
            return _rate(stack, size, *words)

        def full(target: object) -> float:
            rate = back_up(target, "--full")
            stack.copygate("backup", "prune", target, "--key-file", key, "--keep-last", "1")
            return rate

        def incremental(target: str) -> float:
            back_up(target)  # takes in the changes of the other contender's turn
            _rewrite_tenth(stack, "disk")
            return back_up(target)

        def restore(target: object) -> float:
            return _restore(stack, size, target, "disk", "--key-file", key)

        found, directory = [], stack.folder / "backups"
        for what, turn in (("Full backup", full), ("Restore", restore)):
            turns = (partial(turn, target) for target in (s3.url(), directory))
            found.append(setting.compare(f"{what}, S3 / directory", None, "MiB/s", *turns))

        stack.create_volume("small", "1G")
        with stack.new_session() as session:
            history = stack.folder / "history"
            for _ in range(older):
                Backups(session, str(history), key).create("small")
        for path in filter(lambda path: path.is_file(), history.rglob("*")):
            s3.put(f"history/{path.relative_to(history)}", path.read_bytes())
        what = f"Incremental backup to S3, beside {older} older backups / beside none"
        turns = (partial(incremental, target) for target in (s3.url("history"), s3.url()))
        return [*found, setting.compare(what, None, "MiB of the volume/s", *turns)]
