# SPDX-License-Identifier: BSD-3-Clause
"""A wrong True would fail the IO of running pods. tests/kubernetes asks a real systemd."""

import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from gateway.attach import shutdown


def test_name_of_process_1_shows_the_last_phase(tmp_path):
    assert not shutdown.is_in_progress(tmp_path)
    (tmp_path / "comm").write_text("systemd\n")
    assert not shutdown.is_in_progress(tmp_path)
    (tmp_path / "comm").write_text("systemd-shutdow\n")
    assert shutdown.is_in_progress(tmp_path)


def message(kind, state):
    body = b"\1s\0\0" + bytes([len(state), 0, 0, 0]) + state + b"\0"
    header = b"l" + bytes([kind, 1, 1, len(body), 0, 0, 0, 1, 0, 0, 0, 7, 0, 0, 0])
    return header + b"\x08\1g\0\1v\0\0" + body


ANSWERS = {
    "stopping": (message(2, b"stopping"), True),
    "after a signal": (message(4, b"other") + message(2, b"stopping"), True),
    "degraded": (message(2, b"degraded"), False),
    "error": (message(3, b"stopping"), False),
    "cut off": (message(2, b"stopping")[:10], False),
}


@pytest.mark.parametrize(("answer", "expected"), ANSWERS.values(), ids=ANSWERS)
def test_only_a_clear_answer_means_a_shutdown(tmp_path, monkeypatch, answer, expected):
    monkeypatch.chdir(tmp_path)
    Path("root/run/systemd").mkdir(parents=True)
    listener = socket.create_server("root/run/systemd/private", family=socket.AF_UNIX)
    with listener, ThreadPoolExecutor() as pool:
        result = pool.submit(shutdown.is_in_progress, Path())
        with listener.accept()[0] as link:
            link.sendall(b"OK 0\r\n" + answer)
            link.shutdown(socket.SHUT_WR)
            assert result.result() is expected
