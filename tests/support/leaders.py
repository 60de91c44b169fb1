# SPDX-License-Identifier: BSD-3-Clause
"""Reads go to the leaders, so a test that wants to read a certain replica makes it the leader."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from gateway.api.copysets import Copyset, Copysets
from gateway.base.session import Session
from support.waiting import wait_until


def lead_from(session: Session, choose: Callable[[Copyset], int]) -> None:
    """Makes the chosen chunkserver lead each copyset, once it has caught up. Pause the balancing
    and the load first."""
    copysets = Copysets(session)

    def transfer(name: str) -> None:
        def leads() -> bool:
            copyset = copysets.get(name)
            if copyset.state != "healthy" or any(member.behind for member in copyset.members):
                return False
            copysets.transfer_leader(name, choose(copyset))
            return True

        wait_until(leads, f"another leader of {name}", interval=0.05)

    names = [copyset.copyset for copyset in copysets.list()]
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(transfer, names))
