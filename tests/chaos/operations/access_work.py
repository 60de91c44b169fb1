# SPDX-License-Identifier: BSD-3-Clause
"""iSCSI exports and users."""

import time

import copygate

from chaos.operations.admin import Busy
from chaos.operations.content import ProblemError
from chaos.operations.volume_work import any_volume


def iscsi(admin, volume=None):
    """Exports a volume for a moment, and reads it through the gateway."""
    volumes = [volume] if volume else admin.model.all_volumes()
    volume = admin.model.choose(admin.random, volumes, lambda volume: not volume.held)
    block_size = admin.random.choice((512, 4096))
    with admin.model.claim("name", volume), volume.exported, volume.history.watch() as window:
        try:
            iqn = admin.do(
                "site.exports.create", volume, block_size=block_size, busy=Busy.TEMPORARY
            ).iqn
            time.sleep(admin.random.random())
            exports = []

            def missing():
                listed = admin.do("site.exports.list")
                exports[:] = [export for export in listed.exports if export.iqn == iqn]
                return listed.mds_problem

            admin.site.until(missing, "the list of exports")
            ((lun,), (gateway,)) = exports[0].luns, exports[0].gateways
            if lun.block_size != block_size:
                raise ProblemError(f"expected blocks of {block_size} bytes: {lun}")
            url = f"iscsi://{gateway.portals[0]}/{iqn}/{lun.lun}"
            window.check_read(admin.do("read_lun", url), url)
        finally:
            admin.do("site.exports.delete", volume)


def users(admin):
    """A user reads its volume and no other, until it loses access in one of three ways."""
    volume = any_volume(admin)
    with admin.model.claim("name", volume):
        _use_as_user(admin, volume)


def _use_as_user(admin, volume):
    name = admin.model.name("user")
    identity = str(admin.site.identity(name))
    admin.do("site.users.create", name, read=[volume.name], done=copygate.ExistsError)
    try:
        admin.do("site.users.rotate", name, output=identity)
        admin.do("site.users.disable", name)
        admin.do("site.users.enable", name)
        with volume.history.watch() as window:
            window.check_read(admin.do("read_as", identity, volume), volume.name)
        _await_refusal(admin, identity, "probe-default")
        match admin.random.choice(("disable", "rotate", "change")):
            case "change":
                admin.do(
                    "site.users.change", name, remove=[volume.name],
                    done=(copygate.NotFoundError, copygate.InvalidArgumentError),
                )  # fmt: skip
            case how:
                admin.do(f"site.users.{how}", name)
        _await_refusal(admin, identity, volume.name)
    finally:
        admin.do("site.users.delete", name, done=copygate.NotFoundError)


def _await_refusal(admin, identity, name):
    def unanswered():
        answer = admin.once("read_as", identity, name)
        if not isinstance(answer, type):
            raise ProblemError(f"{identity} can read {name}")
        return answer is not copygate.AccessError and answer

    admin.site.until(unanswered, f"the refusal of {identity}")


OPERATIONS = {"iscsi": (iscsi, 3), "users": (users, 2)}
