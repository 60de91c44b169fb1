# SPDX-License-Identifier: BSD-3-Clause
"""`copygate topology`: pools and servers as a TOML file."""

import sys
import tomllib
from pathlib import Path

import click

from gateway.cli.app import App, pass_app
lazy from gateway.api import topology as api

DIFFERENT = 1

EXAMPLE = """\b
[[pool]]
name = "fast"
replicas = 3             # for a new pool; later: copygate pool set
copysets = 30            # average number per chunkserver
scatter-width = 20       # peers that help to rebuild a lost chunkserver
\b
[[server]]
name = "node1"           # the chunkservers' --server, or their address
zone = "rack-a"          # a zone holds at most one replica of a chunk
pool = "default"
\b
[[server.disk]]          # a disk in another pool or zone than its server
data = "/srv/nvme0"
pool = "fast"
"""

FILE = click.argument("file", type=click.Path(path_type=Path, allow_dash=True))


@click.group(epilog=f"Example file (only the names are required):\n\n{EXAMPLE}")
def topology() -> None:
    """Declare pools, zones and servers in a file.

    A chunkserver that the file does not cover is placed according to its own options. Anything that
    the file does not name stays unchanged.
    """


@topology.command("show")
@pass_app
def show(app: App) -> None:
    """Print the current topology as a file to edit."""
    text = api.current(app)
    app.emit(tomllib.loads(text), lambda: click.echo(text, nl=False))


@topology.command("diff")
@FILE
@pass_app
def diff(app: App, file: Path) -> int:
    """Show what applying a topology file would change.

    The exit status is 1 if there are differences.
    """
    result = api.apply(app, sys.stdin.buffer if str(file) == "-" else file, dry_run=True)
    app.emit(result, lambda: _show(result, "would apply these changes:", "no differences"))
    return DIFFERENT if result.changes else 0


@topology.command("apply")
@FILE
@pass_app
def apply(app: App, file: Path) -> None:
    """Apply the topology declared in a file.

    Applying the same FILE again changes nothing.
    """
    result = api.apply(app, sys.stdin.buffer if str(file) == "-" else file)
    app.emit(result, lambda: _show(result, "applied these changes:", "no changes needed"))


def _show(result: api.TopologyChanges, heading: str, none: str) -> None:
    click.echo("\n  ".join([heading, *result.changes]) if result.changes else none)
    for warning in result.warnings:
        click.echo(f"warning: {warning}", err=True)
