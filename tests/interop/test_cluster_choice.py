# SPDX-License-Identifier: BSD-3-Clause
"""Every kind of client chooses the same cluster, identity and owner.

Two clusters have a volume "disk", whose size tells them apart. One runs on this machine. The other
is secured, and can be reached only by its address.
"""

import json
import os
import tempfile
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import cbinding, nbdkit
from support.secured import SecuredStack, unix_socket
from support.stack import Stack
from support.tools import ROOT, copygate, run

from gateway import core
from gateway.errors import CopygateError
from gateway.library.connection import connect

ENGINE = ROOT / "build/fio/fio-copygate.so"
LOCAL, REMOTE, ALICES = 16 << 20, 32 << 20, 48 << 20
REFUSED = None

FILE = '[client]\nmds = "{mds}"\nmds_grpc = "{grpc}"\nidentity = "{identity}"\n'
VARIABLES = {"MDS": "{mds}", "MDS_GRPC": "{grpc}", "IDENTITY": "{identity}"}
BROKEN = "[client]\nmds = {mds}\n"
ALICE = '[client]\nowner = "alice"\n'

# The user's configuration file, COPYGATE_ variables, options, and the volume that is opened.
TABLE = {
    "nothing": ("", {}, {}, LOCAL),
    "file": (FILE, {}, {}, REMOTE),
    "named file from Windows": (ALICE, {"CONFIG": "{windows}"}, {}, REMOTE),
    "variables": ("", VARIABLES, {}, REMOTE),
    "variable before file": (FILE, {"MDS": "{local}"}, {}, LOCAL),
    "option before variable": (FILE, VARIABLES, {"mds": "{local}"}, LOCAL),
    "option with the file's identity": (FILE, {}, {"mds": "{mds}"}, REMOTE),
    "owner in file": (ALICE, {}, {}, ALICES),
    "default owner as option": (ALICE, {"OWNER": "alice"}, {"owner": "copygate"}, LOCAL),
    "invalid file": (BROKEN, {}, {}, REFUSED),
    "missing file": ("", {"CONFIG": "/nonexistent"}, {}, REFUSED),
    "only a foreign identity": ('client.identity = "{identity}"', {}, {}, REFUSED),
}


def command(volume, options):
    words = [f"--{key}={value}" for key, value in options.items()]
    done = copygate(*words, "--json", "volume", "info", volume, status=None, env=environment())
    return json.loads(done.stdout)["size"] if done.returncode == 0 else refusal(done)


def plugin(kind):
    def size(volume, options):
        words = [f"{key}={value}" for key, value in {"volume": volume, **options}.items()]
        captive = ("-U", "-", "--run", 'nbdinfo --size "$uri"')
        done = run(*nbdkit.command(kind, *words, nbdkit=captive), status=None, env=environment())
        return int(done.stdout) if done.returncode == 0 else refusal(done)

    return size


def fio_engine(volume, options):
    words = [f"--{key}={value}" for key, value in {"volume": volume, **options}.items()]
    job = (f"--ioengine={ENGINE}", "--output-format=json", "--name=job", "--bs=16M")
    done = run("fio", *job, *words, status=None, env=environment())
    if done.returncode != 0:
        return refusal(done)
    return json.loads(done.stdout)["jobs"][0]["read"]["io_bytes"]


def python_library(volume, options):
    try:
        with connect(**options) as cluster, cluster.volumes.open(volume) as opened:
            assert opened.seek(0, os.SEEK_END) == cluster.volumes.get(volume).size
            return opened.tell()
    except CopygateError:
        return REFUSED


def python_core(volume, options):
    try:
        with core.Client(**options) as client, client.open_volume(volume, read_only=True) as opened:
            return opened.info().size
    except CopygateError:
        return REFUSED


def c_library(volume, options):
    ffi, lib = cbinding.public()

    def struct(name, **fields):
        return ffi.new(f"struct {name} *", {"struct_size": ffi.sizeof(f"struct {name}"), **fields})

    texts = {key: ffi.new("char[]", value.encode()) for key, value in options.items()}
    client, opened = ffi.new("struct cg_client **"), ffi.new("struct cg_volume **")
    if lib.cg_client_create(struct("cg_client_options", **texts), client) != 0:
        return REFUSED
    try:
        path = ffi.new("char[]", volume.encode())
        reading = struct("cg_volume_options", path=path, flags=1)
        assert lib.cg_volume_open(client[0], reading, opened, ffi.NULL, 0) == 0
        info = ffi.new("struct cg_volume_info *")
        lib.cg_volume_info_sized(opened[0], info, ffi.sizeof(info[0]))
        return info.size
    finally:
        lib.cg_client_destroy(client[0])


CLIENTS = {
    "command": command,
    "C plugin": plugin("c"),
    "Python plugin": plugin("python"),
    **({"fio engine": fio_engine} if ENGINE.exists() else {}),
    "Python library": python_library,
    "Python core": python_core,
    "C library": c_library,
}


def environment():
    return {name: value for name, value in os.environ.items() if name.startswith(("COPY", "XDG"))}


def refusal(done):
    assert "Traceback" not in done.stderr
    assert done.stderr or done.stdout
    return REFUSED


@pytest.fixture(scope="module")
def names(tmp_path_factory):
    folder = tmp_path_factory.mktemp("clusters")
    with (
        tempfile.TemporaryDirectory(prefix="cg-", dir="/tmp") as sockets,
        Stack(folder / "local", env={"COPYGATE_RUN_FOLDER": f"{sockets}/a"}) as local,
        SecuredStack(folder / "remote", env={"COPYGATE_RUN_FOLDER": f"{sockets}/b"}) as remote,
    ):
        local.create_volume("disk", str(LOCAL))
        local.copygate("--owner=alice", "volume", "create", "alices", str(ALICES))
        remote.create_volume("disk", str(REMOTE))
        found = {
            "run_folder": f"{sockets}/a",
            "local": unix_socket(local, local.mds),
            "mds": remote.mds_address,
            "grpc": f"127.0.0.1:{remote.grpc_port}",
            "identity": remote.admin,
            "windows": folder / "windows.toml",
        }
        found["windows"].write_text(FILE.format(**found), "utf-8-sig", newline="\r\n")
        yield found


@pytest.mark.parametrize("row", TABLE)
def test_all_clients_agree(names, row, tmp_path, monkeypatch):
    file, variables, options, expected = TABLE[row]
    (tmp_path / "copygate").mkdir()
    (tmp_path / "copygate/copygate.toml").write_text(file.format(**names))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    for name, value in {"RUN_FOLDER": "{run_folder}", **variables}.items():
        monkeypatch.setenv(f"COPYGATE_{name}", value.format(**names))
    options = {key: value.format(**names) for key, value in options.items()}
    volume = "alices" if expected == ALICES else "disk"
    with ThreadPoolExecutor(4) as pool:
        sizes = pool.map(lambda client: client(volume, options), CLIENTS.values())
    assert dict(zip(CLIENTS, sizes, strict=True)) == dict.fromkeys(CLIENTS, expected)
