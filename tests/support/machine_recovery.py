# SPDX-License-Identifier: BSD-3-Clause
"""What the tests of recovery do with the machines of support.machines."""

import re

from support.machines import disk_options
from support.tools import ROOT

DISKS = 2
SETUP = f"setup {disk_options(DISKS)}"
JOIN = f"{SETUP} --join"
URI = "'nbd+unix:///guest?socket=/run/copygate/nbd.sock'"


def manual(heading):
    """The arguments of each command of a section of docs/recovery.md."""
    page = (ROOT / "docs/recovery.md").read_text().replace("\\\n", "")
    section = page.split(f"# {heading}\n")[1].split("\n#")[0]
    return re.findall(r"(?m)^ {4,}node\d# copygate ([^#\n]*)", section)


def guest(machine, verb, pattern, first=0):
    """The volume has a chunk in each copyset."""
    requests = (f"-c '{verb} -P {pattern} {first + 16 * number}M 4k'" for number in range(24))
    machine.run(f"qemu-io -f raw {' '.join(requests)} {URI}")


def reinstall(network, *machines):
    for one in machines:
        one.cut()
    new = network.add(*(one.number for one in machines), disks=0)
    for old, one in zip(machines, new, strict=True):
        one.take_disks(old, DISKS)
    return new
