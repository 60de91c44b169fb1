# SPDX-License-Identifier: BSD-3-Clause
"""No message that the web page can show names an option for which the page has a control.

If a new message fails here, reword it in gateway/web/wording.py, or add it to ELSEWHERE.
"""

import ast
import functools
import re
from collections import defaultdict

import pytest
from support.advice import texts
from support.tools import ROOT

from gateway.web.wording import for_page

OPTION = re.compile(r"(?<![\w-])--[a-z][a-z-]*")
COMMAND = re.compile(r"`[^`]*`|\bcopygate [a-z][^,;\n]*")
TEMPLATES = "".join(path.read_text() for path in (ROOT / "gateway/web/templates").glob("*.html"))
ELSEWHERE = (
    # Neither the web server nor the MDS runs these.
    *("cli/", "setup/", "csi/", "fs/", "attach/", "nbd/", "standalone/", "images/", "report/"),
    *("chunkserver/", "network/", "config/", "daemon/", "last_server/", "web/wording.py"),
    # The page cannot cause these.
    *("api/security.py", "library/filesystems.py", "transfer/move.py", "mds/store/directory.py"),
    *("client/mds.py:_check_deleted", "volumes/namespace.py:destroy", "api/exports.py:create"),
    "iscsi/records.py:_set_discovery",
    # These mean the option of a daemon or of another program.
    *("api/export_floating.py:check_change", "health/faults.py:_of_pool", "volumes/rbd.py"),
    *("mds/copysets/reach.py", "mds/copysets/replica_count.py:_unreachable", "rpc/endpoint.py"),
)
"""The beginnings of FILE:DEFINITION, for messages that are not about a control of the page."""


@functools.cache
def messages():
    found = []
    for path in sorted((ROOT / "gateway").rglob("*.py")):
        name = str(path.relative_to(ROOT / "gateway"))
        if name.startswith(ELSEWHERE) or not OPTION.search(source := path.read_text()):
            continue
        for top in ast.parse(source).body:
            for node in top.body if isinstance(top, ast.ClassDef) else [top]:
                place = f"{name}:{getattr(node, 'name', '')}"
                if not place.startswith(ELSEWHERE):
                    found += [(place, text) for text in texts(node) if " " in text]
    return found


def page_commands():
    """The options of the forms' equivalent commands, by the commands' names."""
    found = defaultdict(set)
    for name, rest in re.findall(r'"([a-z]+(?: [a-z-]+)?) ((?:--folder )?\{.*)', TEMPLATES):
        found[name].update(OPTION.findall(rest.partition('", ')[0]))
    return found


@pytest.mark.parametrize("fields", [(), ("force", "take_over")])
def test_no_message_names_an_option_of_the_page(fields):
    commands, left = page_commands(), []
    controls = set(OPTION.findall(TEMPLATES)).intersection(
        {"--address", "--key-file", "--endpoint", "--region"}.union(*commands.values())
    )
    assert {"--take-over", "--with-snapshots", "--chap", "--forget"} <= controls
    for place, message in messages():
        text = for_page(message, fields)
        is_left = controls.intersection(OPTION.findall(COMMAND.sub("", text)))
        for command in COMMAND.findall(text):
            words, options = command.strip("`").removeprefix("copygate "), OPTION.findall(command)
            offered = (known for name, known in commands.items() if words.startswith(f"{name} "))
            is_left = is_left or (options and any(known.issuperset(options) for known in offered))
        if is_left or (not fields and re.search("“Force”|“Take the", text)):
            left.append(f"{place}: {text}")
    assert not left, "\n".join(left)


def test_each_named_control_exists():
    labels = set(re.findall("“(.*?)”", (ROOT / "gateway/web/wording.py").read_text()))
    assert {label for label in labels if not re.search(f'[">] ?{label}', TEMPLATES)} == set()


@pytest.mark.parametrize(
    ("message", "fields", "shown"),
    [
        ("stop it, or use --take-over to fence it", (), "stop it"),
        ("log it out, or use --force", ("force",), "log it out, or use “Force”"),
        ("run: copygate retire 3 --forget", (), "choose “Forget” for disk 3"),
        (
            "purge it: copygate volume delete /RecycleBin/a-b-7-1799 --permanent",
            (),
            "purge it: destroy a-b (ID 7) in the recycle bin",
        ),
        ("unstable: unreachable for 40 s", (), "offline for 40 s"),
        ("run: copygate volume resize a 9 --force", ("force",), None),
        ("the name '--force' is invalid, and /a--chap exists", ("force",), None),
    ],
)
def test_only_advice_is_reworded(message, fields, shown):
    assert for_page(message, fields) == (shown or message)
