# SPDX-License-Identifier: BSD-3-Clause
"""In this directory, a stack has no chunkserver and its volumes are linked Ceph images."""

import functools
import shutil

import pytest
from support.ceph import Ceph
from support.tools import CLEAN_ENV


@pytest.fixture(scope="package")
def ceph(tmp_path_factory):
    """One OSD in memory, until the worker leaves this directory. An idle Ceph still uses CPU.

    A test that kills daemons starts a cluster of its own.
    """
    with Ceph(tmp_path_factory.mktemp("ceph")) as cluster:
        yield cluster
    shutil.rmtree(cluster.folder / "mon")


@pytest.fixture(autouse=True)
def _ceph_conf(ceph, monkeypatch):
    """Without a configuration, a Ceph client would look for monitors in DNS."""
    monkeypatch.setenv("CEPH_CONF", str(ceph.conf))
    monkeypatch.setitem(CLEAN_ENV, "CEPH_CONF", str(ceph.conf))


@pytest.fixture
def stack_factory(stack_factory, ceph):
    """Also changes the fixtures `stack` and `gateway`. `ceph=` selects another cluster."""
    return functools.partial(stack_factory, ceph=ceph)
