# SPDX-License-Identifier: BSD-3-Clause
"""`copygate volume link` and `unlink`."""

from __future__ import annotations

import click

from gateway.api.volumes import Volumes
from gateway.cli.app import App, pass_app
from gateway.units import format_size


@click.command()
@click.argument("name")
@click.argument("image")
@click.option(
    "--ceph-user", metavar="ID", default="admin", show_default=True,
    help="Ceph user with which this command and the gateways open the image.",
)  # fmt: skip
@pass_app
def link(app: App, name: str, image: str, ceph_user: str) -> None:
    """Serve a Ceph RBD image as a volume.

    IMAGE is rbd:POOL[/NAMESPACE]/IMAGE[@SNAPSHOT]. No data is copied. The image must have the
    exclusive-lock feature and no other client. A link to a snapshot is read-only.

    This machine and every gateway need librbd, the user's keyring, and /etc/ceph/ceph.conf or
    CEPH_CONF. Use `rbd` to resize, snapshot or clone the image.
    """
    made = Volumes(app).link(name, image, ceph_user=ceph_user)
    app.emit(made, lambda: click.echo(f"{made.path} linked to {image} ({format_size(made.size)})"))
