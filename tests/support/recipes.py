# SPDX-License-Identifier: BSD-3-Clause
"""The commands and results of docs/recipes.md, for the tests that run them."""

import re

from support.tools import ROOT

WAIT_FOR_SIZE = "# wait until lsblk shows the new size"

CRYPTSETUP = """
cryptsetup() {
    [ "$1" != luksFormat ] || set -- "$@" --pbkdf pbkdf2 --pbkdf-force-iterations 1000
    command cryptsetup "$@" <<< passphrase
}
"""
"""Types the passphrase, and keeps the key derivation cheap."""


def _blocks(heading, language):
    page = (ROOT / "docs/recipes.md").read_text()
    [section] = re.findall(rf"^##+ {re.escape(heading)}\n(.*?)(?=^##|\Z)", page, re.M | re.S)
    return re.findall(rf"^```{language}\n(.*?)^```", section, re.M | re.S)


def commands(heading):
    """The section's blocks of commands."""
    return _blocks(heading, "sh")


def assert_result(heading, output):
    """Checks that the output has the result that the section shows, apart from spacing."""
    [shown] = _blocks(heading, "text")
    assert f" {' '.join(shown.split())} " in f" {' '.join(output.split())} ", output
