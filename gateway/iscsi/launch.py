# SPDX-License-Identifier: BSD-3-Clause
"""How a tgtd is started: its program, module, command line and environment."""

import os
import shutil
from pathlib import Path

from gateway import filestat
from gateway.daemon.child import IO_METRICS, package_folder
from gateway.errors import ConfigError
from gateway.iscsi import discovery, handover
from gateway.rpc.endpoint import Endpoint

MODULE = "bs_copygate.so"
TGTD_MODULES = Path("/usr/lib/tgt/backing-store")
# The module replaces this portal's socket with the one for `handover`.
FIRST_PORTAL = "127.0.0.1:0"


def find_tgtd() -> str:
    """The program. Raises ConfigError when it is not installed."""
    found = shutil.which("tgtd", path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")
    if found is None:
        raise ConfigError(
            "tgtd is not installed", hint="install the package copygate-tgt, or with pip only tgt"
        )
    return found


def find_module() -> Path:
    """The backing store to load. It is loaded by us also where tgtd looks by itself: only then does
    it see to tgtd's connections as well (csrc/frontends/tgt/tgtd/keepalive.c)."""
    named = os.environ.get("COPYGATE_TGT_MODULE")
    if named:
        path = Path(named).absolute()
        if not filestat.is_file(path):
            raise ConfigError(
                "COPYGATE_TGT_MODULE does not point to a file", context={"file": named}
            )
        return _loadable(path)
    path = package_folder() / "iscsi" / MODULE
    if filestat.is_file(path):
        return _loadable(path.absolute())
    if filestat.is_file(TGTD_MODULES / MODULE):
        return TGTD_MODULES / MODULE
    raise ConfigError(
        "the backing store module for tgtd is missing",
        context={"file": path},
        hint="install the package copygate-tgt, or run `make build` in a checkout",
    )


def _loadable(path: Path) -> Path:
    if any(separator in str(path) for separator in " :"):
        raise ConfigError(
            "the path of tgtd's backing store module contains a space or a colon",
            context={"file": path},
            hint="install Copygate in another path; the dynamic loader treats both as separators",
        )
    return path


def launch_command(folder: Path) -> list[str]:
    """The command line of a tgtd that has its files in `folder`.

    The kernel ends it with us (setpriv --pdeathsig), whatever ends us; its pid is in `folder`
    before it runs, and its words name that file.
    """
    pidfile = folder / "tgtd.pid"
    command = [
        *("/bin/sh", "-c", 'umask 077; echo $$ >"$1"; shift; exec "$@"', "tgtd-launch"),
        *(str(pidfile), "setpriv", "--pdeathsig", "KILL"),
    ]
    # Not in our own environment: the shell and setpriv could not load it.
    preload = ":".join(filter(None, (os.environ.get("LD_PRELOAD"), str(find_module()))))
    command += ["env", f"LD_PRELOAD={preload}"]
    tgtd = [find_tgtd(), "-f", "-C", "1", "-p", str(pidfile), "--iscsi", f"portal={FIRST_PORTAL}"]
    return [*command, *tgtd]


def environment(folder: Path) -> dict[str, str]:
    """The environment of tgtd: without what a service manager tells us alone."""
    ours = ("LISTEN_", "NOTIFY_SOCKET", "WATCHDOG_", "LD_PRELOAD")
    kept = {key: value for key, value in os.environ.items() if not key.startswith(ours)}
    return kept | {
        "TGT_IPC_SOCKET": str(folder / "tgtd"),
        discovery.VARIABLE: str(folder.parent / discovery.FILE),
        handover.VARIABLE: str(handover.socket_path(folder)),
        IO_METRICS: str(metrics_endpoint(folder)),
    }


def metrics_endpoint(folder: Path) -> Endpoint:
    """Where the tgtd of a folder tells what it counts of its volumes."""
    return Endpoint(path=str(folder / "metrics"))
