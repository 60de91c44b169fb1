# SPDX-License-Identifier: BSD-3-Clause
"""`copygate scrub`: has chunkservers check all their blocks now."""

from collections.abc import Sequence

import click

from gateway.base.results import to_json
from gateway.cli.app import App, pass_app, table
from gateway.cli.status import FAILING, show_bad_blocks, show_differences
from gateway.units import format_size
lazy from gateway.health import scrub as api


@click.command()
@click.argument("chunkserver", nargs=-1, type=click.IntRange(1))
@click.option(
    "--wait", is_flag=True,
    help="Wait for the scrub to finish. Exit with status 1 if there are bad blocks, if replicas "
    "differ or could not be compared, or if chunks were omitted.",
)  # fmt: skip
@pass_app
def scrub(app: App, chunkserver: tuple[int, ...], wait: bool) -> int:
    """Read and verify all blocks now, and compare their replicas.

    Each CHUNKSERVER is an ID. Without an ID, all chunkservers are scrubbed. The scrub reads at the
    rate set by --scrub-rate and yields to other I/O. Blocks written during the scrub are verified
    in the next pass. Run `copygate status` to see the progress and the results.
    """
    started = api.start(app, chunkserver or None)
    if not wait:
        names = ", ".join(map(str, started.chunkservers))
        text = f"scrub requested on chunkserver {names}; see: copygate status"
        app.emit(started, lambda: click.echo(text))
        return 0
    results = api.wait(app, started, notice=app.note)
    flat = [{"id": r.id, **to_json(r.scrub), "online": r.online} for r in results]
    app.emit({"request": started.request, "chunkservers": flat}, lambda: _show(results))
    return FAILING if any(_has_failed(r.scrub) for r in results) else 0


def _has_failed(scrub: api.Scrub) -> bool:
    incomplete = scrub.omitted_chunks or scrub.uncompared_copysets
    return bool(scrub.bad_blocks or scrub.differing_chunks or incomplete)


def _show(results: Sequence[api.ScrubResult]) -> None:
    rows = (
        (r.id, format_size(r.scrub.checked), format_size(r.scrub.skipped), r.scrub.bad_blocks)
        for r in results
    )
    table(("chunkserver", ">checked", ">skipped (written)", ">bad blocks"), rows, "no chunkservers")
    show_bad_blocks(r.scrub for r in results)
    show_differences(r.scrub for r in results)
    for result in results:
        if result.scrub.replaced_chunks:
            click.echo(
                f"chunkserver {result.id} replaced {result.scrub.replaced_chunks} chunks that "
                "differed from the majority of their replicas"
            )
        if result.scrub.uncompared_copysets:
            click.echo(
                f"chunkserver {result.id} has not compared {result.scrub.uncompared_copysets} "
                "copysets yet; it does so when all their replicas are online, current and upgraded"
            )
    incomplete = [r for r in results if r.scrub.omitted_chunks]
    for result in incomplete:
        click.echo(f"chunkserver {result.id} omitted {result.scrub.omitted_chunks} chunks")
    if incomplete:
        click.echo(
            "These chunks were not checked, or did not get the parity of their metadata.\n"
            "The usual causes are an unavailable copyset and a nearly full disk.\n"
            "Check `copygate status` and the chunkserver's log, and then scrub again."
        )
