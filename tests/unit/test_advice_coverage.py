# SPDX-License-Identifier: BSD-3-Clause
"""Each command that `copygate status` advises has a test that runs it as printed.

For new advice, call `follow_advice` and `await_health` (tests/support/advice.py) in the test that
produces the fault, and add that test to TESTS.
"""

import ast
import re

import click
import pytest
from support.advice import commands_in
from support.tools import ROOT

from gateway.cli.main import cli

SOURCES = (
    *("health/*.py", "cli/status.py", "held.py", "unfinished.py", "mds/rebuild/age.py"),
    *("fs/service/health.py", "fs/service/ownership.py", "fs/service/volume_claims.py"),
    "fs/service/incomplete.py",
)
"""The modules that word the faults and warnings."""

TESTS = {
    "backup restore TARGET {} {}": "test_backup_restore.py",
    "cluster init": "test_secure_migration.py",
    "cluster renew-authority": "test_certificate_renewal.py",
    "cluster secure": "test_secure_migration.py",
    "copyset force --all": "test_replicas.py",
    "copyset force --all --give-up": "test_lost_data.py",
    "flatten {}": "test_scrub.py",
    "fs check {}": "test_fs_stage.py",
    "fs check {} --deep": "test_fs_operations.py",
    "fs delete {}": "test_fs_move_claims.py",
    "fs serve{}": "test_fs_operations.py",
    "fs set {} --capacity SIZE": "test_fs_space.py",
    "fs set {} --stage none": "test_fs_move_claims.py",
    "fs take-over {}": "test_fs_move_claims.py",
    "fs trash empty {}": "test_fs_stage.py",
    "import IMAGE {} --overwrite": "test_conditions.py",
    "iscsi take {}": "test_conditions.py",
    "iscsi unexport {}": "test_conditions.py",
    "join": "test_unreachable_chunkserver.py",
    "mds recover": "test_mds_restored.py",
    "rejoin {}": "test_old_folder.py",
    "retire {} --forget": "test_replicas.py",
    "retire {} --to NEW-ID": "test_replicas.py",
    "snapshot delete {}": "test_scrub.py",
    "snapshot rollback {}@{}": "test_conditions.py",
    "user rotate NAME": "test_unreachable_chunkserver.py",
    "user rotate {}": "test_unreachable_chunkserver.py",
    "volume accept {}": "test_conditions.py",
    "volume delete {}": "test_conditions.py",
    "volume delete {} --permanent": "test_scrub.py",
    "volume delete {} --with-snapshots --permanent": "test_lost_data.py",
    "volume forget-jobs {} --target {}": "test_conditions.py",
}
"""Files of tests/cluster."""

NOT_RUN = {
    "fs move": "only that command prints it",
    "replicate": "it runs in another cluster",
    "scrub --wait {}": "only a race with the chunk cache omits a chunk",
    "user renew": "it runs as the user whose certificate is overdue",
}
"""These are not run, for these reasons. None follows a fault: the cluster is healthy with them."""

SHOWING = re.compile(r"status|replicas|manual .*|cluster (check|operators)|\w+ (list|info)\b.*")
"""These commands change nothing."""


def texts(node):
    """The strings below a node, without docstrings. {} stands for each value in an f-string."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(
            part.value if isinstance(part, ast.Constant) else "{}" for part in node.values
        )
    elif isinstance(node, ast.Constant):
        yield str(node.value)
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from texts(child)


def advice():
    paths = [path for pattern in SOURCES for path in (ROOT / "gateway").glob(pattern)]
    found = [text for path in paths for text in texts(ast.parse(path.read_text()))]
    assert "copygate" not in found, "write the command as one string"
    return {command for text in found for command in commands_in(text)}


def test_every_advised_command_has_a_test():
    changing = {command for command in advice() if not SHOWING.fullmatch(command)}
    assert changing == TESTS.keys() | NOT_RUN.keys()


@pytest.mark.parametrize("command", TESTS)
def test_named_file_follows_the_advice(command):
    source = (ROOT / "tests/cluster" / TESTS[command]).read_text()
    followed = re.findall(r'(?:follow_advice|advised)\(\s*[\w.]+,\s*f?"([^"{]+)', source)
    assert any(words.strip() in command for words in followed)


def test_advised_commands_and_their_options_exist():
    for line in advice():
        command, words = cli, line.replace("{}", " ").split()
        while isinstance(command, click.Group) and words:
            command = command.get_command(click.Context(command), words.pop(0))
            assert command, line
        options = {option for param in command.params for option in param.opts}
        assert {word for word in words if word.startswith("--")} <= options, line
