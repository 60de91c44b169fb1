# SPDX-License-Identifier: BSD-3-Clause
"""The entry point of the TLS relay, which only an NBD server starts."""

import signal
import sys
lazy import asyncio

from gateway.cli.app import fail, setup_log
from gateway.errors import CopygateError
lazy from gateway.nbd.relay import Relay
lazy from gateway.nbd.relay_settings import Settings


def main() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the server gets it too, and stops the relay
    line = sys.stdin.buffer.readline()
    if not line:
        return
    settings = Settings.decode(line)
    setup_log(settings.log_level)
    try:
        asyncio.run(_run(settings))
    except CopygateError as error:
        fail(error, as_json=False)


async def _run(settings: Settings) -> None:
    await Relay(settings).run()


if __name__ == "__main__":
    main()
