# SPDX-License-Identifier: BSD-3-Clause
"""Malformed names of Ceph images and users are refused before Ceph is contacted."""

import pytest

from gateway.errors import InvalidArgumentError
from gateway.volumes import rbd

MALFORMED = (
    *("", "rbd:", "rbd:disk", "rbd/disk", "RBD:p/i", "rbd://p/i", "rbd:p/", "rbd:p//i"),
    *("rbd:p/n/x/i", "rbd:p/i@", "rbd:p/i@a@b", "rbd:p@s/i", " rbd:p/i", "\ufeffrbd:p/i"),
    *("rbd:p/i\r\n", "rbd:p/i\0x", "rbd:p/\udcff", "rbd:p/i\xa0", "rbd:p/" + "i" * 200_000),
)


def test_malformed_name_is_refused(monkeypatch):
    monkeypatch.setattr(rbd, "_probe", lambda *arguments: pytest.fail(repr(arguments)))
    cases = [(image, "admin") for image in MALFORMED]
    cases += [("rbd:p/i", user) for user in ("", "client.", "a\n", "a" * 128)]
    for image, user in cases:
        with pytest.raises(InvalidArgumentError):
            rbd.look_up(image, user)
