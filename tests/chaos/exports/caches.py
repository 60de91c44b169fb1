# SPDX-License-Identifier: BSD-3-Clause
"""Which hosts may have cached a volume's data, and have since missed another writer's write."""


class Caches:
    """Both maps are by volume and host. True means certainly, and False possibly."""

    def __init__(self):
        self._users = {}  # they have not logged out
        self._outdated = {}

    def is_outdated(self, uid, host):
        return self._outdated.get((uid, host), False)

    def may_be_outdated(self, uid, host):
        return (uid, host) in self._outdated

    def log_in(self, target, host):
        for lun in target.luns.values():
            self._users.setdefault((lun.uid, host), False)

    def log_out(self, target, host):
        """A read-only LUN ignores it. An outdated host may log in again before every gateway has
        heard of its logout, so only its next write shows that it is admitted."""
        for key in [(lun.uid, host) for lun in target.luns.values() if not lun.read_only]:
            self._users.pop(key, None)
            if key in self._outdated:
                self._outdated[key] = False

    def write(self, uid, host, *, is_exclusive):
        self._users[uid, host] = True
        self._outdated.pop((uid, host), None)
        if is_exclusive:
            self.displace(uid, host)

    def displace(self, uid, writer):
        """`writer` is None for another front end."""
        for key, is_certain in self._users.items():
            if key[0] == uid and key[1] != writer:
                self._outdated[key] = is_certain or self.is_outdated(*key)

    def doubt(self, uid):
        """The volume is no writable LUN now, so its hosts may have been forgotten."""
        for known in (self._users, self._outdated):
            known.update({key: False for key in known if key[0] == uid})
