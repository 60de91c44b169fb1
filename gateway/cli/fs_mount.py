# SPDX-License-Identifier: BSD-3-Clause
"""`copygate fs mount` and `copygate fs unmount`."""

import contextlib
import json
import math
import os
from functools import partial
from pathlib import Path
from typing import Any

import click

from gateway.cli.app import FILE_SYSTEM, SIZE, App, pass_app, setup_log
from gateway.cli.daemons import METRICS, metrics_endpoint
from gateway.cli.fs_options import OrNone, printable
from gateway.errors import BusyError
lazy from gateway.daemon.lifecycle import run_daemon
lazy from gateway.fs import mountpoints, registry
lazy from gateway.fs.client import binding, process
lazy from gateway.fs.data.threads import call_briefly

# A mount that does not respond must not be accessed, so click checks nothing.
_directory = click.argument("directory", metavar="DIR", type=click.UNPROCESSED)


class _CacheDirectory(click.Path):
    """A disk that hangs does not prevent the mount."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        with contextlib.suppress(TimeoutError):
            return call_briefly(partial(super().convert, value, param, ctx))
        return Path(value)


@click.command("mount")
@click.argument("name", type=FILE_SYSTEM)
@_directory
@click.option("--read-only", is_flag=True, help="Mount the file system read-only.")
@click.option(
    "--allow-other/--no-allow-other", default=None,
    help="Let other users access the mount, as far as the mode bits allow (default: only if root "
    "mounts it).",
)  # fmt: skip
@click.option(
    "--option", "-o", "flags", multiple=True, type=click.Choice(["suid", "dev", "noexec"]),
    help="Mount flag. Can be given more than once (default: nosuid, nodev and exec).",
)  # fmt: skip
@click.option(
    "--cache-seconds", type=click.FloatRange(0, 60), default=1.0, show_default=True,
    help="How long names and attributes are cached. Opening a file always shows its current "
    "content.",
)  # fmt: skip
@click.option(
    "--cache-dir", type=_CacheDirectory(path_type=Path, file_okay=False, readable=False),
    help="Directory of the cache for data in S3 or a directory (default: "
    "/var/cache/copygate-fs for root, otherwise ~/.cache/copygate-fs).",
)  # fmt: skip
@click.option(
    "--cache-size", type=OrNone(SIZE), metavar="SIZE|none", default="1G", show_default=True,
    help="Maximum size of the cache, including writes that wait for their upload.",
)  # fmt: skip
@click.option(
    "--foreground", is_flag=True,
    help="Stay in the foreground and log to standard error. A signal unmounts the file system.",
)  # fmt: skip
@click.option("--child", is_flag=True, hidden=True)
@METRICS
@pass_app
def mount(
    app: App,
    *,
    name: str,
    directory: str,
    read_only: bool,
    allow_other: bool | None,
    flags: tuple[str, ...],
    cache_seconds: float,
    cache_dir: Path | None,
    cache_size: int,
    foreground: bool,
    child: bool,
    metrics: str | None,
) -> None:
    """Mount a file system at a directory.

    The command returns when the mount is usable. It does nothing if the file system is mounted
    there already, and replaces a mount that has failed. `mount -t copygate NAME DIR` and /etc/fstab
    take these options without the dashes.
    """
    if math.isnan(cache_seconds):
        raise click.BadParameter("it must be a number", param_hint="--cache-seconds")
    registry.directory_of(name)
    binding.load()
    options = mountpoints.Options(
        name=name,
        path=mountpoints.resolve(directory),
        read_only=read_only,
        allow_other=os.geteuid() == 0 if allow_other is None else allow_other,
        flags=flags,
        cache_s=cache_seconds,
        cache_dir=(cache_dir or mountpoints.default_cache_dir()).expanduser().absolute(),
        cache_bytes=cache_size,
        metrics=metrics_endpoint(metrics),
    )
    claim = None if child else mountpoints.claim(options.path)  # a child's parent has it
    is_mounted = mountpoints.prepare(options)

    def tell() -> None:
        result = {"name": name, "path": str(options.path), "changed": not is_mounted}
        state = "is already mounted" if is_mounted else "is mounted"
        text = f"the file system {name} {state} at {printable(str(options.path))}"
        click.echo(json.dumps(result, indent=2) if app.json else text)

    def on_ready() -> None:
        mountpoints.mark_as_served(options.path)
        if claim is None:
            os.setsid()
        else:
            os.close(claim)
        tell()

    if foreground:
        if is_mounted:
            raise BusyError(
                f"another process serves the file system {name} at {options.path}",
                hint=f"unmount it first: copygate fs unmount {options.path}",
            )
        setup_log(app.log_level)
        run_daemon(lambda stopper: process.run(app, options, stopper, on_ready), use_uvloop=True)
        return
    if not is_mounted:
        mountpoints.start(app, options, app.log_level)
    tell()


@click.command("unmount")
@_directory
@click.option(
    "--force", is_flag=True,
    help="Unmount even if programs use the file system. Their requests then fail.",
)  # fmt: skip
@pass_app
def unmount(app: App, *, directory: str, force: bool) -> None:
    """Unmount a file system.

    The command returns when the mount's process has exited, or names the bind mounts that the
    process still serves. It fails if the process has lost written data, or still waits to store it
    after 40 seconds. It does nothing if no file system is mounted at DIR.
    """
    path = mountpoints.resolve(directory)
    done = mountpoints.unmount(path, force=force)
    text = f"{'unmounted' if done.changed else 'nothing is mounted at'} {path}"
    if done.still_mounted:
        text += f"; the file system is still mounted at {', '.join(done.still_mounted)}"
    result = {"path": str(path), "changed": done.changed, "still_mounted": done.still_mounted}
    app.emit(result, lambda: click.echo(printable(text)))


COMMANDS = (mount, unmount)
