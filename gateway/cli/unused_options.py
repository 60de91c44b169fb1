# SPDX-License-Identifier: BSD-3-Clause
"""Refuses an option that the command would ignore because of its other arguments.

Only the command line counts. The environment and the configuration file serve many runs, and a
setting that one of them does not need is no mistake.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

import click
from click.core import ParameterSource


class Rule(NamedTuple):
    options: str
    complaint: str
    are_used: Callable[[Mapping[str, Any]], object]
    """Takes the command's parameters."""


def _require(options: str, what: str, *names: str) -> Rule:
    return Rule(options, f"requires {what}", lambda given: any(given[name] for name in names))


def _exclude(options: str, what: str, name: str) -> Rule:
    return Rule(options, f"cannot be combined with {what}", lambda given: not given[name])


def _is_bucket(given: Mapping[str, Any]) -> bool:
    """Other URLs get a better message from the command."""
    return "://" in (given["target"] or "://")


_ETCD = "--etcd-prefix --etcd-ca --etcd-cert --etcd-key --etcd-user --etcd-password-file"
_ETCD += " --etcd-discovery"
_S3 = Rule("--endpoint --region --profile", "requires a target in s3://BUCKET", _is_bucket)
_THREADS = _require("--threads", "--plugin", "plugin")

RULES: dict[str, list[Rule]] = {
    "backup": [_S3],
    "bench": [Rule("--rwmixread", "requires --rw randrw", lambda given: given["rw"] == "randrw")],
    "csi": [
        Rule(
            "--recycle-bin --identity-secret",
            "is for the controller",
            lambda given: given["role"] != "node",
        ),
        Rule(
            "--by --nbd-server --host-init",
            "is for a node",
            lambda given: given["role"] != "controller",
        ),
    ],
    "fs backup": [_S3],
    "fs backups": [_S3],
    "fs restore": [
        _S3._replace(
            complaint=f"{_S3.complaint}; for --data, use --data-endpoint and --data-region"
        )
    ],
    "fs serve": [_require(f"{_ETCD} --etcd-quota", "--etcd", "etcd")],
    "fs set": [_require("--force", "--endpoint or --region", "endpoint", "region")],
    "fs trash restore": [_require("--within --all", "a PATH", "paths")],
    "mds": [_require(f"{_ETCD} --leader-lease", "--etcd", "etcd")],
    "nbd serve": [_THREADS],
    "rejoin": [_exclude("--data-is-lost", "--keep-data", "keep_data")],
    "report mail": [_exclude("--daily-at --state-dir", "--test", "test")],
    "setup": [
        _require("--replace --token-file", "--join", "join"),
        _require("--no-mount-check", "--disk", "disks"),
    ],
    "up": [
        _THREADS,
        Rule(
            "--plugin --nbd-tls --nbd-tls-certificates --nbd-tls-psk",
            "cannot be combined with --nbd none",
            lambda given: given["nbd"] != "none",
        ),
    ],
    "volume create": [_exclude("--stripe-unit --stripe-count --pool", "--folder", "folder")],
    "volume list": [
        Rule("--deleted", "cannot be combined with a FOLDER", lambda given: given["folder"] == "/")
    ],
}
"""By command. The rules of "backup" apply to its subcommands."""

INHERITED = {
    "mds backup": f"--data --etcd {_ETCD}",
    "mds migrate": f"--data --etcd {_ETCD}",
    "mds restore": f"--data --etcd {_ETCD}",
    "csi attachment": "--directory",
    "csi mounts": "--state-dir --ready-file",
}
"""The options of a server that its subcommands use."""


def refuse(ctx: click.Context) -> None:
    """Raises UsageError."""
    path = " ".join(_names(ctx))
    rules = RULES.get("backup" if path.startswith("backup ") else path, [])
    for option in _typed(ctx):
        below = ctx.invoked_subcommand
        if below and option not in INHERITED.get(f"{path} {below}", "").split():
            raise click.UsageError(
                f"{option} before `{below}` has no effect; a subcommand's options follow its name",
                ctx,
            )
        for rule in rules:
            if option in rule.options.split() and not rule.are_used(ctx.params):
                raise click.UsageError(f"{option} {rule.complaint}", ctx)


def _names(ctx: click.Context) -> list[str]:
    return [*_names(ctx.parent), ctx.info_name or ""] if ctx.parent else []


def _typed(ctx: click.Context) -> Iterator[str]:
    """Without the options that all commands share."""
    for param in ctx.command.params:
        source = ctx.get_parameter_source(param.name or "")
        is_own = isinstance(param, click.Option) and param.expose_value
        if is_own and source is ParameterSource.COMMANDLINE:
            yield max(param.opts, key=len)
