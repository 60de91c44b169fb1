# SPDX-License-Identifier: BSD-3-Clause
"""Finds COPYGATE_ variables that were meant for a backup command but have no effect."""

import difflib
import os
import re
from collections.abc import Collection, Iterator

from gateway.errors import ConfigError

_PREFIX = "COPYGATE_"
_GROUP = "COPYGATE_BACKUP_"
_OTHER_KEYS = tuple(f"{_PREFIX}{name}_" for name in ("MDS", "FS_SERVE", "ISCSI", "ROOT", "TEST"))
FS_KEY_VARIABLES = ("COPYGATE_FS_BACKUP_KEY_FILE", "COPYGATE_FS_RESTORE_KEY_FILE")


def check_backup_variables(known: Collection[str], key_variable: str | None) -> Iterator[str]:
    """Yields a warning for each variable of the backup commands that is not in `known`.

    `key_variable` is given if the command is about to write backups without a key. It names the
    variable that would set one. Then a variable that looks like an attempt to set the key raises
    ConfigError.
    """
    for name in sorted(os.environ):
        if name in known or name in FS_KEY_VARIABLES:
            if key_variable and name.endswith("_KEY_FILE"):
                why = "is empty" if name == key_variable else "is for another command"
                yield f"the backup is not encrypted: {name} {why}"
        elif key_variable and _is_about_key(name):
            raise ConfigError(
                f"{name} is not a Copygate variable, so the backup would not be encrypted",
                hint=f"set {key_variable} or give --key-file; for no encryption, unset {name}",
            )
        elif name.upper().startswith(_GROUP) or _is_about_key(name):
            near = difflib.get_close_matches(name.upper(), known, n=1)
            yield f"ignoring the unknown variable {name}" + "".join(
                f"; did you mean {other}?" for other in near
            )


def _is_about_key(name: str) -> bool:
    name = name.upper()
    if not _is_like(name[: len(_PREFIX)], _PREFIX) or name.startswith(_OTHER_KEYS):
        return False
    ending = name.replace("_", "")[-len("KEYFILE") :]
    return bool(re.search("KEY|CRYPT|PASS|SECRET", name)) or _is_like(ending, "KEYFILE")


def _is_like(text: str, wanted: str) -> bool:
    return difflib.SequenceMatcher(None, text, wanted).ratio() > 0.8
