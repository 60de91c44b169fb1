# SPDX-License-Identifier: BSD-3-Clause
"""`copygate volume locate`: which chunk has a byte of a volume, and who has its replicas."""

import click

from gateway.cli.app import SIZE, VOLUME, App, pairs, pass_app
lazy from gateway.api.volumes import Volumes


@click.command()
@click.argument("name", type=VOLUME)
@click.argument("offset", type=SIZE)
@pass_app
def locate(app: App, name: str, offset: int) -> None:
    """Show the chunk and chunkservers for a volume offset.

    The command shows which chunk contains the byte at OFFSET, and which chunkservers store that
    chunk.
    """
    found = Volumes(app).locate(name, offset)

    def human() -> None:
        if found.copyset is None:
            click.echo("no chunk is allocated at this offset: its segment has not been written")
            return
        members = ", ".join(
            f"{m.chunkserver} ({m.role}{'' if m.online else ', offline'}) in {m.zone}"
            for m in found.copyset.members
        )
        chunk = f"{found.chunk}, at byte {found.chunk_offset}"
        pairs([("chunk", chunk), ("copyset", found.copyset.copyset), ("chunkservers", members)])

    app.emit(found, human)
