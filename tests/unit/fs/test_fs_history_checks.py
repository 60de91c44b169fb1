# SPDX-License-Identifier: BSD-3-Clause
"""The checks of concurrent histories accept what is allowed, and name what is not."""

import pytest
from support import fs_history
from support.fs_history import Op, digest, record
from support.fs_linearizability import check_names


def assert_verdict(faults, word):
    faults = list(faults)
    assert any(word in fault for fault in faults) if word else not faults, faults


def write(begin, end, value, error=None, **args):
    return Op("write", "f", begin, end, writes={"f": value}, error=error, args=args)


def read(begin, end, *values):
    return Op("read", "f", begin, end, reads={"f": values})


@pytest.mark.parametrize(
    ("history", "word"),
    [
        ([write(1, 4, 7), read(2, 3, 0, 7), read(5, 6, 7)], None),
        ([write(1, 3, 7), write(2, 4, 8), read(5, 6, 7)], None),
        ([write(1, 2, 7), write(3, 4, 0), read(5, 6, 0)], None),
        ([write(1, 2, 7, "ENOSPC"), read(3, 4, 0)], None),
        ([write(1, 2, 7, "ENOSPC"), read(3, 4, 7)], None),
        ([write(1, 2, 7), read(3, 4, 0, 7)], "outdated"),
        ([write(1, 5, 7, returned=2), write(3, 4, 8), read(6, 7, 8)], None),
        ([write(1, 5, 7, returned=2), write(3, 4, 8), read(6, 7, 7)], "outdated"),
        ([write(1, 2, 7, "ENOSPC"), write(3, 4, 8), read(5, 6, 7)], "outdated"),
        ([write(1, 2, 7, "ENOSPC"), read(3, 4, 0), read(5, 6, 7)], "later"),
        ([read(1, 2, 7), write(3, 4, 7)], "not written"),
    ],
)
def test_slots(history, word):
    assert_verdict(fs_history.check_slots(history), word)


@pytest.mark.parametrize(("mount", "word"), [(0, None), (1, "later")])
def test_write_of_a_killed_mount_may_arrive_until_its_lease_ends(mount, word):
    kill = Op("kill", begin=1.5, end=4.5, mount=mount)
    history = [write(1, 2, 7, "killed"), kill, read(3, 4, 0), read(5, 6, 7)]
    assert_verdict(fs_history.check_slots(fs_history.settled(history)), word)


@pytest.mark.parametrize(
    ("error", "filled_at", "word"),
    [("killed", 9, None), ("ENOSPC", 0, None), ("ENOSPC", 9, "ENOSPC"), ("ESTALE", 0, "ESTALE")],
)
def test_errors(error, filled_at, word):
    history = [write(1, 2, 7, error), Op("fill", begin=filled_at)]
    assert_verdict(fs_history.check_errors(history), word)


def failed(begin, error="EIO", kind="write", mount=0, **args):
    return Op(kind, "f", begin, begin + 3, mount, error=error, args=args)


@pytest.mark.parametrize(
    ("history", "word"),
    [
        ([failed(4)], None),
        ([failed(4, kind="subscribe")], None),
        ([failed(9, opened=1)], None),
        ([failed(4, "short"), failed(9, opened=1)], None),
        ([failed(0)], "EIO"),
        ([failed(9)], "EIO"),
        ([failed(9, opened=8)], "EIO"),
        ([failed(4, mount=1)], "EIO"),
        ([failed(4, kind="follow")], "EIO"),
        ([failed(4), failed(9, opened=1)], "EIO"),
        ([failed(4, "ENOENT")], "ENOENT"),
        ([failed(4, "ESTALE")], "ESTALE"),
    ],
)
def test_errors_after_a_pause(history, word):
    assert_verdict(fs_history.check_errors([*history, Op("pause", begin=5, end=6)]), word)


def lock(held, slots, *, shared=False, path="f"):
    return Op("lock", path, args={"slots": slots, "shared": shared}, result=held)


@pytest.mark.parametrize(
    ("other", "word"),
    [
        (lock([5, 6], [1]), None),
        (lock([2, 3], [2]), None),
        (lock([2, 3], [1], shared=True), None),
        (lock([2, 3], [1], path="g"), None),
        (lock("EAGAIN", [1]), None),
        (lock([2, 3], [1, 2]), "conflicting"),
        (lock([0, 2], [0]), "conflicting"),
    ],
)
def test_locks(other, word):
    assert_verdict(fs_history.check_locks([lock([1, 4], [0, 1], shared=True), other]), word)


A, B, C, D, E = (record(name, 20) for name in "abcde")
APPENDS = [
    Op("append", "log", 1, 4, args={"records": {"a": 20, "b": 20}}),
    Op("append", "log", 2, 3, args={"records": {"c": 20}}),
    Op("append", "log", 5, 8, mount=1, args={"records": {"d": 20, "e": 20}}, error="killed"),
]


@pytest.mark.parametrize(
    ("content", "word"),
    [
        (A + C + B + D + E, None),
        (C + A + B, None),
        (A + B + C + D + E[:9], None),
        (A + B + C + D[:2], None),
        (A + B, "lost"),
        (A + B + C[:9], "torn"),
        (A + B + C + C, "again"),
        (A[:9] + C + A[9:] + B, "other data"),
        (A + B + C + bytes(5), "5 zeros"),
        (bytes(5) + A + B + C, "begins"),
        (A + B + C + record("z", 1), "unknown"),
        (B + A + C, "must not follow"),
        (A + B + C + D[:9] + E, "must not follow"),
        (A + B + D + C, "appended later"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_final_content_of_a_log(content, word):
    assert_verdict(fs_history.check_log(APPENDS, "log", content), word)


@pytest.mark.parametrize(
    ("kind", "begin", "mount", "data", "word"),
    [
        ("follow", 9, 0, A[:9], None),
        ("tail", 2, 0, A, None),
        ("tail", 6, 1, A + B + C + D, "not in the final"),
        ("tail", 6, 0, A + B + C + D, "not in the final"),
        ("tail", 9, 1, A + B + C + D, "not in the final"),
        ("follow", 2, 0, A + C, "not in the final"),
        ("follow", 6, 1, A + bytes(5), "zeros"),
        ("tail", 3.5, 0, A + B, "misses"),
    ],
    ids=lambda value: "" if isinstance(value, bytes) else None,
)
def test_reader_of_a_log(kind, begin, mount, data, word):
    reader = Op(kind, "log", begin, begin + 0.1, mount, result=digest(0, data))
    assert_verdict(fs_history.check_log([*APPENDS, reader], "log", A + B + C), word)


@pytest.mark.parametrize(
    ("begin", "names", "word"),
    [
        (1.5, "", None),
        (3, "x", None),
        (4.5, "", None),
        (4.5, "x", None),
        (3, "", "0 times"),
        (3, "xx", "2 times"),
        (3, "xy", "y 1 times"),
        (7, "x", "1 times"),
    ],
)
def test_listings(begin, names, word):
    listing = Op("list", "", begin, begin + 1, result=list(names))
    history = [Op("add", "x", 1, 2), Op("remove", "x", 5, 6), listing]
    assert_verdict(fs_history.check_listings(history), word)


def name_op(line):
    """`BEGIN END KIND PATH [TO] [=RESULT]`"""
    words, _, result = line.partition(" =")
    begin, end, kind, path, *to = words.split()
    args = {"create": kind in ("create", "exclusive"), "exclusive": kind == "exclusive"}
    op = Op("open" if args["create"] else kind, path, int(begin), int(end), args=args)
    op.args |= {"to": to[0]} if to else {}
    if result == "killed":
        op.error = result
    else:
        op.result = int(result) if result.isdigit() else result or None
    return op


@pytest.mark.parametrize(
    ("lines", "is_allowed"),
    [
        ("1 4 exclusive x =EEXIST, 2 3 exclusive x =7", True),
        ("1 4 exclusive x =8, 2 3 exclusive x =7", False),
        ("1 2 create x =7, 3 6 rename x y, 4 5 create x =7", True),
        ("1 2 create x =7, 3 4 rename x y, 5 6 create x =8, 7 8 stat y =7", True),
        ("1 2 create x =7, 3 4 rename x y, 5 6 create x =7", False),
        ("1 2 create x =7, 3 4 unlink x, 5 6 create x =7", False),
        ("1 2 create x =7, 3 6 unlink x, 4 5 unlink x", False),
        ("1 2 create x =7, 3 8 rename x y, 4 5 open y =7, 6 7 open x =7", False),
        ("1 2 create x =7, 3 6 unlink x, 4 5 create x =ENOENT", False),
        ("1 6 create x =killed, 2 3 stat x =ENOENT, 7 8 stat x =7", True),
        ("1 2 create x =killed, 3 4 stat x =ENOENT, 5 6 stat x =7", False),
        ("1 2 create x =killed, 3 4 stat x =7, 5 6 stat x =8", False),
        ("1 2 mkdir a, 3 4 rename a b, 5 6 create a/x =7", False),
        # The open has resolved `a` before the rename.
        ("1 2 mkdir a, 3 8 open a/x =7, 4 5 rename a b, 6 7 create b/x =7", True),
        ("1 2 mkdir a, 3 6 create a/x =7, 4 5 rmdir a", False),
        ("1 2 mkdir a, 3 6 create a/x =7, 4 5 rmdir a =ENOTEMPTY", True),
        ("1 2 mkdir a, 1 2 mkdir b, 3 6 rename a b/a, 4 5 rename b a/b =EINVAL", True),
        ("1 2 mkdir a, 1 2 mkdir b, 3 6 rename a b/a, 4 5 rename b a/b", False),
        ("1 2 mkdir a, 1 2 mkdir b, 3 4 mkdir b/a, 5 6 rename a b", False),
    ],
)
def test_names(lines, is_allowed):
    history = [name_op(line) for line in lines.split(", ")]
    assert_verdict(check_names(history), None if is_allowed else "no order")


@pytest.mark.parametrize(("found", "word"), [(7, None), (8, "no order"), ("ENOENT", "no order")])
def test_file_exists_although_its_first_write_has_failed(found, word):
    created = Op("open", "x", 1, 2, args={"create": True}, result=7, error="ENOSPC")
    assert_verdict(check_names([created, Op("open", "x", 3, 4, result=found)]), word)
