# SPDX-License-Identifier: BSD-3-Clause
"""Libraries that are preloaded into the processes of a cluster: a disk that fails (eio.c), a time
of day that is wrong (clock.c)."""

from collections.abc import Mapping
from pathlib import Path

from support.tools import CLEAN_ENV, run

from chaos.secured import Identities


class Shims:
    """Compiled into `folder`, where each host's clock is, too."""

    def __init__(
        self, folder: Path, identities: Identities | None = None, *, preload: bool = True
    ) -> None:
        """Without `preload`, clocks and disks cannot fail, and the processes can be forked."""
        self._folder = folder
        self._preload = preload
        self._identities = identities
        for name in ("eio", "clock") if preload else ():
            source = Path(__file__).with_name(f"{name}.c")
            run("gcc", "-O1", "-shared", "-fPIC", "-o", folder / f"{name}.so", source)

    def environment(self, host: str, disk: Mapping[str, str] | None = None) -> dict[str, str]:
        """Of a process on the host; with a disk's environment() its writes can fail."""
        names = ["clock"] if disk is None else ["clock", "eio"]
        libraries = ":".join(str(self._folder / f"{name}.so") for name in names)
        return {
            **CLEAN_ENV,
            **({"LD_PRELOAD": libraries} if self._preload else {}),
            "COPYGATE_TEST_CLOCK": str(self._clock(host)),
            **(disk or {}),
            **(self._identities.environment(host) if self._identities else {}),
        }

    def set_clock(self, host: str, ahead_s: float) -> None:
        """Sets the time of day on a host; 0 is the right one."""
        new = self._clock(host).with_suffix(".new")
        new.write_text(f"{ahead_s:.0f}")
        new.replace(self._clock(host))

    def _clock(self, host: str) -> Path:
        return self._folder / f"{host}.clock"
