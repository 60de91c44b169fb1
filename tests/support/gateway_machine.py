# SPDX-License-Identifier: BSD-3-Clause
"""An iSCSI gateway with a host name and a network of its own, where port 3260 is free."""

from chaos.network import Namespace

from support.iscsi_service import PREFIX, READY
from support.libiscsi import Session
from support.process import Daemon, says
from support.tools import CLEAN_ENV, COPYGATE, run

TARGET = f"{PREFIX}:sql"


class GatewayMachine:
    """`addresses` are further ones with a link, such as "10.1.0.1/16"."""

    def __init__(self, up, number, run_dir, addresses=()):
        self.space, self.portal = Namespace(), f"10.213.72.{number}:3260"
        for command in (
            "link set lo up",
            "link add lan type veth peer name unplugged",
            *(f"address add {one} dev lan" for one in (f"10.213.72.{number}/24", *addresses)),
            "link set lan up",
            "link set unplugged up",
            "link add idle type veth peer name idle2",
            "address add 10.0.0.1/24 dev idle",
        ):
            run(*self.space.argv(["ip", *command.split()]))
        log = up.folder / f"gate{number}.log"
        argv = ["unshare", "--uts", "sh", "-c", f'hostname host{number} && exec "$@"', "-"]
        argv += [COPYGATE, "--mds", up.ready["mds"], "iscsi", "serve"]
        argv += ["--gateway", f"gate{number}", "--run-dir", str(run_dir)]
        self.daemon = Daemon(
            log.stem, self.space.argv(argv), log, lambda: says(log, READY), env=CLEAN_ENV
        )

    def __enter__(self):
        self.daemon.start()
        return self

    def __exit__(self, *_):
        self.daemon.stop()
        self.space.close()

    def log_in(self, secret, user="initiator", **options):
        session = self.space.run(
            lambda: Session(self.portal, TARGET, chap=(user, secret), **options)
        )
        session.clear_attentions()
        return session
