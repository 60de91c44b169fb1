# SPDX-License-Identifier: BSD-3-Clause
"""Real output of `smartctl --json`, and programs that print it.

tests/golden/smartctl.tar.xz has unchanged test data of two projects, each with its licence:

- github.com/AnalogJ/scrutiny at 89588a4f: MIT, copyright 2020 Jason Kulatunga
- github.com/prometheus-community/smartctl_exporter at c0fe431c: Apache-2.0, the Prometheus Authors
"""

import json
import shlex
import tarfile

from support.tools import ROOT

FAILING, FAILING_SERIAL = "smart-fail2", "MSK423Y20S3HBC"


def sample(name):
    with tarfile.open(ROOT / "tests/golden/smartctl.tar.xz") as archive:
        [member] = (one for one in archive if one.name.endswith(f"/{name}.json"))
        return json.load(archive.extractfile(member))


def programs(name):
    """Shell scripts by their names, which put the sample's disk below every directory."""
    smart = sample(name)
    layers = [("/dev/sdx1", "part"), ("/dev/sdx", "disk")]
    outputs = {
        "findmnt": ({"filesystems": [{"target": "/mnt/d1", "source": "/dev/sdx1"}]}, 0),
        "lsblk": ({"blockdevices": [{"name": path, "type": kind} for path, kind in layers]}, 0),
        "smartctl": (smart, smart.get("smartctl", {}).get("exit_status", 0)),
    }
    return {
        program: f"#!/bin/sh\nprintf %s {shlex.quote(json.dumps(output))}\nexit {status}\n"
        for program, (output, status) in outputs.items()
    }


def report_disks(stack, name):
    """Runs the timer's command on a machine that has the sample's disk."""
    directory, path = stack.folder / "programs", stack.env["PATH"]
    directory.mkdir(exist_ok=True)
    for program, script in programs(name).items():
        (directory / program).write_text(script)
        (directory / program).chmod(0o755)
    stack.env["PATH"] = f"{directory}:{path}"
    try:
        stack.copygate("machine", "report-disks")
    finally:
        stack.env["PATH"] = path
