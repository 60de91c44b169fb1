# SPDX-License-Identifier: BSD-3-Clause
"""The web server of `copygate up`: a child process, so that pages do not delay the MDS."""

import asyncio
import contextlib
import os
import sys
from dataclasses import replace

from gateway.api.logins import LINK_S, Logins
from gateway.base.session import Session
from gateway.client.mds import MdsClient
from gateway.daemon.child import Launch, Supervisor, relay_log
from gateway.security.identity import NONE
from gateway.standalone.plan import Plan
from gateway.standalone.ready import Ready
from gateway.web.settings import READY

STOP_TIMEOUT_S = 30.0


async def serve_web(
    session: Session, plan: Plan, ready: Ready, stack: contextlib.AsyncExitStack
) -> Ready:
    """Starts the server, and adds its URL and a login link to `ready`."""
    words = [sys.executable, "-P", "-m", "gateway.cli.main"]
    words += ["--config", str(plan.config or os.devnull), "web", "--child"]
    options = {
        "mds": session.mds,
        "mds-grpc": session.grpc_address,
        "owner": session.owner,
        "identity": session.identity,
        "log-level": plan.log_level,
        "listen": plan.web,
        "nbd-uri": ready.nbd_of_name,
        "run-dir": plan.run_folder,
    }
    words += [f"--{name}={value}" for name, value in options.items() if value]
    leash, hold = os.pipe()
    stack.callback(os.close, leash)
    stack.callback(os.close, hold)
    url: asyncio.Future[str] = asyncio.get_running_loop().create_future()

    def relay(line: str) -> None:
        if line.startswith(READY) and not url.done():
            url.set_result(line.removeprefix(READY))
        else:
            relay_log("web", line)

    async def serves(_: object) -> None:
        await url

    supervisor = Supervisor(
        "the web server",
        launch=lambda: Launch(words, os.environ, stdin=leash),
        ready=serves,
        relay=relay,
        stop_timeout_s=STOP_TIMEOUT_S,
    )
    await supervisor.start()
    stack.push_async_callback(supervisor.stop)
    if _prints_to_journal():
        return replace(ready, web=url.result())
    async with MdsClient(session.grpc_address, identity=NONE) as client:
        logins = Logins(replace(session, identity=NONE).through(client))
        login = await asyncio.to_thread(logins.create, "link", LINK_S)
    return replace(ready, web=url.result(), web_login=login.link(url.result()))


def _prints_to_journal() -> bool:
    """See JOURNAL_STREAM in systemd.exec(5). A link must not reach a log."""
    output = os.fstat(1)
    return os.environ.get("JOURNAL_STREAM") == f"{output.st_dev}:{output.st_ino}"
