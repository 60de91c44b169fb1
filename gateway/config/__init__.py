# SPDX-License-Identifier: BSD-3-Clause
"""Settings of the command line, from four places; the first that has a value wins:

1. the option on the command line,
2. the environment variable ``COPYGATE_<OPTION>`` or ``COPYGATE_<COMMAND>_<OPTION>``,
3. the configuration file (TOML): ``--config FILE``, else ``COPYGATE_CONFIG``, else the first of
   ``$XDG_CONFIG_HOME/copygate/copygate.toml`` and ``/etc/copygate/copygate.toml`` that exists,
4. the default.

The file has a table for what all commands share (``[client]``) and one for each command with
settings of its own. A name that is not known is refused, with the nearest one that is: a
mistyped option that is silently ignored costs somebody a night.
"""

import difflib
import logging
import os
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from gateway.errors import ConfigError
from gateway.textfile import read_text

log = logging.getLogger(__name__)

ENV_PREFIX = "COPYGATE"
MAX_FILE_BYTES = 1 << 20

_KEYS = {
    "client": "mds mds_grpc owner root_password_file identity log_level json",
    "up": "data volume nbd nbd_tls nbd_tls_certificates nbd_tls_psk iscsi run_dir read_only "
    "plugin mds_listen grpc_listen chunkserver_listen fs_listen threads timeout replicas "
    "chunkserver wal_size backlog chunk_cache fair_admission scrub_rate allow_remote metrics "
    "group web",
    "mds": "data listen grpc_listen advertise replicas copysets keep_deleted etcd etcd_prefix "
    "etcd_ca etcd_cert etcd_key etcd_user etcd_password_file etcd_discovery leader_lease "
    "unstable_after offline_after allow_remote metrics group",
    "chunkserver": "data listen advertise pool server zone wal_size backlog chunk_cache memory "
    "reserve inflight_max fair_admission scrub_rate scrub_period copy_rate backend allow_remote "
    "metrics group",
    "nbd": "listen read_only default shared tls tls_certificates tls_psk audit_log plugin "
    "threads timeout allow_remote metrics group",
    "fs": "data service listen advertise etcd etcd_prefix etcd_ca etcd_cert etcd_key etcd_user "
    "etcd_password_file etcd_discovery etcd_quota lease allow_remote metrics group",
    "backup": "target volumes groups all_volumes exclude key_file endpoint region keep "
    "keep_last streams rate metrics_file max_age no_encryption",
    "report": "to from smtp smtp_tls smtp_ca smtp_user smtp_password_file "
    "alert_url_file daily_at state_dir",
    "replicate": "to to_identity every max_age pool keep rate",
    "iscsi": "gateway metrics run_dir timeout",
    "web": "listen url tls_cert tls_key behind_proxy nbd_uri cluster_name run_dir",
}
# A key has the same type in every table. "size" is a number of bytes or text such as "10G".
_NOT_TEXT = {
    "addresses": "mds mds_grpc etcd to",
    "boolean": "json nbd_tls read_only allow_remote etcd_discovery shared tls all_volumes "
    "chunkserver behind_proxy fair_admission no_encryption",
    "groups": "groups",
    "integer": "threads replicas copysets leader_lease inflight_max keep_last streams",
    "list": "volume volumes exclude",
    "size": "wal_size chunk_cache scrub_rate memory reserve copy_rate rate",
    "switch": "nbd iscsi web",
    "timeout": "timeout",
}
_TYPES = {key: kind for kind, keys in _NOT_TEXT.items() for key in keys.split()}
SCHEMA: Mapping[str, Mapping[str, str]] = {
    table: {key: _TYPES.get(key, "text") for key in keys.split()} for table, keys in _KEYS.items()
}
"""Table -> key -> the type of its value."""

SUBCOMMANDS: Mapping[str, str] = {
    "nbd": "serve",
    "iscsi": "serve",
    "fs": "serve",
    "backup": "run",
    "report": "mail",
}
"""These tables apply to one subcommand of the command with their name."""

_EXPECTED = {
    "text": "a string",
    "boolean": "true or false",
    "integer": "an integer",
    "size": 'a size such as "10G"',
    "switch": "true, false or an address in quotes",
    "timeout": 'a number of seconds or "forever"',
    "list": "a list of strings",
    "groups": 'a list of lists of volumes, such as [["db", "log"]]',
    "addresses": "a string or a list of strings",
}


def default_files(environment: Mapping[str, str] = os.environ) -> list[Path]:
    """Returns where a configuration file is looked for when none is named, best first."""
    home = environment.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")  # noqa: PTH111
    return [Path(home) / "copygate/copygate.toml", Path("/etc/copygate/copygate.toml")]


def find_file(environment: Mapping[str, str] = os.environ) -> Path | None:
    """Returns the configuration file to read when no option names one, or None."""
    return next((path for path in default_files(environment) if _exists(path)), None)


def _exists(path: Path) -> bool:
    """A broken link or a directory also counts: reading it then gives the error."""
    try:
        path.lstat()
    except OSError as error:
        # After runuser, HOME can still be that of another user, and nothing below it is visible.
        if isinstance(error, PermissionError) and os.path.lexists(path.parent):
            log.warning(
                "cannot look for a configuration file in %s: %s", path.parent, error.strerror
            )
        return False
    return True


def load(path: Path) -> dict[str, dict[str, Any]]:
    """Reads and checks a configuration file: table -> key -> value.

    Raises ConfigError when it cannot be read, is not TOML, has a name that is not known or a
    value of the wrong type.
    """
    text = read_text(path, "the configuration file", MAX_FILE_BYTES)
    try:
        data = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(
            f"the configuration file is not valid TOML: {error}", context={"file": path}
        ) from error
    return check(data, str(path))


def check(data: Mapping[str, Any], source: str) -> dict[str, dict[str, Any]]:
    """Checks names and types of a parsed file; `source` is named in errors."""
    checked: dict[str, dict[str, Any]] = {}
    for table, values in data.items():
        if not isinstance(values, Mapping):
            raise ConfigError(
                f"'{table}' must be inside a table",
                context={"file": source},
                hint=_suggest_home(table),
            )
        if table not in SCHEMA:
            raise ConfigError(
                f"unknown table [{table}]", context={"file": source}, hint=_suggest_table(table)
            )
        checked[table] = {key: _value(table, key, values[key], source) for key in values}
    return checked


def _suggest_table(name: str) -> str:
    near = difflib.get_close_matches(name, SCHEMA, n=1, cutoff=0.5)
    if near:
        return f"did you mean [{near[0]}]?"
    return "known tables: " + ", ".join(f"[{table}]" for table in SCHEMA)


def _suggest_home(key: str) -> str:
    homes = [f"[{table}]" for table, keys in SCHEMA.items() if key in keys]
    if homes:
        return "move it under " + " or ".join(homes)
    return _suggest_table(key)


def _is_group(value: object) -> bool:
    return isinstance(value, list) and all(
        isinstance(name, str) and name.split() == [name] for name in value
    )


def _value(table: str, key: str, value: object, source: str) -> object:
    keys = SCHEMA[table]
    if key not in keys:
        near = difflib.get_close_matches(key, keys, n=1, cutoff=0.5)
        hint = f"did you mean '{near[0]}'?" if near else "known keys: " + ", ".join(keys)
        raise ConfigError(f"unknown key '{key}' in [{table}]", context={"file": source}, hint=hint)
    kind = keys[key]
    texts = isinstance(value, list) and all(isinstance(item, str) for item in value)
    number_or_text = isinstance(value, str | int) and not isinstance(value, bool)
    fits = {
        "text": isinstance(value, str),
        "boolean": isinstance(value, bool),
        "integer": isinstance(value, int) and not isinstance(value, bool),
        "size": number_or_text,
        "switch": isinstance(value, str | bool),
        "timeout": number_or_text,
        "list": texts,
        "groups": isinstance(value, list) and all(map(_is_group, value)),
        "addresses": texts or isinstance(value, str),
    }[kind]
    if not fits:
        found = "" if key.startswith("etcd") else f", not {value!r}"  # it may contain a password
        example = ' such as "127.0.0.1:6790"' if key == "metrics" else ""
        words = ["copygate", "" if table == "client" else table, SUBCOMMANDS.get(table), "--help"]
        raise ConfigError(
            f"'{key}' in [{table}] must be {_EXPECTED[kind]}{example}{found}",
            context={"file": source},
            hint=f"`{' '.join(filter(None, words))}` describes the values",
        )
    if kind == "switch" and isinstance(value, bool):
        return str(value).lower()
    if kind == "addresses" and isinstance(value, list):
        if not value and key != "etcd":  # it would select the cluster on this machine
            raise ConfigError(f"'{key}' in [{table}] has no address", context={"file": source})
        return ",".join(value)
    if kind == "groups" and isinstance(value, list):
        return [" ".join(group) for group in value]
    return str(value) if kind in ("size", "timeout") else value
