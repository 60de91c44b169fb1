# SPDX-License-Identifier: BSD-3-Clause
"""Claims and pods. A pod has the claim NAME at /NAME, or at /dev/NAME if NAME begins with "raw"."""

import contextlib
import re

from support.kubernetes import images
from support.kubernetes.api import CLAIMS, PODS, STATEFUL_SETS, ApiError, is_ready
from support.kubernetes.cluster import wait

FILE_SYSTEMS = ("ext4", "xfs", "shared")
RUN_SECTORS = 8192

WRITER = f"""
run=1 count=0
while [ -e /ext4/$run ]; do run=$((run + 1)); done
logs="{" ".join(f"/{name}/$run" for name in FILE_SYSTEMS)}"
trap 'for log in $logs; do echo unsynced > $log.end; done; exit' TERM
while true; do
    count=$((count + 1))
    for log in $logs; do echo $count >> $log; done
    sync $logs
    echo $count | dd of=/dev/raw seek=$((run * {RUN_SECTORS} + count)) conv=sync,fsync status=none
    echo $run $count
    sleep 3
done
"""


def create_claim(api, name, size, storage_class="copygate", mode="ReadWriteOnce", **fields):
    spec = {
        "storageClassName": storage_class,
        "accessModes": [mode],
        "volumeMode": "Block" if name.startswith("raw") else "Filesystem",
        "resources": {"requests": {"storage": size}},
    }
    api.create(CLAIMS, name, spec=spec | fields)


def pod_spec(claims, script=images.IDLE, **fields):
    raw = [name for name in claims if name.startswith("raw")]
    container = {
        "name": "main",
        "image": images.name_of("tools"),
        "command": ["sh", "-ec", script],
        "volumeMounts": [{"name": n, "mountPath": f"/{n}"} for n in claims if n not in raw],
        "volumeDevices": [{"name": name, "devicePath": f"/dev/{name}"} for name in raw],
    }
    return {
        "containers": [container],
        "volumes": [{"name": n, "persistentVolumeClaim": {"claimName": n}} for n in claims],
        "hostNetwork": True,
        "automountServiceAccountToken": False,
        **fields,
    }


def start_pods(api, **specs):
    for name, spec in specs.items():
        api.create(PODS, name, spec=spec)
    wait(lambda: all(is_ready(api.get(PODS, name)) for name in specs), f"the pods {list(specs)}")


def remove(api, kind, *names):
    for name in names:
        api.delete(kind, name)
    wait(lambda: not any(api.get(kind, name) for name in names), f"the deletion of {names}")


class Writer:
    """A StatefulSet that writes and syncs numbers on a claim of each kind, and exits at an error.

    Each start of its container is a new run, with its own files and its own part of the device.
    """

    POD = "writer-0"
    CLAIMS = (*FILE_SYSTEMS, "raw")

    def __init__(self, cluster):
        self._cluster, self._api = cluster, cluster.api

    def start(self):
        labels = {"app": "writer"}
        template = {"metadata": {"labels": labels}, "spec": pod_spec(self.CLAIMS, WRITER)}
        spec = {"selector": {"matchLabels": labels}, "template": template}
        self._api.create(STATEFUL_SETS, "writer", spec=spec)
        self.synced()

    def synced(self):
        """The run, and the last number that it has synced on all claims."""

        def last_line():
            with contextlib.suppress(ApiError):  # the kubelet or the container is starting
                line = self._api.request("GET", f"{PODS}/{self.POD}/log?tailLines=1")
                return re.fullmatch(r"(\d+) (\d+)\n", line or "")

        return tuple(map(int, wait(last_line, "the writer's output").groups()))

    def check_continues(self, run):
        """The run still writes, has had no error and has lost nothing."""
        before = self.synced()
        wait(lambda: self.synced() > (before[0], before[1] + 1), "more writes")
        assert self.synced()[0] == run
        self.check_data(*self.synced())

    def check_data(self, run, count, pod=POD, claims=CLAIMS):
        """Reads past the page cache."""
        sources = [
            f"/dev/{name} skip={run} count=1" if name.startswith("raw") else f"/{name}/{run}"
            for name in claims
        ]
        options = f"bs={RUN_SECTORS * 512} iflag=direct status=none"
        script = "; echo next; ".join(f"dd {options} if={s} | tr -d '\\0'" for s in sources)
        found = self._cluster.in_pod(pod, script).split("next")
        for name, text in zip(claims, found, strict=True):
            assert text.split()[:count] == [str(n + 1) for n in range(count)], (name, text)
