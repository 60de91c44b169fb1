# SPDX-License-Identifier: BSD-3-Clause
"""The unit's settings, which setup writes, and its state, which setup's follower reports."""

import contextlib
import ipaddress
import json
import os
import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path

SETTINGS = Path("/etc/copygate/shared/network.json")
RUN = Path("/run/copygate-network")
STATE = "state.json"
STATE_VALID_S = 4.0
_STATE_MAX = 4096


@dataclass(frozen=True, slots=True)
class End:
    """A machine's addresses on the LAN and on the second network."""

    address: str
    second: str

    def __post_init__(self) -> None:
        if len({ipaddress.ip_address(one).version for one in (self.address, self.second)}) > 1:
            raise ValueError(f"{self.address} and {self.second} are of different IP versions")


@dataclass(frozen=True, slots=True)
class Settings:
    own: End
    peers: tuple[End, ...]
    ports: tuple[int, ...]
    """The TCP ports of this machine, which its peers try on both networks."""
    key: str = field(repr=False)

    def encode(self) -> str:
        return json.dumps(asdict(self), indent=2) + "\n"


def read_settings(path: Path) -> Settings:
    """Raises OSError or ValueError."""
    data = json.loads(path.read_bytes())
    try:
        peers = tuple(End(**one) for one in data["peers"])
        return Settings(End(**data["own"]), peers, tuple(map(int, data["ports"])), str(data["key"]))
    except (KeyError, TypeError) as error:
        raise ValueError(f"{path} is invalid: {error}") from error


def write_state(folder: Path, second: str, obstacles: Mapping[str, str]) -> None:
    """`obstacles` is by each peer's second address, and empty for a link in use."""
    part = folder / f"{STATE}.part"
    part.write_text(json.dumps({"at_s": time.monotonic(), "second": second, "peers": obstacles}))
    part.replace(folder / STATE)


def read_state(folder: Path) -> tuple[str, dict[str, str]] | None:
    """None unless the unit runs. Root reads this, so it follows no link and waits for no pipe."""
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError, AttributeError):
        with os.fdopen(os.open(folder / STATE, os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            data = json.loads(file.read(_STATE_MAX))
        if time.monotonic() < data["at_s"] + STATE_VALID_S:
            return str(data["second"]), {key: str(one) for key, one in data["peers"].items()}
    return None
