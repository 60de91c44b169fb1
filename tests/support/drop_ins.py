# SPDX-License-Identifier: BSD-3-Clause
"""The drop-ins for RDMA."""

import re

from support.tools import ROOT

DROP_INS = {
    unit: path
    for path in sorted(ROOT.glob("systemd/drop-ins/*"))
    for unit in re.search(r"(?m)^#   (.*)", path.read_text())[1].split()
}
"""Each unit that a drop-in's comment lists, and that drop-in."""
