# SPDX-License-Identifier: BSD-3-Clause
"""Checks a history of concurrent operations on a file system. Each check yields its faults."""

import math
import random
import zlib
from collections import Counter, defaultdict
from dataclasses import dataclass, field, replace
from itertools import combinations

ANY_SLOT = "*"
CLOCKS_S = 0.05
"""Allows for the error with which mounts date their writes."""
_LOSE_NOTHING = {"read", "tail", "follow", "stat", "list", "browse"}
"""These change nothing, hold no lock, and open no file that can be deleted."""
_PLAIN = bytes(range(256)).replace(b"\0", b"0").replace(b"<", b"(")


@dataclass(eq=False)
class Op:
    """An operation with an `error` may have taken effect, also in part, but not after its `end`.
    An errno that is a regular answer, such as EEXIST, is a `result`."""

    kind: str
    path: str = ""
    begin: float = -math.inf
    end: float = -math.inf
    mount: int = 0
    worker: str = ""
    args: dict = field(default_factory=dict)
    result: object = None
    error: str | None = None
    writes: dict = field(default_factory=dict)
    """The value that it puts into each slot. Only 0, which means empty, is written twice."""
    reads: dict = field(default_factory=dict)
    """The values that it found in each slot. A read during a write can find several."""

    def __str__(self):
        parts = {name: getattr(self, name) for name in ("result", "error", "writes", "reads")}
        details = " ".join(f"{k}={v!s:.150}" for k, v in (self.args | parts).items() if v)
        times = f"{self.begin:.5f}..{self.end:.5f}"
        return f"{times} mount {self.mount} {self.worker}: {self.kind} {self.path} {details}"


def fault(message, *ops):
    return "\n    ".join([message, *map(str, sorted(ops, key=lambda op: op.begin))])


def of_kind(history, *kinds):
    return [op for op in history if op.kind in kinds]


def settled(history):
    """A request of a killed mount can take effect until its lease ends, which ends the `kill`."""
    kills = of_kind(history, "kill")

    def settle(op):
        ends = [kill.end for kill in kills if kill.mount == op.mount and kill.begin < op.end]
        return replace(op, end=max([op.end, *ends]))

    return [settle(op) if op.error == "killed" else op for op in history]


def check_errors(history):
    full = min((op.begin for op in of_kind(history, "fill")), default=math.inf)
    pauses, excused = of_kind(history, "pause"), Counter()
    for op in sorted(history, key=lambda op: op.end):
        is_full = op.error in ("ENOSPC", "short") and op.end > full
        begun = [pause for pause in pauses if pause.mount == op.mount and pause.begin < op.end]
        if op.args.get("close") == "ENOSPC":
            yield fault("data was accepted and then dropped", op)
        elif op.error not in (None, "killed") and not is_full:
            # A worker closes its descriptors after an EIO, so each pause explains only one.
            excused[op.worker, op.error] += 1
            if excused[op.worker, op.error] > len(begun) or not _may_lose(op, begun):
                yield fault(f"unexpected {op.error}", op)


def _may_lose(op, pauses):
    """Whether the operation, or the descriptor that it uses, is from a session that has ended."""
    is_old = any(op.args.get("opened", op.begin) < pause.end for pause in pauses)
    return is_old and op.error in ("EIO", "short") and op.kind not in _LOSE_NOTHING


def check_slots(history):
    """A read finds the last write that had ended when it began, or a concurrent one. A write
    that tells when it `returned` precedes those that begin later, also if it is synced last."""
    writes, reads, initial = defaultdict(list), defaultdict(list), Op("initially empty")
    for op in history:
        for slot, value in op.writes.items():
            writes[slot].append((value, op))
        for slot, values in op.reads.items():
            reads[slot].append((values, op))
    for slot, readers in reads.items():
        known = [(0, initial), *writes[slot], *writes[ANY_SLOT]]
        for values, read in readers:
            ended = (op for _, op in known if not op.error and op.end < read.begin)
            last = max(ended, key=lambda op: op.begin)
            for value in values:
                sources = [op for put, op in known if put == value and op.begin < read.end]
                if not sources:
                    yield fault(f"{slot} holds {value}, which was not written", read)
                elif _ordered(source := max(sources, key=_ordered)) < last.begin:
                    yield fault(f"{slot} holds the outdated value {value}", source, last, read)
                elif value and source.error:
                    yield from _check_failed(slot, source, read, known, readers)


def _ordered(op):
    return min(op.end, op.args.get("returned", math.inf) + CLOCKS_S)


def _check_failed(slot, failed, read, known, readers):
    newer = {value for value, op in known if op.end >= failed.begin}
    for values, earlier in readers:
        if failed.end < earlier.begin and earlier.end < read.begin and newer.isdisjoint(values):
            yield fault(f"a failed write to {slot} appears later", failed, earlier, read)
            return


def check_locks(history):
    """The result of a `lock` is the time in which it was certainly held."""
    held = []
    for op in sorted(
        (
            op
            for op in of_kind(history, "lock")
            if isinstance(op.result, list) and op.error != "EIO"
        ),
        key=lambda op: op.result,
    ):
        held = [other for other in held if other.result[1] > op.result[0]]
        for other in held:
            is_shared = op.args["shared"] and other.args["shared"]
            overlap = set(op.args["slots"]) & set(other.args["slots"])
            if op.path == other.path and overlap and not is_shared:
                yield fault("conflicting locks were held at the same time", other, op)
        held.append(op)


def record(name, size):
    """It contains no zero, and `<` only as its first byte."""
    return f"<{name}>".encode() + random.Random(name).randbytes(size).translate(_PLAIN)


def digest(offset, data):
    """The result of a `tail` or `follow`."""
    return {"offset": offset, "size": len(data), "crc": zlib.crc32(data), "zeros": data.count(0)}


def check_log(history, path, content):
    """`content` is the final one. An `append` writes some records, and then syncs or closes."""
    history = [op for op in history if op.path == path]
    appends = of_kind(history, "append")
    records = {name: (size, op) for op in appends for name, size in op.args["records"].items()}
    ends, incomplete = {}, set()
    yield from _parse_log(path, content, records, ends, incomplete)
    missing = [name for name in records if name not in ends or name in incomplete]
    for name in missing:
        if not (op := records[name][1]).error:
            yield fault(f"record {name} is {'torn' if name in ends else 'lost'}", op)
    yield from _check_order(records, ends, incomplete)
    for read in of_kind(history, "tail", "follow"):
        if read.result:
            yield from _check_log_read(read, content)
    for read in of_kind(history, "tail"):
        closed = (n for n in ends if not records[n][1].error and records[n][1].end < read.begin)
        last = max(closed, key=ends.get, default=None)
        if last and read.result and read.result["offset"] + read.result["size"] < ends[last]:
            yield fault(
                f"an open misses {last}, which ends at {ends[last]}", records[last][1], read
            )


def _parse_log(path, content, records, ends, incomplete):
    first, *parts = content.split(b"<")
    offset = len(first)
    if first:
        yield f"{path} begins with {first[:20]}"
    for part in parts:
        found, name = b"<" + part, part.partition(b">")[0].decode(errors="replace")
        where, offset = f"{path} at {offset}", offset + len(found)
        if b">" not in part and any(
            n.startswith(name) and o.error for n, (_, o) in records.items()
        ):
            continue  # a record that was cut within its name
        if name not in records:
            yield f"{where} holds the unknown record {found[:20]}"
            continue
        size, op = records[name]
        if name in ends:
            yield fault(f"{where} holds record {name} again", op)
        ends[name], expected = offset, record(name, size)
        if not expected.startswith(found):
            yield fault(f"{where} holds record {name} with other data, {found.count(0)} zeros", op)
        elif found != expected:
            incomplete.add(name)


def _check_order(records, ends, incomplete):
    position = {name: index for index, name in enumerate(records)}
    by_op, latest = defaultdict(list), Op("nothing")
    for name in ends:
        op = records[name][1]
        if op.end < latest.begin:
            yield fault(f"record {name} follows one that was appended later", op, latest)
        latest = max(latest, op, key=lambda one: one.begin)
        by_op[op].append(name)
    for op, names in by_op.items():
        for first, second in combinations(names, 2):
            if position[first] > position[second] or (first in incomplete and op.error):
                yield fault(f"record {second} must not follow {first}", op)


def _check_log_read(read, content):
    offset, size = read.result["offset"], read.result["size"]
    if read.result["zeros"]:
        yield fault("a reader sees zeros", read)
    elif read.result != digest(offset, content[offset : offset + size]):
        yield fault("a reader sees what is not in the final content", read)


def check_listings(history):
    """Each name is added once, and removed at most once."""
    added = {op.path: op for op in of_kind(history, "add")}
    removed = {op.path: op for op in of_kind(history, "remove")}
    never = Op("never", begin=math.inf, end=math.inf)
    for listing in of_kind(history, "list"):
        if listing.error:
            continue
        counts = Counter(listing.result)
        for name in added.keys() | counts.keys():
            add, remove = added.get(name, never), removed.get(name, never)
            is_certain = not add.error and add.end < listing.begin and listing.end < remove.begin
            is_absent = listing.end < add.begin or (not remove.error and remove.end < listing.begin)
            if not is_certain <= counts[name] <= (not is_absent):
                yield fault(f"a listing has {name} {counts[name]} times", add, remove, listing)
