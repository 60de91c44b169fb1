# SPDX-License-Identifier: BSD-3-Clause
"""The options with which a server reaches etcd."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import click

lazy from gateway.rpc.etcd import EtcdConfig

FILE = click.Path(path_type=Path, dir_okay=False, exists=True)


def connection_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Adds all but --etcd and --etcd-prefix, whose help differs between the servers."""
    options = [
        click.option(
            "--etcd-ca", type=FILE,
            help="Certificate of the CA that signed the certificates of the etcd members.",
        ),
        click.option("--etcd-cert", type=FILE, help="Client certificate for etcd."),
        click.option("--etcd-key", type=FILE, help="Private key of the client certificate."),
        click.option("--etcd-user", metavar="NAME", help="User for etcd's authentication."),
        click.option(
            "--etcd-password-file", type=click.Path(path_type=Path), metavar="FILE",
            help="File that contains the password of --etcd-user.",
        ),
        click.option(
            "--etcd-discovery/--no-etcd-discovery", default=True, show_default=True,
            help="Also use the etcd members that --etcd does not list. Turn it off if etcd is "
            "reachable only through a proxy.",
        ),
    ]  # fmt: skip
    for option in reversed(options):
        function = option(function)
    return function


def config_of(params: Mapping[str, Any]) -> EtcdConfig | None:
    """None without --etcd."""
    if not params["etcd"]:
        return None
    members = tuple(url.strip() for url in params["etcd"].split(","))
    return EtcdConfig(
        members,
        params["etcd_ca"],
        params["etcd_cert"],
        params["etcd_key"],
        user=params["etcd_user"],
        password_file=params["etcd_password_file"],
        discovery=params["etcd_discovery"],
    )
