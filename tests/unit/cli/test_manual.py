# SPDX-License-Identifier: BSD-3-Clause
"""`copygate manual`, and the messages that refer to it."""

import ast
import json
import re

import pytest
from click.testing import CliRunner
from support.tools import ROOT

from gateway.cli import manual
from gateway.cli.app import App
from gateway.cli.main import cli
from gateway.errors import NotFoundError

SOURCES = [*ROOT.glob("gateway/**/*.py"), *ROOT.glob("packaging/copygate/*.py")]
# Their docstrings are the help of the commands and of the library.
PUBLIC = ("gateway/cli", "gateway/api", "gateway/library", "packaging/copygate")


def output(*arguments):
    return CliRunner().invoke(cli, ["manual", *arguments], catch_exceptions=False, obj=App()).output


def test_installation_has_the_manual():
    assert json.loads(output("--json"))["internals/formats"] == "On-disk formats"
    assert re.search(r"^iscsi +iSCSI", output(), re.M)


@pytest.mark.parametrize("name", ["nbd", "nbd.md#tls", "docs/nbd.md"])
def test_page_of_the_debian_package_is_printed(monkeypatch, tmp_path, name):
    monkeypatch.setattr(manual, "package_folder", lambda: tmp_path)
    monkeypatch.setattr(manual, "DEBIAN_DIRECTORY", ROOT / "docs")
    assert output(name) == (ROOT / "docs/nbd.md").read_text()


def test_missing_page_or_manual_is_reported(monkeypatch, tmp_path):
    monkeypatch.setattr(manual, "package_folder", lambda: tmp_path)
    monkeypatch.setattr(manual, "DEBIAN_DIRECTORY", ROOT / "docs")
    with pytest.raises(NotFoundError) as refused:
        output("iSCSI")
    assert "'iscsi'" in refused.value.hint
    with pytest.raises(NotFoundError):
        output("../CHANGELOG")
    monkeypatch.setattr(manual, "DEBIAN_DIRECTORY", tmp_path / "none")
    with pytest.raises(NotFoundError, match="not installed"):
        output()


def strings_for_users(path):
    nodes = list(ast.walk(ast.parse(path.read_text())))
    is_public = str(path.relative_to(ROOT)).startswith(PUBLIC)
    internal = set() if is_public else {n.value for n in nodes if isinstance(n, ast.Expr)}
    return [str(n.value) for n in nodes if isinstance(n, ast.Constant) and n not in internal]


def test_messages_and_help_name_no_file_of_the_checkout():
    found = [
        f"{path.relative_to(ROOT)}: {page}"
        for path in SOURCES
        if "docs/" in path.read_text()
        for text in strings_for_users(path)
        for page in re.findall(r"docs/[\w/-]+\.md", text)
    ]
    assert not found, "write `copygate manual PAGE`"


def test_messages_and_help_name_existing_pages():
    files = [*SOURCES, ROOT / "packaging/copygate.toml", *ROOT.glob("packaging/monitoring/*.yml")]
    named = {
        page
        for path in files
        for page in re.findall(r"`copygate\s+manual\s+([\w/-]+)`", path.read_text())
    }
    assert "curvebs" in named
    assert {page for page in named if not (ROOT / f"docs/{page}.md").exists()} == set()
