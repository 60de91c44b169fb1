# SPDX-License-Identifier: BSD-3-Clause
"""`copygate volume link` and `unlink`."""

import click

from gateway.cli.app import VOLUME, App, pass_app
from gateway.units import format_size
lazy from gateway.api.volumes import Volumes
lazy from gateway.volumes.names import volume_path


@click.command()
@click.argument("name")
@click.argument("image")
@click.option(
    "--ceph-user", metavar="ID", default="admin", show_default=True,
    help="Ceph user with which this command and the gateways open the image. A volume that is "
    "linked again keeps its user by default.",
)  # fmt: skip
@click.option(
    "--replace", is_flag=True,
    help="Give the existing linked volume NAME the content of IMAGE.",
)  # fmt: skip
@pass_app
def link(app: App, name: str, image: str, ceph_user: str, replace: bool) -> None:
    """Serve a Ceph RBD image as a volume.

    IMAGE is rbd:POOL[/NAMESPACE]/IMAGE[@SNAPSHOT]. No data is copied. The image must have the
    exclusive-lock feature and no other client. A link to a snapshot is read-only.

    This machine and every gateway need librbd, the user's keyring, and /etc/ceph/ceph.conf or
    CEPH_CONF. Use `rbd` to resize, snapshot or clone the image.

    Repeat the command to point a volume that is not open at a migrated or replaced image. It keeps
    its UUID, serial number, exports, limits and reservations. This requires --replace, unless the
    old image is gone and the new one has the same name.
    """
    source = click.get_current_context().get_parameter_source("ceph_user")
    user = {} if source is click.core.ParameterSource.DEFAULT else {"ceph_user": ceph_user}
    made = Volumes(app).link(name, image, replace=replace, **user)
    app.emit(made, lambda: click.echo(f"{made.path} linked to {image} ({format_size(made.size)})"))


@click.command()
@click.argument("name", type=VOLUME)
@click.option(
    "--force", is_flag=True,
    help="Unlink even if that gateway cannot be fenced, because Ceph or the image is gone.",
)  # fmt: skip
@pass_app
def unlink(app: App, name: str, force: bool) -> None:
    """Remove a linked volume and keep its Ceph image.

    The volume must not be open or exported. Its limits, reservations and serial number are lost;
    `copygate volume delete` keeps them in the recycle bin.

    A gateway that has crashed or frozen with the volume open is fenced first, which requires
    access to Ceph.
    """
    Volumes(app).unlink(name, force=force, notice=lambda text: click.echo(text, err=True))
    path = volume_path(name)
    app.emit({"path": path}, lambda: click.echo(f"{path} unlinked; its image was not deleted"))
