# SPDX-License-Identifier: BSD-3-Clause
"""`copygate completion SHELL`: prints what makes the shell complete our commands."""

import contextlib
import threading
from collections.abc import Iterator

import click
from click.shell_completion import get_completion_class

from gateway.errors import CopygateError
lazy from gateway.base.session import Session
lazy from gateway.config.client import Settings, complete
lazy from gateway.library.filesystems import FileSystems
lazy from gateway.volumes.names import matching_names

PATIENCE_S = 1.0


def names(ctx: click.Context, incomplete: str, *, of: str) -> list[str]:
    """The names of volumes that begin so, or of "snapshot"s or "file system"s, for the shell; none
    if the store does not answer at once."""
    given = next(filter(None, (c.params.get("mds_address") for c in _chain(ctx))), None)
    try:
        found = complete(Settings(given))
        session = Session(given_mds=found.mds, mds_grpc=found.mds_grpc)
        if of == "file system":
            return [name for name in _file_systems(session) if name.startswith(incomplete)]
        return matching_names(
            session.grpc_address, incomplete, PATIENCE_S, snapshots=of == "snapshot"
        )
    except CopygateError:
        return []  # there is nobody to tell: the line that is being typed would be torn


def _file_systems(session: Session) -> list[str]:
    """Asks in a thread, because the listing waits for a failover and the shell must not."""
    found: list[str] = []

    def ask() -> None:
        with contextlib.suppress(CopygateError):
            found.extend(system.name for system in FileSystems(session).list())

    thread = threading.Thread(target=ask, daemon=True)
    thread.start()
    thread.join(PATIENCE_S)
    return found


def _chain(ctx: click.Context | None) -> Iterator[click.Context]:
    while ctx is not None:
        yield ctx
        ctx = ctx.parent


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
def completion(shell: str) -> None:
    """Print a shell completion script.

    To install the script, run the command for your shell:

    \b
    copygate completion bash > ~/.local/share/bash-completion/completions/copygate
    copygate completion zsh > ~/.zfunc/_copygate
    copygate completion fish > ~/.config/fish/completions/copygate.fish
    """
    maker = get_completion_class(shell)
    root = click.get_current_context().find_root().command
    if maker is None:
        raise click.UsageError(f"no completion for {shell}")
    click.echo(maker(root, {}, "copygate", "_COPYGATE_COMPLETE").source())
