# SPDX-License-Identifier: BSD-3-Clause
"""The files of copygate-portal, which also show which of a machine's addresses are not its own."""

import re
from pathlib import Path

CONFIG = "keepalived.conf"
STATES = "states"


def folder_of(gateway_folder: Path) -> Path:
    return Path(f"{gateway_folder}-portal")


def addresses(folder: Path) -> list[str]:
    """Those that keepalived may have added. Raises OSError, also if it has none."""
    return re.findall(r"^vrrp_instance (\S+)", (folder / CONFIG).read_text(), re.MULTILINE)
