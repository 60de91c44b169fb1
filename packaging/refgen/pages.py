# SPDX-License-Identifier: BSD-3-Clause
"""The content of the reference pages and of the man pages."""

from gateway import config
from gateway.cli.main import EXIT_CODES, TOPICS
from refgen import commands
from refgen.commands import Command, Option
from refgen.document import Block, Heading, Link, Page, Paragraph, Table, Verbatim

CONVENTIONS = (
    "Arguments in square brackets are optional, and an argument followed by `...` can be repeated. "
    "Sizes use binary units: `10G` and `10GiB` both mean 10 x 2^30 bytes. "
    "Every command prints its help with `-h` or `--help`."
)
SHARED = (
    "Give `--config` and `--version` before the command. The other shared options can also follow "
    "the complete command name, except after `completion`."
)
PRECEDENCE = (
    "An option on the command line overrides its environment variable, and the variable overrides "
    "the configuration file."
)
FILE = (
    "The configuration file is in TOML format. Copygate reads the file given by `--config` or "
    "`COPYGATE_CONFIG`. Otherwise it reads `$XDG_CONFIG_HOME/copygate/copygate.toml` (by default "
    "under `~/.config`) or, if that file does not exist, `/etc/copygate/copygate.toml`. "
    "Every key is optional. An unknown table or key is an error."
)
# The variables that belong to no option.
VARIABLES = {
    "COPYGATE_ROOT_PASSWORD": "Password of the owner root, unless `--root-password-file` is given.",
    "COPYGATE_RUN_FOLDER": "Directory for the Unix sockets of the servers on this machine.",
    "COPYGATE_S3_ENV_FILE": "File of variables from which a mount reads changed keys for S3.",
    "COPYGATE_S3_INSTANCE_CREDENTIALS": "Set to 1 to access S3 with the role of the EC2 instance.",
    "COPYGATE_NBDKIT_PLUGIN": "Path of the nbdkit C plugin to load instead of the installed one.",
    "COPYGATE_TGT_MODULE": "Path of the tgtd module to load instead of the installed one.",
}
TYPES = {
    "text": 'A string, such as `"auto"`.',
    "boolean": "`true` or `false`.",
    "integer": "An integer, such as `3`.",
    "size": 'A number of bytes, or a string with a binary unit, such as `"10G"`.',
    "switch": "`true` to serve at the default address, `false` not to serve, or an address.",
    "timeout": 'A number of seconds, or `"forever"`.',
    "list": 'An array of strings, such as `["a:10G", "b:1T"]`.',
    "groups": 'An array of arrays of volumes, such as `[["db", "log"]]`.',
    "addresses": "A string of comma-separated addresses, or an array of addresses.",
}


def manual_pages() -> list[Page]:
    """The pages of docs/reference."""
    root = commands.read()
    return [
        Page("commands.md", "Command reference", _command_reference(root)),
        Page("configuration.md", "Configuration reference", _configuration(root)),
    ]


def man_pages() -> list[Page]:
    """One page for each command, and one for the configuration file."""
    root = commands.read()
    pages = [_man_page(command) for command in root.walk()]
    blocks: list[Block] = [
        Heading("Name"),
        Paragraph("copygate.toml - configuration file of Copygate"),
        Heading("Description"),
        *_configuration(root),
        Heading("See also"),
        Paragraph("`copygate`(1)"),
    ]
    return [*pages, Page("copygate.toml.5", "copygate.toml", blocks)]


def _command_reference(root: Command) -> list[Block]:
    blocks: list[Block] = [Verbatim(root.usage), Paragraph(CONVENTIONS), Heading("Commands")]
    rows: list[tuple[str | Link, ...]] = [
        (_link(root.subcommands[name]), root.subcommands[name].summary, topic)
        for topic, names in TOPICS.items()
        for name in names
    ]
    blocks += [Table(("Command", "Summary", "Topic"), rows), *_shared(root)]
    for topic, names in TOPICS.items():
        blocks.append(Heading(topic))
        for name in names:
            for command in root.subcommands[name].walk():
                blocks += [Heading(command.name, len(command.path)), Verbatim(command.usage)]
                blocks += [*command.description, *command.epilog]
                if command.options:
                    blocks.append(_options(command.options))
                if command.subcommands:
                    blocks.append(_summaries(list(command.subcommands.values())))
    return blocks


def _man_page(command: Command) -> Page:
    title = "-".join(command.path)
    blocks: list[Block] = [
        Heading("Name"),
        Paragraph(f"{title} - {command.summary.removesuffix('.')}"),
        Heading("Synopsis"),
        Verbatim(command.usage),
        Heading("Description"),
        *command.description,
    ]
    if len(command.path) == 1:
        blocks += [Paragraph(CONVENTIONS), Heading("Commands")]
        for topic, names in TOPICS.items():
            blocks += [Heading(topic, 2), _summaries([command.subcommands[n] for n in names])]
        blocks += _shared(command)
        related = [f"`{title}-{name}`(1)" for name in command.subcommands]
    else:
        blocks += command.epilog
        if command.options:
            blocks += [Heading("Options"), _options(command.options)]
        if command.subcommands:
            blocks += [Heading("Commands"), _summaries(list(command.subcommands.values()))]
        related = ["`copygate`(1) for the shared options and exit codes"]
        related += [f"`{title}-{name}`(1)" for name in command.subcommands]
    blocks += [Heading("See also"), Paragraph(", ".join([*related, "`copygate.toml`(5)"]))]
    return Page(f"{title}.1", title, blocks)


def _shared(root: Command) -> list[Block]:
    return [
        Heading("Shared options"),
        Paragraph(f"{SHARED} {PRECEDENCE}"),
        _options(root.options),
        Heading("Other environment variables"),
        Table(("Variable", "Meaning"), [(f"`{name}`", text) for name, text in VARIABLES.items()]),
        Heading("Exit codes"),
        Table(("Code", "Meaning"), [(str(code), text) for code, text in EXIT_CODES.items()]),
    ]


def _link(command: Command) -> Link:
    return Link(f"`{command.name}`", "#" + "-".join(command.path))


def _summaries(listed: list[Command]) -> Table:
    return Table(("Command", "Summary"), [(_link(each), each.summary) for each in listed])


def _options(options: list[Option]) -> Table:
    return Table(
        ("Option", "Description", "Environment variable"),
        [
            (f"`{option.syntax}`", option.description, option.variable and f"`{option.variable}`")
            for option in options
        ],
    )


def _configuration(root: Command) -> list[Block]:
    blocks: list[Block] = [
        Paragraph(FILE),
        Paragraph(PRECEDENCE),
        Heading("Value types"),
        Table(("Type", "Value"), list(TYPES.items())),
    ]
    for table, keys in config.SCHEMA.items():
        command = root if table == "client" else root.subcommands[table]
        if table in config.SUBCOMMANDS:
            command = command.subcommands[config.SUBCOMMANDS[table]]
        options = {option.name: option for option in command.options}
        rows: list[tuple[str | Link, ...]] = []
        for key, kind in keys.items():
            option = options["mds_address" if (table, key) == ("client", "mds") else key]
            rows.append((f"`{key}`", option.description, kind, f"`{option.syntax}`"))
        scope = "all commands" if command is root else f"`{command.name}`"
        blocks += [
            Heading(f"`[{table}]`"),
            Paragraph(f"These keys apply to {scope}."),
            Table(("Key", "Description", "Type", "Option"), rows),
        ]
    return blocks
