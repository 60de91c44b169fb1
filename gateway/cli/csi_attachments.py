# SPDX-License-Identifier: BSD-3-Clause
"""`copygate csi attachment`: the nodes that the CSI driver allows to use each volume."""

import click

from gateway.cli.app import VOLUME, App, pass_app, table
lazy from gateway.csi.attachments import Attachments

DIRECTORY = click.option(
    "--directory", metavar="PATH",
    help="The driver's directory, as in the chart's values (default: kubernetes).",
)  # fmt: skip


@click.group("attachment")
def attachment() -> None:
    """List and withdraw the attachments of volumes to nodes."""


@attachment.command("list")
@click.option("--node", metavar="NAME", help="List only the attachments to this node.")
@DIRECTORY
@pass_app
def list_attachments(app: App, *, node: str | None, directory: str | None) -> None:
    """List the volumes that are attached to Kubernetes nodes."""
    found = [one for one in _attachments(app, directory).list() if node in (None, one.node)]
    rows = (
        (one.volume, one.node, "read-only" if one.read_only else "read-write", one.state)
        for one in found
    )
    app.emit(found, lambda: table(("volume", "node", "access", "state"), rows, "no attachments"))


@attachment.command("withdraw")
@click.argument("volume", type=VOLUME, required=False)
@click.option("--node", metavar="NAME", required=True, help="The node that loses the attachment.")
@click.option("--all", "everything", is_flag=True, help="Withdraw all volumes from the node.")
@DIRECTORY
@click.option("--yes", "-y", is_flag=True, help="Do not prompt for confirmation.")
@pass_app
def withdraw(
    app: App, *, volume: str | None, node: str, everything: bool, directory: str | None, yes: bool
) -> None:
    """Withdraw a volume from a node, and fence that node.

    Use this for an attachment that Kubernetes no longer knows, for example after the Kubernetes
    cluster was rebuilt. If the node still uses the volume, its writes fail, and data that it has
    not synced is lost. After an interruption, run the command again.
    """
    if everything == (volume is not None):
        raise click.UsageError("give either VOLUME or --all")
    attachments = _attachments(app, directory)
    found = attachments.find(node, volume)
    if not yes:
        app.confirm(f"Fence {node} from {', '.join(one.volume for one in found)}?")
    for one in found:
        attachments.withdraw(one)
        app.note(f"withdrew {one.volume} from {node}")
    app.emit({"node": node, "volumes": [one.volume for one in found]}, lambda: None)


def _attachments(app: App, directory: str | None) -> Attachments:
    """Without a directory, uses that of `copygate csi`."""
    context = click.get_current_context()
    while directory is None and context.parent is not None:
        context = context.parent
        directory = context.params.get("directory")
    return Attachments(app, directory or "")
