# SPDX-License-Identifier: BSD-3-Clause
"""Warns of an option that the command ignores because of its other arguments.

Refusing such an option would stop hand-written units and scripts. So it is refused only where
ignoring it gives a wrong result, or where no release has accepted it.

Only the command line counts. The environment and the configuration file serve many runs, and a
setting that one of them does not need is no mistake.
"""

import os
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

import click
from click.core import ParameterSource


class Rule(NamedTuple):
    options: str
    complaint: str
    are_used: Callable[[Mapping[str, Any]], object]
    """Takes the command's parameters."""
    refuses: bool = False


def _require(options: str, what: str, *names: str, refuses: bool = False) -> Rule:
    return Rule(options, f"requires {what}", lambda given: any(map(given.get, names)), refuses)


def _exclude(options: str, what: str, name: str) -> Rule:
    return Rule(options, f"cannot be combined with {what}", lambda given: not given[name])


def _is_bucket(given: Mapping[str, Any]) -> bool:
    """Other URLs get a better message from the command."""
    return "://" in (given["target"] or "://")


def _of_data_store(name: str, *variables: str) -> Rule:
    """In `fs restore`, an option of the target that was meant for --data. Without it, the data
    would go to another store."""

    def is_harmless(given: Mapping[str, Any]) -> bool:
        is_ambiguous = "://" in (given["data"] or "") and not given["data_endpoint"]
        effective = next(filter(None, map(os.environ.get, variables)), None)
        return _is_bucket(given) or not is_ambiguous or given[name] == effective

    return Rule(f"--{name}", _S3_RESTORE.complaint, is_harmless, refuses=True)


_ETCD = "--etcd-prefix --etcd-ca --etcd-cert --etcd-key --etcd-user --etcd-password-file"
_ETCD += " --etcd-discovery"
_S3 = Rule("--endpoint --region --profile", "requires a target in s3://BUCKET", _is_bucket)
_S3_RESTORE = _S3._replace(
    complaint=f"{_S3.complaint}; for --data, use --data-endpoint and --data-region"
)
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
        _of_data_store("endpoint", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
        _of_data_store("profile", "AWS_PROFILE", "AWS_DEFAULT_PROFILE"),
        _S3_RESTORE,
    ],
    "fs serve": [_require(f"{_ETCD} --etcd-quota", "--etcd", "etcd")],
    "fs set": [_require("--force", "--endpoint or --region", "endpoint", "region")],
    "fs trash restore": [_require("--within --all", "a PATH", "paths")],
    "mds": [_require(f"{_ETCD} --leader-lease", "--etcd", "etcd")],
    # The backup would replace the metadata in --data, and not that in etcd.
    "mds restore": [_require(_ETCD, "--etcd", "etcd", refuses=True)],
    "nbd serve": [_THREADS],
    "rejoin": [_exclude("--data-is-lost", "--keep-data", "keep_data")],
    "report mail": [_exclude("--daily-at", "--test", "test")],
    "setup": [
        _require("--token-file", "--join", "join", refuses=True),
        _require("--no-mount-check", "--disk", "disks", refuses=True),
        _require("--no-encryption", "--backup-target", "backup_target", refuses=True),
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
        # The list would have the deleted volumes of all other directories too.
        Rule(
            "--deleted",
            "cannot be combined with a FOLDER",
            lambda given: given["folder"] == "/",
            refuses=True,
        )
    ],
}
"""By command; the first rule that an option breaks counts. The rules of "backup" apply to its
subcommands. Before a subcommand, its rules come before those of the server."""

INHERITED = {
    "mds backup": f"--data --etcd {_ETCD}",
    "mds migrate": f"--data --etcd {_ETCD}",
    "mds restore": f"--data --etcd {_ETCD}",
    "csi attachment": "--directory",
    "csi mounts": "--state-dir --ready-file",
}
"""The options of a server that its subcommands use."""

STRICT = ("setup", "web")
"""No release has accepted their options before a subcommand."""


def check(ctx: click.Context) -> None:
    """Prints the warnings, or raises UsageError."""
    warnings = []
    for option, typed in _typed(ctx):
        if (rule := _broken_rule(ctx, option)) is None:
            continue
        if rule.refuses:
            raise click.UsageError(f"{typed} {rule.complaint}", ctx)
        warnings.append(f"warning: {typed} is ignored: it {rule.complaint}")
    for warning in warnings:
        click.echo(warning, err=True)


def _broken_rule(ctx: click.Context, option: str) -> Rule | None:
    path = " ".join(_names(ctx))
    rules = RULES.get("backup" if path.startswith("backup ") else path, [])
    if below := ctx.invoked_subcommand:
        if option not in INHERITED.get(f"{path} {below}", "").split():
            complaint = f"has no effect before `{below}`; a subcommand's options follow its name"
            return Rule(option, complaint, lambda _: False, path in STRICT)
        rules = [*RULES.get(f"{path} {below}", []), *rules]
    about = (rule for rule in rules if option in rule.options.split())
    return next((rule for rule in about if not rule.are_used(ctx.params)), None)


def _names(ctx: click.Context) -> list[str]:
    return [*_names(ctx.parent), ctx.info_name or ""] if ctx.parent else []


def _typed(ctx: click.Context) -> Iterator[tuple[str, str]]:
    """The name of each option, and the form that was typed. Omits those that all commands share."""
    for param in ctx.command.params:
        source = ctx.get_parameter_source(param.name or "")
        is_own = isinstance(param, click.Option) and param.expose_value
        if is_own and source is ParameterSource.COMMANDLINE:
            name = max(param.opts, key=len)
            is_negated = param.secondary_opts and not ctx.params[param.name or ""]
            yield name, param.secondary_opts[0] if is_negated else name
