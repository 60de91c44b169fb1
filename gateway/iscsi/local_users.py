# SPDX-License-Identifier: BSD-3-Clause
"""Which users of this machine may log in to a loopback portal without a secret.

The methods block: the kernel's table of sockets can be long, and a user database can be remote.
"""

import contextlib
import os
import pwd
import stat

from gateway.daemon import run_folder
from gateway.iscsi import addresses


class LocalUsers:
    """Root, the gateway's user, and the users who may use the sockets of the cluster `mds`."""

    def __init__(self, mds: str = "") -> None:
        self._mds = mds
        self._sockets: list[os.stat_result] = []

    def learn(self) -> None:
        """Call it while the MDS runs. Its sockets go when it stops, but logins must continue."""
        found = []
        for path in run_folder.mds_sockets(self._mds):
            with contextlib.suppress(OSError):
                found.append(path.stat())
        self._sockets = found or self._sockets

    def refusal(self, own: tuple[str, int], peer: tuple[str, int]) -> str | None:
        """Why the user at the other end of a connection is not admitted. None if it is."""
        uid = addresses.peer_uid(own, peer)
        if uid in (0, os.geteuid(), *(one.st_uid for one in self._sockets)):
            return None
        if uid is None:
            return "its user is not known, and the export has no CHAP secret; set one with --chap"
        groups = {one.st_gid for one in self._sockets if one.st_mode & stat.S_IWGRP}
        name = str(uid)
        with contextlib.suppress(KeyError):
            user = pwd.getpwuid(uid)
            name = user.pw_name
            if groups.intersection(os.getgrouplist(name, user.pw_gid)):
                return None
        return (
            f"the local user {name} may not use the cluster; "
            "add the user to the cluster's group, or give the export a secret with --chap"
        )
