# SPDX-License-Identifier: BSD-3-Clause
"""The C library and the Python library read the same cluster from a configuration file.

The addresses have no port, so the C library names them in its error and contacts nothing.
"""

import re

import pytest
from support import cbinding
from support.tools import ROOT

from gateway import config
from gateway.config.client import Settings, complete
from gateway.errors import ConfigError

REFUSED = "refused"
EVERY_TABLE = "".join(f"[{table}]\n" for table in config.SCHEMA if table != "client")


def in_python(mds=None):
    try:
        return complete(Settings(mds)).mds
    except ConfigError:
        return REFUSED


def in_c(mds=None):
    ffi, lib = cbinding.public()
    error, given = ffi.new("char[]", 1024), ffi.new("char[]", mds.encode()) if mds else ffi.NULL
    fields = {"struct_size": ffi.sizeof("struct cg_client_options"), "mds": given}
    options = ffi.new("struct cg_client_options *", {**fields, "error": error, "error_size": 1024})
    assert lib.cg_client_create(options, ffi.new("struct cg_client **")) != 0
    said = ffi.string(error).decode(errors="replace")
    if named := re.fullmatch(r"invalid metadata servers (.*): use HOST.*", said, re.DOTALL):
        return named[1]
    return None if "no cluster running" in said else REFUSED


@pytest.fixture(params=[in_python, in_c])
def chosen(request):
    return request.param


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("COPYGATE_RUN_FOLDER", str(tmp_path))
    (tmp_path / "copygate").mkdir()
    return tmp_path / "copygate/copygate.toml"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", None),
        pytest.param((ROOT / "packaging/copygate.toml").read_text(), None, id="packaged"),
        ('[client]\n# mds = "a"\n[mds]\nreplicas = 3', None),
        ('[client]\nmds="a#b"#c', "a#b"),
        ("\t[ 'client' ] # c\n\n \"mds\"\t= 'a\\b'\n", "a\\b"),
        ("[client]\nmds = [\n  \"a\", # first\n  'b',\n]\njson = true", "a,b"),
        ('client . mds = "\\u00e4\\U0001F600\\""', 'ä😀"'),
        ('client = { log_level = "info", mds = "a" }', "a"),
        ('[client]\nmds = """\na\\\n   b"""""', 'ab""'),
        ("[report]\nfrom = '''\n[client]\nmds = \"a\"\n'''", None),
        ('[backup]\ngroups = [["a", "b"], []]\nstreams = +1_0\n[client]\nmds = "a"', "a"),
        (f'{EVERY_TABLE}[client]\nmds = "a"', "a"),
        ('mds = "a"', REFUSED),
        ('[Client]\nmds = "a"', REFUSED),
        ('[client]\nMDS = "a"', REFUSED),
        ('[nbd]\nmds = "a"', REFUSED),
        ('[[client]]\nmds = "a"', REFUSED),
        ('[client.x]\nmds = "a"', REFUSED),
        ('[client]\nmds = "a"\nmds = "b"', REFUSED),
        ('[client]\n[client]\nmds = "a"', REFUSED),
        ("[client]\nmds = 10.0.0.1:6700", REFUSED),
        ("[client]\nmds = 6700", REFUSED),
        ('[client]\nmds = "a', REFUSED),
        ('[client]\nmds = "a" "b"', REFUSED),
        ('[client]\nmds = ["a", 1]', REFUSED),
        ('[client]\nmds = ["a"', REFUSED),
        ('[client]\nmds = ""', REFUSED),
        ("[client]\nmds = []", REFUSED),
        ('[client]\nowner = ["a"]', REFUSED),
    ],
)
def test_spelling(chosen, file, text, expected):
    file.write_text(text)
    assert chosen() == expected


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("newline", ["\r\n", "\r"])
def test_encoding(chosen, file, encoding, newline):
    file.write_text('[client] # €\nmds = "a"\n', encoding, newline=newline)
    assert chosen() == "a"


@pytest.mark.parametrize(
    "damage",
    [
        lambda file: file.mkdir(),
        lambda file: file.symlink_to("absent"),
        lambda file: file.write_bytes(b"# \xe4\n"),
        lambda file: file.write_text("#" * (config.MAX_FILE_BYTES + 1)),
    ],
    ids=["directory", "broken link", "not UTF-8", "too large"],
)
def test_unusable_file_is_refused_unless_the_cluster_is_named(chosen, file, damage, monkeypatch):
    damage(file)
    assert chosen() == REFUSED
    assert chosen("a") == "a"
    monkeypatch.setenv("COPYGATE_MDS", "b")
    assert chosen() == "b"


def test_every_key_of_the_client_table_is_known(chosen, file, monkeypatch):
    values = {key: "true" if key == "json" else '"a"' for key in config.SCHEMA["client"]}
    others = {key for table, keys in config.SCHEMA.items() if table != "client" for key in keys}
    assert not others & values.keys(), "csrc/volume/settings.c refuses these in other tables"
    file.write_text("".join(f"client.{key} = {value}\n" for key, value in values.items()))
    monkeypatch.setenv("COPYGATE_IDENTITY", "none")
    assert chosen() == "a"


def test_root_password_comes_from_the_configured_file(file, monkeypatch):
    password = file.with_name("password")
    file.write_text(f'[client]\nmds = "a"\nowner = "root"\nroot_password_file = "{password}"')
    monkeypatch.setenv("COPYGATE_ROOT_PASSWORD", "other")
    assert in_c() == REFUSED
    password.write_text("secret\n")
    assert in_c() == "a"
    assert complete(Settings()).root_password() == "secret"
