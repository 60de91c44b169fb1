# SPDX-License-Identifier: BSD-3-Clause
"""`copygate up --no-chunkserver`: health and restarts. tests/ceph has the IO."""

import urllib.request

import pytest
from support.process import free_address
from support.tools import copygate
from support.up import Up


def test_gateway_is_healthy_until_a_volume_needs_a_chunkserver(tmp_path):
    address = free_address()
    with Up(tmp_path, "--no-chunkserver", "--metrics", address, volumes=()) as up:
        shown = up.copygate("status", "--check").stdout
        assert "warning" not in shown
        up.copygate("cluster", "check")
        with urllib.request.urlopen(f"http://{address}/metrics") as page:
            metrics = set(page.read().decode().splitlines())
        assert {"copygate_mds_healthy 1.0", "copygate_mds_available 1.0"} <= metrics
        up.copygate("volume", "create", "own", "1G")
        assert up.status()["state"] == "unavailable"


def test_choice_is_remembered_and_a_chunkserver_is_never_left_out(tmp_path):
    for options, count in ((["--no-chunkserver"], 0), ([], 0), (["--chunkserver"], 1), ([], 1)):
        with Up(tmp_path, *options, volumes=()) as up:
            assert len(up.ready["chunkservers"]) == count
    config = tmp_path / "copygate.toml"
    config.write_text("[up]\nchunkserver = false\n")
    refused = copygate("--config", config, "up", "--data", tmp_path / "data", status=2)
    assert "has a chunkserver" in refused.stderr


@pytest.mark.parametrize("option", ["--volume=a:1G", "--volume=a", "--replicas=3"])
def test_option_that_needs_a_chunkserver_creates_nothing(tmp_path, option):
    refused = copygate("up", "--data", tmp_path / "data", "--no-chunkserver", option, status=2)
    assert "volume link" in refused.stderr
    assert not (tmp_path / "data").exists()
