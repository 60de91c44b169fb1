# SPDX-License-Identifier: BSD-3-Clause
"""The rule that chooses the cluster and credentials of the libraries and the nbdkit plugin.

Each setting comes from the caller, else from its environment variable, else from ``[client]`` in
the configuration file, as it does for a command. csrc/volume/settings.c has the same rule, and
tests/interop/test_cluster_choice.py checks that they agree.
"""

import logging
import os
from collections.abc import Mapping
from dataclasses import dataclass, fields
from pathlib import Path

from gateway import config
from gateway.errors import ConfigError
from gateway.textfile import PASSWORD_VARIABLE, read_secret

log = logging.getLogger(__name__)


class _Default(str):
    """The default of an argument, which `is` tells from the same text given by the caller."""

    __slots__ = ()


DEFAULT_OWNER: str = _Default("copygate")


@dataclass(frozen=True, slots=True)
class Settings:
    """None: not set."""

    mds: str | None = None
    """None after `complete`: the cluster on this machine."""
    mds_grpc: str | None = None
    owner: str = DEFAULT_OWNER
    identity: str | None = None
    root_password_file: Path | None = None

    def root_password(self) -> str | None:
        """The password from its file or variable, if the owner is root."""
        if self.owner != "root":
            return None
        if self.root_password_file is None:
            return os.environ.get(PASSWORD_VARIABLE)
        return read_secret(self.root_password_file, "the root password file")


def complete(given: Settings) -> Settings:
    """Fills in what is not set. Raises ConfigError if the configuration file is unusable, unless
    the caller or the environment names the cluster."""
    variables = _variables()
    try:
        configured = _configured()
    except ConfigError as error:
        if given.mds is None and "mds" not in variables:
            raise
        log.warning("%s", error)
        configured = {}
    inherited = configured | variables
    mds = inherited.get("mds") if given.mds is None else given.mds
    owner = inherited.get("owner", "copygate") if given.owner is DEFAULT_OWNER else given.owner
    identity, password_file = given.identity, given.root_password_file
    if identity is None and (identity := inherited.get("identity")) not in (None, "none"):
        identity = str(Path(os.path.expanduser(identity)).absolute())  # noqa: PTH111 - never raises
    if password_file is None and owner == "root" and "root_password_file" in inherited:
        password_file = Path(inherited["root_password_file"]).absolute()
    grpc = given.mds_grpc or inherited_grpc(mds, configured)
    return Settings(mds, grpc, owner, identity, password_file)


def inherited_grpc(mds: str | None, configured: Mapping[str, str]) -> str | None:
    """The gRPC address of the environment or of the table `configured`.

    It belongs to the `mds` beside it, and is skipped if that has been overridden. Otherwise data
    would go to one cluster and management calls to another.
    """
    for source in (_variables(), configured):
        if source.get("mds_grpc") and source.get("mds", mds) == mds:
            return source["mds_grpc"]
    return None


def _variables() -> dict[str, str]:
    names = {one.name: f"{config.ENV_PREFIX}_{one.name.upper()}" for one in fields(Settings)}
    return {key: value for key, name in names.items() if (value := os.environ.get(name))}


def _configured() -> dict[str, str]:
    path = Path(named) if (named := os.environ.get("COPYGATE_CONFIG")) else config.find_file()
    table = config.load(path).get("client", {}) if path else {}
    for key in ("mds", "identity"):
        if table.get(key) == "":
            raise ConfigError(
                f"'{key}' in [client] is empty", context={"file": path}, hint="set or remove it"
            )
    return table
