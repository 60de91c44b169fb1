# SPDX-License-Identifier: BSD-3-Clause
"""Requests that schemathesis generates from the OpenAPI description cause no server error."""

import sys
from pathlib import Path

import pytest
from support.tools import run
from support.waiting import LIMIT_S

CHECKS = "not_a_server_error,response_schema_conformance,content_type_conformance"
# Random names reach little more than "not found".
EXISTING = """
[parameters]
"path.name" = "disk"
"query.volume" = "disk"
"""


@pytest.mark.timeout(10 * LIMIT_S)
@pytest.mark.parametrize("config", ["", EXISTING], ids=["random", "existing"])
def test_generated_requests_cause_no_server_error(web, secured, cluster, tmp_path, config):
    """No iSCSI gateway runs, so nothing listens at a generated portal."""
    if config:
        cluster.volumes.create("disk", "4M")
        cluster.backups(secured.folder / "backups").create("disk")
        cluster.clones.create(cluster.snapshots.create("disk").path, "keeps-it")
    (tmp_path / "config.toml").write_text(config)
    # The first request builds the description, and schemathesis would wait only 10 s for it.
    assert web.api().get("/api/v1/openapi.json").ok
    done = run(
        *("env", "-C", tmp_path, "no_proxy=*", Path(sys.executable).with_name("schemathesis")),
        *("--config-file", "config.toml", "run", f"{web.url}/api/v1/openapi.json"),
        *("--header", f"Authorization: Bearer {web.login('token').secret}", "--checks", CHECKS),
        *("--max-examples", "50", "--seed", "1", "--phases", "coverage,fuzzing"),
        *("--suppress-health-check", "all", "--request-timeout", str(LIMIT_S)),
        status=None,
        timeout=9 * LIMIT_S,
    )
    assert done.returncode == 0, done.stdout + done.stderr
