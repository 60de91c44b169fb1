# SPDX-License-Identifier: BSD-3-Clause
"""The container image, run by runc with the image's own settings."""

import json
import shutil
import subprocess
import tarfile

import pytest
from support.process import unix_accepts
from support.tools import ROOT, fio, run
from support.waiting import LIMIT_S, wait_until

pytestmark = pytest.mark.timeout(3600)

NO_IO_URING = {
    "defaultAction": "SCMP_ACT_ALLOW",
    "syscalls": [{"names": ["io_uring_setup"], "action": "SCMP_ACT_ERRNO"}],
}


def unpack(archive, root):
    """Unpacks the layers, and returns the image's configuration."""
    root.mkdir(parents=True)
    with tarfile.open(archive) as image:
        (manifest,) = json.load(image.extractfile("manifest.json"))
        for layer in manifest["Layers"]:
            words = ["tar", "-x", "--numeric-owner", "--exclude=.wh.*", "-C", root]
            run(*words, stdin=image.extractfile(layer).read())
        return json.load(image.extractfile(manifest["Config"]))["config"]


def write_bundle(bundle, image, data):
    run("runc", "spec", "--bundle", bundle)
    spec = json.loads((bundle / "config.json").read_text())
    uid, gid = map(int, image["User"].split(":"))
    assert uid != 0
    spec["process"] |= {
        "terminal": False,
        "user": {"uid": uid, "gid": gid},
        "args": image["Entrypoint"] + image["Cmd"],
        "env": image["Env"],
        "capabilities": {},
    }
    (volume,) = image["Volumes"]
    # As an engine initializes a new volume.
    run("cp", "-a", bundle / f"rootfs{volume}", data)
    spec["mounts"] += [
        {"destination": volume, "source": str(data), "type": "bind", "options": ["bind"]},
        {"destination": "/tmp", "source": "tmpfs", "type": "tmpfs", "options": ["mode=1777"]},
    ]
    spec["linux"]["seccomp"] = NO_IO_URING
    (bundle / "config.json").write_text(json.dumps(spec))


def test_image_serves_verified_io_and_stops_cleanly(tmp_path, packages):
    context, bundle, data = (tmp_path / name for name in ("context", "bundle", "data"))
    shutil.copytree(packages, context, ignore=shutil.ignore_patterns("debug"))
    run(ROOT / "packaging/build-image.sh", context, timeout=10 * LIMIT_S)
    image = unpack(context / "copygate-image.tar", bundle / "rootfs")
    for copied_from_the_builder in ("hostname", "resolv.conf"):
        assert (bundle / "rootfs/etc" / copied_from_the_builder).read_text() == ""
    # xfsprogs depends on Debian's Python. Copygate must not.
    run("rm", "-r", *bundle.glob("rootfs/usr/*/python3*"))
    write_bundle(bundle, image, data)
    runc, name = ["runc", "--root", str(tmp_path / "runc")], f"copygate-{tmp_path.name}"
    kind, health = image["Healthcheck"]["Test"]
    assert kind == "CMD-SHELL"
    job = ["--rw=randwrite", "--bs=16k", "--size=16M", "--iodepth=8", "--verify=crc32c"]

    for again in (False, True):
        container = subprocess.Popen(
            [*runc, "run", "--bundle", bundle, name], stdin=subprocess.DEVNULL
        )
        try:
            wait_until(lambda c=container: c.poll() is not None or unix_accepts(data / "nbd.sock"))
            assert container.poll() is None
            check = [*runc, "exec", name, "sh", "-c", health]
            wait_until(lambda check=check: run(*check, status=None).returncode == 0, interval=0.5)
            if not again:
                run(*runc, "exec", name, "copygate", "volume", "create", "disk", "1G")
            uri = f"nbd+unix:///disk?socket={data}/nbd.sock"
            fio(uri, *job, *(["--verify_only"] if again else []), workdir=tmp_path)
            run(*runc, "kill", name, "TERM")
            assert container.wait(LIMIT_S) == 0
        finally:
            run(*runc, "delete", "--force", name, status=None)
            container.wait(LIMIT_S)
