# SPDX-License-Identifier: BSD-3-Clause
"""The options of the nbdkit plugin; csrc/frontends/nbdkit_options.c takes the same ones."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from pathlib import Path

from gateway import textfile
from gateway.config.client import DEFAULT_OWNER, Settings, complete
from gateway.daemon.run_folder import asked_mds
from gateway.errors import ConfigError

NAME_MAX = 4096
PASSWORD_MAX = textfile.SECRET_MAX
TIMEOUT_MAX_S = 3600
HELP = """\
volume=NAME          Volume to serve (default: the client's export name).
default=NAME         Without volume=: volume to serve for an empty export name.
mds=HOST:PORT[,...]  Metadata servers (default: as for the copygate command).
identity=DIR|none    Identity for TLS (default: as for the copygate command).
owner=NAME           Owner of the volume (default: as for the copygate command).
password-file=FILE   File with the password for owner=root.
shared=BOOL          Write without fencing other writers (default: no).
timeout=SECONDS      Time a request waits for the cluster (default: forever).
"""
_TRUE = {"1", "true", "t", "yes", "y", "on"}
_FALSE = {"0", "false", "f", "no", "n", "off"}


def _volume_name(key: str, value: str) -> str:
    if not value.strip("/"):
        raise ConfigError(
            f"{key}={value} is not a volume name: use a name from `copygate volume list`, "
            f"or omit {key}= to let the client select a volume by export name"
        )
    if len(value.encode(errors="surrogateescape")) > NAME_MAX:
        raise ConfigError(f"{key}= is too long: a volume name has at most {NAME_MAX} bytes")
    return value


@dataclass
class Options:
    """What nbdkit's command line says. ``set`` takes one key=value, ``complete`` ends it."""

    volume: str | None = None
    """None: the client's export name chooses."""
    default: str | None = None
    """For clients that give no export name."""
    mds: str = ""
    """Never empty after ``complete``."""
    owner: str = DEFAULT_OWNER
    password: str | None = field(default=None, repr=False)
    shared: bool = False
    timeout_s: float = math.inf
    identity: str | None = field(default=None, kw_only=True)
    """An absolute path or "none". None: the core's default."""
    mds_grpc: str | None = field(default=None, kw_only=True)
    """Where the certificate is renewed. None: beside ``mds``."""
    _given: set[str] = field(default_factory=set, repr=False)

    def set(self, key: str, value: str) -> None:
        """Takes one option. Raises ConfigError, which names the option, the value and the mend."""
        setters = {
            "volume": self._set_volume,
            "default": self._set_default,
            "mds": self._set_mds,
            "identity": self._set_identity,
            "owner": self._set_owner,
            "password-file": self._set_password_file,
            "shared": self._set_shared,
            "timeout": self._set_timeout,
        }
        if key == "readonly":
            raise ConfigError(
                f"readonly={value} is not an option: run nbdkit with -r to serve read-only"
            )
        if key not in setters:
            raise ConfigError(
                f"unknown option {key}=: valid options are volume=, default=, mds=, "
                "owner=, password-file=, shared=, timeout= and identity="
            )
        if key in self._given:
            raise ConfigError(f"{key}= is given twice: give it once")
        setters[key](value)
        self._given.add(key)

    def complete(self) -> None:
        """Fills in what was not given, and checks what depends on two options. Raises a
        CopygateError."""
        found = complete(Settings(self.mds or None, None, self.owner, self.identity))
        self.owner, self.identity, self.mds_grpc = found.owner, found.identity, found.mds_grpc
        if self.password is not None and self.owner != "root":
            raise ConfigError(
                "password-file= requires owner=root, because other owners have no password: add "
                "owner=root or omit password-file="
            )
        if self.password is None:
            self.password = found.root_password()
        if self.volume is not None and self.default is not None:
            raise ConfigError("default= cannot be combined with volume=: omit one of them")
        self.mds = asked_mds(found.mds, self.identity, self.mds_grpc)

    def _set_volume(self, value: str) -> None:
        self.volume = _volume_name("volume", value)

    def _set_default(self, value: str) -> None:
        self.default = _volume_name("default", value)

    def _set_mds(self, value: str) -> None:
        if not value:
            raise ConfigError(
                "mds= is empty: specify the metadata servers as HOST:PORT[,HOST:PORT...], for "
                "example mds=127.0.0.1:6700"
            )
        self.mds = value

    def _set_identity(self, value: str) -> None:
        if not value:
            raise ConfigError(
                "identity= is empty: specify an identity directory, or none for plain TCP"
            )
        # nbdkit changes to the root directory before it serves.
        self.identity = value if value == "none" else str(Path(value).absolute())

    def _set_owner(self, value: str) -> None:
        if not value:
            raise ConfigError(
                "owner= is empty: specify the volume's owner, or omit owner= to use `copygate`"
            )
        self.owner = value

    def _set_password_file(self, value: str) -> None:
        self.password = textfile.read_secret(value, f"password-file={value}")

    def _set_shared(self, value: str) -> None:
        if value.lower() not in _TRUE | _FALSE:
            raise ConfigError(f"invalid shared={value}: use shared=yes or shared=no")
        self.shared = value.lower() in _TRUE

    def _set_timeout(self, value: str) -> None:
        if value == "forever":
            self.timeout_s = math.inf
            return
        digits = value.isascii() and value.isdigit() and len(value) <= 9
        if not digits or not 1 <= int(value) <= TIMEOUT_MAX_S:
            raise ConfigError(
                f"invalid timeout={value}: use whole seconds between 1 and "
                f"{TIMEOUT_MAX_S}, or forever"
            )
        self.timeout_s = int(value)
