# SPDX-License-Identifier: BSD-3-Clause
"""Every prompt either acts only on what it has shown, or has a reason not to need that."""

import ast
from pathlib import Path

import gateway.cli

GUARDS = {
    "copyset.force": "if_losses",
    "fs.delete": "if_uuid",
    "fs.take_over": "if_uuid",
    "fs_trash.empty": "only",
    "pool.set_pool": "if_replicas",  # a pool cannot be deleted, so its name identifies it
    "rejoin.rejoin": "confirm",
    "security.init": "confirm",
    "setup_operations._run": "confirm",
    "user.delete": "if_created",
}
"""The argument that binds the library's operation to the prompt. With `confirm`, the library
decides what is shown, and checks it again after the answer."""

REASONS = {
    "app.App": "it implements the prompt",
    "csi_attachments.withdraw": "it withdraws the listed volumes, whose names are never reused",
    "join.join": "it reads a token and destroys nothing",
    "setup_operations._read_token": "it reads a token and destroys nothing",
    "web.set_password": "it reads a password, and shows nothing that could change",
}


def prompts():
    """The top-level definitions that prompt, each with the keyword arguments that it passes."""
    found = {}
    for path in Path(gateway.cli.__file__).parent.glob("*.py"):
        for definition in ast.parse(path.read_text()).body:
            calls = [node for node in ast.walk(definition) if isinstance(node, ast.Call)]
            names = {ast.unparse(call.func).rpartition(".")[2] for call in calls}
            if names & {"confirm", "prompt", "input", "getpass", "getchar"}:
                passed = {keyword.arg for call in calls for keyword in call.keywords}
                found[f"{path.stem}.{definition.name}"] = passed
    return found


def test_every_prompt_has_its_guard_or_a_reason():
    found = prompts()
    assert found.keys() == GUARDS.keys() | REASONS.keys()
    assert [name for name, guard in GUARDS.items() if guard not in found[name]] == []
