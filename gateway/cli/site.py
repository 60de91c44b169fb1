# SPDX-License-Identifier: BSD-3-Clause
"""`copygate cluster stop` and `cluster start`."""

import click

from gateway.cli.app import PERIOD, App, pass_app
lazy from gateway.health import advice
lazy from gateway.health.pairs import shown
lazy from gateway.setup import site


@click.command()
@click.option(
    "--for", "seconds", type=PERIOD, default="1d", show_default=True,
    help="How long the stop raises no alert, up to 7d.",
)  # fmt: skip
@click.option(
    "--force", is_flag=True, help="Cut off the hosts, and stop although replicas are offline."
)
@pass_app
def stop(app: App, seconds: int, force: bool) -> None:
    """Stop the gateways and chunkservers of all machines.

    The command refuses while hosts use the cluster, and waits until all replicas are current. You
    can then turn the machines off in any order. etcd, the MDS and the web page keep running. The
    cluster starts again with `copygate cluster start`, or when one of its machines boots.

    After an interruption, repeat the command, or start the cluster. See `copygate manual shutdown`.
    """
    try:
        done = site.stop(app, seconds, force=force, notice=app.note)
    except KeyboardInterrupt:
        app.note(
            "the services that have stopped stay so; to undo that, run: copygate cluster start"
        )
        raise
    lines = [f"cut off: {one}" for one in done.disconnected]
    lines += [f"warning: {one}" for one in done.warnings]
    lines.append("The cluster is stopped, and its machines can be turned off.")
    lines.append(f"That raises no alert until {shown(done.until)}.")
    app.emit(done, lambda: click.echo("\n".join(lines)))


@click.command()
@pass_app
def start(app: App) -> int:
    """Start a cluster that was stopped, and wait for it.

    The exit status is 1 if the cluster is unavailable for another reason.
    """
    status = site.start(app, notice=app.note)
    app.emit(status, lambda: click.echo(f"state: {advice.headline(status)}"))
    return int(status.state == "unavailable")
