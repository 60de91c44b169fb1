# SPDX-License-Identifier: BSD-3-Clause
"""The small images of the tests, and the import of images into a node that is not running."""

import hashlib
import io
import json
import re
import tarfile

from support.kubernetes import CONTROLLER_PORT, DRIVER, HOST, REGISTRAR_PORT
from support.tools import run
from support.waiting import LIMIT_S

SIDECARS = ("provisioner", "attacher", "resizer", "snapshotter", "registrar")
IDLE = "trap exit TERM; sleep 1000000 & wait"

# The containers of the sidecars only relay their sockets to sidecars.py, outside the emulation.
SCRIPTS = dict.fromkeys(("tools", *SIDECARS), IDLE) | {
    "provisioner": f"exec socat TCP-LISTEN:{CONTROLLER_PORT},fork,reuseaddr UNIX:/csi/csi.sock",
    "registrar": f"""
        trap exit TERM
        until socat -u /dev/null UNIX:/csi/csi.sock 2>/dev/null; do sleep 3; done
        exec socat UNIX-LISTEN:/registration/{DRIVER}-reg.sock,fork,unlink-early \
            TCP:{HOST}:{REGISTRAR_PORT}
    """,
}

IMPORT = """
mount -t proc proc /proc
mount -t tmpfs run /run
printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n' > /run/config.toml
containerd --config /run/config.toml --log-level error &
until [ -S /run/containerd/containerd.sock ]; do kill -0 $!; sleep 0.1; done
for archive in /images/*; do ctr --namespace k8s.io images import $archive; done
kill $!
wait
rm -r /images
"""


def name_of(image):
    return f"localhost/{image}:test"


def name_in(archive):
    with tarfile.open(archive) as image:
        return json.load(image.extractfile("manifest.json"))[0]["RepoTags"][0]


def _tar(files):
    result = io.BytesIO()
    with tarfile.open(fileobj=result, mode="w") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name.lstrip("/"))
            member.size, member.mode = len(data), 0o755
            archive.addfile(member, io.BytesIO(data))
    return result.getvalue()


def archive_of(image, files, entrypoint):
    """An image with one layer, in the format of `docker save`."""
    layer = _tar(files)
    config = {
        "architecture": "amd64",
        "os": "linux",
        "config": {"Entrypoint": entrypoint, "Env": ["PATH=/usr/bin:/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [name_of(image)], "Layers": ["layer.tar"]}]
    texts = {"config.json": json.dumps(config), "manifest.json": json.dumps(manifest)}
    return _tar({"layer.tar": layer} | {name: text.encode() for name, text in texts.items()})


def small_images(root):
    """The archives by name. They have busybox, whose shell knows its applets, socat and flock."""
    needed = run("chroot", root, "ldd", "/usr/bin/socat", "/usr/bin/flock").stdout
    paths = run("chroot", root, "realpath", *(names := re.findall(r"/[^\s:]+", needed))).stdout
    files = {"/bin/sh": (root / "bin/busybox").read_bytes()}
    for name, path in zip(names, paths.split(), strict=True):
        files[name] = (root / path[1:]).read_bytes()
    return {name: archive_of(name, files, ["sh", "-c", text]) for name, text in SCRIPTS.items()}


def load(root, archives):
    """Unpacks the archives with the node's own containerd, which is much faster outside qemu."""
    (root / "images").mkdir()
    for name, data in archives.items():
        (root / "images" / name).write_bytes(data)
    alone = ("unshare", "--mount", "--net", "--pid", "--kill-child")
    enter = 'mount --bind "$0" "$0" && exec chroot "$0" sh -ec "$1"'
    run(*alone, "sh", "-c", enter, root, IMPORT, timeout=5 * LIMIT_S)
