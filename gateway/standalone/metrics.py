# SPDX-License-Identifier: BSD-3-Clause
"""The metrics of `copygate up`: the MDS's page has those of all that it runs."""

from functools import partial
from pathlib import Path
lazy from contextlib import AsyncExitStack

from gateway.rpc.endpoint import Endpoint, parse_endpoint
lazy from gateway.daemon.metrics import Page, fetch
lazy from gateway.daemon.run_folder import RunFolder
lazy from gateway.standalone.ready import Disk


def add_chunkservers(page: Page, disks: list[Disk]) -> None:
    """They tell theirs where they serve chunks. Those that others reach are asked themselves."""
    for number, disk in enumerate(disks, 1):
        endpoint = parse_endpoint(disk.address)
        if endpoint.is_unix:
            page.add(f"chunkserver {number}", partial(fetch, endpoint), chunkserver=str(number))


def add_nbd(page: Page, sockets: RunFolder, stack: AsyncExitStack) -> Endpoint:
    """Returns where the NBD server's IO core is to tell what it counts: a socket for us alone."""
    endpoint = sockets.endpoint("nbd.metrics")
    stack.callback(Path(endpoint.path).unlink, missing_ok=True)
    page.add("nbd", partial(fetch, endpoint))
    return endpoint
