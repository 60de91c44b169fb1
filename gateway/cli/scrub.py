# SPDX-License-Identifier: BSD-3-Clause
"""`copygate scrub`: has chunkservers check all their blocks now."""

from __future__ import annotations

import time
from typing import Any

import click

from gateway.cli.app import App, pass_app, table
from gateway.cli.cluster import Cluster, connect
from gateway.cli.status import FAILING, describe_scrub, show_bad
from gateway.units import format_size

POLL_S = 0.5


def _reports(cluster: Cluster, ids: list[int]) -> dict[int, dict[str, Any]]:
    """What the chunkservers said last; nothing for one that was not heard of. Takes those off `ids`
    that will never come back: others are in their places."""
    servers = {server.id: server for server in cluster.status().chunkservers}
    ids[:] = [i for i in ids if i in servers and servers[i].address]
    return {
        i: describe_scrub(servers[i].scrub) | {"online": servers[i].online}
        for i in ids
        if servers[i].HasField("scrub")
    }


def _complete(report: dict[str, Any] | None, request: int) -> bool:
    return report is not None and (report["completed_request"] or 0) >= request


def _wait(app: App, cluster: Cluster, ids: list[int], request: int) -> dict[int, dict[str, Any]]:
    told: set[int] = set()
    while True:
        reports = _reports(cluster, ids)
        waiting = [i for i in ids if not _complete(reports.get(i), request)]
        if not waiting:
            return reports
        for i in waiting:
            if i in reports and not reports[i]["online"] and i not in told:
                told.add(i)
                app.note(f"chunkserver {i} is offline; its scrub resumes when it is back online")
        time.sleep(POLL_S)


def _show(reports: dict[int, dict[str, Any]]) -> None:
    table(
        ("chunkserver", ">checked", ">skipped (written)", ">bad blocks"),
        [
            (
                i,
                format_size(report["checked"]),
                format_size(report["skipped"]),
                report["bad_blocks"],
            )
            for i, report in reports.items()
        ],
        "no chunkservers",
    )
    show_bad(reports.values())


@click.command()
@click.argument("chunkserver", nargs=-1, type=click.IntRange(1))
@click.option(
    "--wait", is_flag=True,
    help="Wait for the scrub to finish. Exit with status 1 if there are bad blocks.",
)  # fmt: skip
@pass_app
def scrub(app: App, chunkserver: tuple[int, ...], wait: bool) -> int:
    """Read and verify all blocks now.

    Each CHUNKSERVER is an ID. Without an ID, all chunkservers are scrubbed. The scrub reads at the
    rate set by --scrub-rate and yields to other I/O. Blocks written during the scrub are verified
    in the next pass. Run `copygate status` to see the progress and the results.
    """
    with connect(app) as cluster:
        asked = cluster.start_scrub(chunkserver)
        ids = list(asked.chunkserver_ids)
        if not wait:
            names = ", ".join(map(str, ids))
            app.emit(
                {"request": asked.request, "chunkservers": ids},
                lambda: click.echo(f"scrub requested on chunkserver {names}; see: copygate status"),
            )
            return 0
        reports = _wait(app, cluster, ids, asked.request)
    data = [{"id": i} | report for i, report in reports.items()]
    app.emit({"request": asked.request, "chunkservers": data}, lambda: _show(reports))
    return FAILING if any(report["bad_blocks"] for report in reports.values()) else 0
