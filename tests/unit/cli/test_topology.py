# SPDX-License-Identifier: BSD-3-Clause
"""The file that `copygate topology` reads."""

import pytest
from gateway.proto.cluster_pb2 import Topology
from hypothesis import given
from hypothesis import strategies as st

from gateway.api.topology import parse, render
from gateway.cli.topology import EXAMPLE
from gateway.errors import ConfigError

TEXT = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=8)
MAYBE = st.none() | TEXT
NUMBER = st.none() | st.integers(0, 1000)
POOL = st.builds(Topology.Pool, name=TEXT, replicas=NUMBER, copysets=NUMBER, scatter_width=NUMBER)
DISK = st.builds(Topology.Disk, data=TEXT, zone=MAYBE, pool=MAYBE)
SERVER = st.builds(
    Topology.Server, name=TEXT, zone=MAYBE, pool=MAYBE, disks=st.lists(DISK, max_size=2)
)


@given(st.builds(Topology, pools=st.lists(POOL, max_size=3), servers=st.lists(SERVER, max_size=3)))
def test_what_is_written_is_read_again(topology):
    assert parse(render(topology)) == topology


def test_the_example_of_the_help_is_read():
    found = parse(EXAMPLE.replace("\b\n", ""))
    assert (found.pools[0].scatter_width, found.servers[0].disks[0].pool) == (20, "fast")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("[[pool", "is not valid TOML"),
        ("[pool]\nname = 'a'", r"the topology: pool must be an array of tables"),
        ("pool = [1]", "pool 1 is not a table"),
        ("[[pool]]\nreplicas = 3", "pool 1 has no name"),
        ("[[pool]]\nname = 'a'\nreplica = 3", "pool a: unknown key 'replica'"),
        ("[[pool]]\nname = 'a'\nreplicas = '3'", "pool a: replicas must be an integer"),
        ("[[pool]]\nname = 'a'\nreplicas = true", "pool a: replicas must be an integer"),
        ("[[pool]]\nname = 'a'\nreplicas = -1", "pool a: replicas is out of range: -1"),
        ("[[servers]]\nname = 'a'", "unknown key 'servers'"),
        ("[[server]]\nname = 'a'\n[[server.disk]]\nzone = 'b'", "server a: disk 1 has no data"),
    ],
)
def test_a_bad_file_is_refused_with_the_place(text, error):
    with pytest.raises(ConfigError, match=error):
        parse(text)
