# SPDX-License-Identifier: BSD-3-Clause
"""Every copygate command line in the manual parses. Nothing runs, and no value is converted."""

import itertools
import re
import shlex
from pathlib import Path

import click
import pytest

from gateway.cli.main import cli

ROOT = Path(__file__).parents[2]
PAGES = [*ROOT.glob("*.md"), *ROOT.glob("docs/*.md")]
COMMAND = re.compile(
    r"(?:^|[|;&] |\$\(|\$ |sudo |@weekly |exec \w+ )"
    r"\s*(?:[A-Z_]+=\S+ )*(?:\S*bin/)?copygate (?=(.*))"
)


def command_lines(text):
    """Yields (arguments, whole). Inline code may name a command without its arguments."""
    text = text.replace("\\\n", " ")
    fence = re.compile(r"```(\w*)\n(.*?)```", re.S)
    blocks = [body for language, body in fence.findall(text) if language in ("", "sh", "console")]
    prose = fence.sub("", text)
    lines = "\n".join(blocks + re.findall(r"^ {4,}(.*)", prose, re.M)).splitlines()
    spans = [" ".join(span.split()) for span in re.findall(r"`([^`]+)`", prose)]
    for whole, pieces in ((True, lines), (False, spans)):
        for piece in pieces:
            for line in COMMAND.findall(piece):
                yield line, whole


def parse(line, whole):
    lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    words = list(itertools.takewhile(lambda word: not re.match(r"[|;&<>)]", word), lexer))
    command = cli
    while True:
        context = click.Context(command, **command.context_settings)
        try:
            values, words, _ = command.make_parser(context).parse_args(words)
        except click.BadOptionUsage as error:
            if whole or "requires" not in error.message:
                raise
            return
        if not words:
            break
        if not isinstance(command, click.Group):
            raise click.UsageError(f"extra arguments: {words}")
        if words[0] in ("COMMAND", "..."):
            return
        _, command, words = command.resolve_command(context, words)
    if whole and "help" not in values:
        for param in command.params:
            # A required option can come from the configuration file.
            required = isinstance(param, click.Argument) and param.required
            if required and not isinstance(values.get(param.name), str | tuple):
                raise click.UsageError(f"missing argument: {param.name}")


def faults(text):
    for line, whole in command_lines(text):
        try:
            parse(line, whole)
        except (click.UsageError, ValueError) as error:
            yield f"copygate {line}: {error}"


def test_every_command_line_of_the_manual_parses():
    texts = {page.relative_to(ROOT): page.read_text() for page in PAGES}
    assert sum(len(list(command_lines(text))) for text in texts.values()) > 300
    found = [f"{page}: {fault}" for page, text in texts.items() for fault in faults(text)]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    "text",
    [
        "Run `copygate up\n--absent`.",
        "    copygate volume absent",
        "    copygate volume info",
        "    copygate up --data",
        "```sh\ntrue | .venv/bin/copygate status \\\n extra\n```",
    ],
)
def test_a_wrong_command_line_is_found(text):
    assert len(list(faults(text))) == 1
