# SPDX-License-Identifier: BSD-3-Clause
"""The entry point: finds the command, reads the configuration, turns errors into messages."""

import difflib
import errno
import importlib
import os
import signal
import sys
import traceback
from pathlib import Path
from typing import Any
lazy from importlib.metadata import version

import click

from gateway.cli import repeated_options
from gateway.cli.app import App, fail, setup_log, shared_options
from gateway.errors import (
    BusyError,
    CopygateError,
    InvalidArgumentError,
    NoSpaceError,
)
lazy from gateway import config
lazy from gateway.cli import mount_helper

EPILOG = """Run 'copygate COMMAND --help' for the options of a command.

Sizes use binary units: 10G = 10GiB = 10 x 2^30 bytes.

Options can also be set in environment variables, and the main ones in a TOML file. See
`copygate manual configuration`."""

EXIT_CODES = {
    0: "Success.",
    1: "General failure.",
    2: "Invalid option, value or configuration.",
    3: "The volume or other object was not found.",
    4: "The name already exists.",
    5: "The volume, data directory or address is in use.",
    6: "Access denied: the identity, token, owner or password was refused.",
    7: "Another client has taken over the volume.",
    8: "A server is unreachable or unavailable.",
    9: "No space left.",
    10: "The metadata store or a disk failed.",
    11: "Protocol error, or the server does not support the operation.",
    12: "The chunkserver's data directory is an outdated copy.",
    13: "The chunkserver's data directory or the join token belongs to another cluster.",
    130: "Interrupted by Ctrl-C.",
    141: "The reader of standard output closed the pipe.",
}

# Command -> module:function. A command's module is imported when the command runs.
COMMANDS = {
    "setup": "gateway.cli.setup:setup",
    "up": "gateway.cli.up:up",
    "mds": "gateway.cli.mds:mds",
    "chunkserver": "gateway.cli.daemons:chunkserver",
    "web": "gateway.cli.web:web",
    "volume": "gateway.cli.volume:volume",
    "snapshot": "gateway.cli.snapshot:snapshot",
    "backup": "gateway.cli.backup:backup",
    "replicate": "gateway.cli.replicate:replicate",
    "replicas": "gateway.cli.replicate:replicas",
    "promote": "gateway.cli.replicate:promote",
    "clone": "gateway.cli.clone:clone",
    "flatten": "gateway.cli.clone:flatten",
    "nbd": "gateway.cli.nbd:nbd",
    "attach": "gateway.cli.attach:attach_command",
    "detach": "gateway.cli.attach:detach_command",
    "attached": "gateway.cli.attach:attached_command",
    "iscsi": "gateway.cli.iscsi:iscsi",
    "csi": "gateway.cli.csi:csi",
    "fs": "gateway.cli.fs:fs",
    "import": "gateway.cli.image:import_image",
    "export": "gateway.cli.image:export_image",
    "bench": "gateway.cli.bench:bench",
    "status": "gateway.cli.status:status",
    "top": "gateway.cli.top:top",
    "machine": "gateway.cli.machine:machine",
    "disk": "gateway.cli.disk:disk",
    "recover": "gateway.cli.recover:recover",
    "report": "gateway.cli.report:report",
    "copyset": "gateway.cli.copyset:copyset",
    "cluster": "gateway.cli.balance:cluster",
    "join": "gateway.cli.join:join",
    "user": "gateway.cli.user:user",
    "pool": "gateway.cli.pool:pool",
    "topology": "gateway.cli.topology:topology",
    "retire": "gateway.cli.copyset:retire",
    "rejoin": "gateway.cli.rejoin:rejoin",
    "scrub": "gateway.cli.scrub:scrub",
    "completion": "gateway.cli.completion:completion",
    "manual": "gateway.cli.manual:manual",
    "check-disk": "gateway.cli.check_disk:check_disk",
    "system-files": "gateway.cli.system_files:system_files",
}

# Heading -> commands, in the order of the help and of the reference.
TOPICS = {
    "Servers": ("setup", "up", "mds", "chunkserver", "web"),
    "Volumes and images": ("volume", "import", "export"),
    "Access to volumes": ("nbd", "iscsi", "attach", "detach", "attached", "csi"),
    "Shared file systems": ("fs",),
    "Snapshots and clones": ("snapshot", "clone", "flatten"),
    "Backup and replication": ("backup", "replicate", "replicas", "promote"),
    "Cluster administration": (
        "status",
        "top",
        "machine",
        "disk",
        "recover",
        "report",
        "cluster",
        "join",
        "user",
        "pool",
        "topology",
        "copyset",
        "scrub",
        "retire",
        "rejoin",
    ),
    "Tools": ("bench", "completion", "manual", "check-disk", "system-files"),
}


class LazyGroup(click.Group):
    """Imports a command only when it is asked for, and proposes the nearest name for a wrong
    one."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        target = COMMANDS.get(cmd_name)
        if target is None:
            return None
        module, _, name = target.partition(":")
        command = getattr(importlib.import_module(module), name)
        assert isinstance(command, click.Command)  # noqa: S101 - our own table
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args and args[0] not in COMMANDS and not args[0].startswith("-"):
            near = difflib.get_close_matches(args[0], COMMANDS, n=1)
            mend = f"did you mean '{near[0]}'?" if near else "commands: " + ", ".join(COMMANDS)
            raise click.UsageError(f"unknown command '{args[0]}': {mend}", ctx)
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Lists the commands by topic, with the summaries of all topics in one column."""
        name_width = max(map(len, COMMANDS))
        limit = formatter.width - 6 - name_width  # as in click's own list
        for topic, names in TOPICS.items():
            rows = [
                (name.ljust(name_width), command.get_short_help_str(limit))
                for name in names
                if (command := self.get_command(ctx, name)) is not None
            ]
            with formatter.section(topic):
                formatter.write_dl(rows)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Exit codes"):
            formatter.write_dl([(str(code), meaning) for code, meaning in EXIT_CODES.items()])
        formatter.write_paragraph()
        formatter.write_text(self.epilog or "")


def _load_config(ctx: click.Context, _param: click.Parameter, value: Path | None) -> None:
    path = value or config.find_file()
    if path is None or ctx.resilient_parsing:
        return
    tables = config.load(path)
    ctx.meta["config"] = path
    ctx.meta["client_table"] = tables.pop("client", {})
    defaults: dict[str, Any] = dict(ctx.meta["client_table"])
    if "mds" in defaults:
        defaults["mds_address"] = defaults.pop("mds")
    for command, values in tables.items():
        if command in config.SUBCOMMANDS:
            defaults[command] = {config.SUBCOMMANDS[command]: values}
        else:
            defaults[command] = values
    ctx.default_map = defaults


def _print_version(ctx: click.Context, _param: click.Parameter, value: bool) -> None:
    if not value or ctx.resilient_parsing:
        return
    click.echo(f"copygate {version('copygate')}")
    ctx.exit()


@click.group(
    cls=LazyGroup,
    epilog=EPILOG,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.option(
    "--config",
    type=click.Path(path_type=Path, dir_okay=False),
    envvar="COPYGATE_CONFIG",
    is_eager=True,
    expose_value=False,
    callback=_load_config,
    help="Read settings from this TOML file. Give this option before the command.",
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Print the version and exit.",
)
@shared_options
@click.pass_context
def cli(ctx: click.Context) -> None:
    """Serve replicated block storage over NBD and iSCSI.

    To start a cluster on this machine and export a 10 GiB volume over NBD, run:

    \b
    copygate up --volume vol1:10G
    """
    ctx.ensure_object(App)
    if "COPYGATE_RDMA" in os.environ:
        # Otherwise a gateway would start, and then fail to open each volume.
        importlib.import_module("gateway.core")._check_rdma_setting()


def _os_error(error: OSError) -> CopygateError:
    """The operating system's errors that a user can mend, in our words."""
    context = {"file": error.filename} if error.filename else {}
    text = error.strerror or str(error)
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return NoSpaceError(
            "no space left", context=context, hint="free up disk space, or use another disk"
        )
    if error.errno == errno.EADDRINUSE:
        return BusyError(
            f"the address is in use: {text}",
            context=context,
            hint="stop the process that uses the address, or choose another address",
        )
    if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
        return InvalidArgumentError(
            text,
            context=context,
            hint="check the permissions, or use a directory that this user can write to",
        )
    return CopygateError(text, context=context)


def _run(arguments: list[str], app: App) -> int:
    try:
        repeated_options.check(cli, arguments)
        result = cli.main(
            arguments,
            prog_name="copygate",
            standalone_mode=False,
            obj=app,
            auto_envvar_prefix=config.ENV_PREFIX,
        )
    except click.UsageError as error:
        see = f"see: {error.ctx.command_path} --help" if error.ctx is not None else ""
        # Options behind the mistake were not read.
        as_json = app.json or "--json" in arguments
        fail(InvalidArgumentError(error.format_message(), hint=see), as_json=as_json)
    except click.Abort:
        click.echo("copygate: interrupted", err=True)
        return 130
    finally:
        app.close()
    return result if isinstance(result, int) else 0


def _run_any(program: str, arguments: list[str], app: App) -> int:
    """mount(8) runs this as mount.copygate, or through mount.fuse3 as `copygate NAME DIR -o ...`.
    No command has that form, so a file system can have the name of a command."""
    is_helper = Path(program).name.startswith("mount.")
    is_fuse = len(arguments) == 4 and arguments[1].startswith("/") and arguments[2] == "-o"
    is_fuse = is_fuse and not {"rw", "ro"}.isdisjoint(arguments[3].split(","))
    if not (is_helper or is_fuse):
        return _run(arguments, app)
    try:
        call = mount_helper.translate(arguments)
        mount_helper.apply(call)
        return 0 if call.is_fake else _run(call.arguments, app)
    except CopygateError as error:
        error.exit_code = mount_helper.BAD_USAGE if error.exit_code == 2 else mount_helper.FAILED
        raise
    except SystemExit as error:  # mount(8) would take the status 2 for a system error
        if error.code == 2:
            return mount_helper.BAD_USAGE
        raise


def _open_standard_streams() -> None:
    """Whoever starts us may have closed them. The next files would get their numbers: a store's
    lock would be our children's input, and a library's message end in a socket or a chunk."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)
    if sys.stdout is None:
        sys.stdout = open(1, "w", encoding="utf-8", closefd=False)  # noqa: SIM115 - for good
    if sys.stderr is None:
        sys.stderr = open(2, "w", encoding="utf-8", closefd=False)  # noqa: SIM115


class _TerminatedError(SystemExit):
    """SIGTERM, as from `timeout` and systemd: what is half done is undone as after Ctrl-C."""


def _terminate(number: int, _frame: object) -> None:
    signal.signal(number, signal.SIG_DFL)  # the next one does not wait for that
    raise _TerminatedError


def main() -> None:
    """Runs `copygate`. Every failure ends in one or two lines and an exit code, never a
    traceback."""
    # With PYTHON_LAZY_IMPORTS=all, protobuf's modules would not load those that they depend on.
    sys.set_lazy_imports("normal")
    _open_standard_streams()
    signal.signal(signal.SIGTERM, _terminate)
    app = App()
    setup_log("info")
    try:
        code = _run_any(sys.argv[0], sys.argv[1:], app)
        sys.stdout.flush()
    except KeyboardInterrupt:
        code = 130
    except _TerminatedError:
        os.kill(os.getpid(), signal.SIGTERM)  # so that it is seen why we ended
        code = 143  # the first process of a container does not die by that
    except BrokenPipeError:
        # The reader of our output went away; there is nobody to tell.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        code = 141
    except CopygateError as error:
        if app.debug:
            traceback.print_exc()
        fail(error, as_json=app.json)
    except OSError as error:
        if app.debug:
            traceback.print_exc()
        fail(_os_error(error), as_json=app.json)
    except Exception as error:  # noqa: BLE001 - the outermost: say it in a line
        if app.debug:
            traceback.print_exc()
        hint = "this is a bug in copygate: run the command again with --debug and report the output"
        fail(
            CopygateError(f"internal error: {type(error).__name__}: {error}", hint=hint),
            as_json=app.json,
        )
    sys.exit(code)


if __name__ == "__main__":
    main()
