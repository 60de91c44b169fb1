# SPDX-License-Identifier: BSD-3-Clause
"""Translates a call from mount(8) into the arguments of `copygate fs mount`."""

import getopt
import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import click

from gateway.cli.fs_mount import mount
from gateway.errors import InvalidArgumentError
from gateway.textfile import ENVIRONMENT_FILE, read_environment

USAGE = "usage: mount -t copygate NAME DIR [-o OPTION,...]"
BAD_USAGE, FAILED = 1, 32
"""The exit statuses of mount(8)."""

_IGNORED = re.compile(
    r"defaults|_netdev|nofail|(no)?auto|users|(no)?user|owner|group|async|dirsync|silent|loud"
    r"|(no)?(a|dira|rela|stricta|lazy)time|default_permissions|seclabel"
    r"|(user|comment|user_id|group_id|max_read|subtype)=.*|[xX]-.*"
)
"""Options for mount(8) and systemd, those without effect here, and those that the kernel lists."""
_SWITCHES = {
    "ro": ("write", "--read-only"),
    "rw": ("write", ""),
    "allow_other": ("others", "--allow-other"),
    "allow-other": ("others", "--allow-other"),
    "no_allow_other": ("others", "--no-allow-other"),
    "no-allow-other": ("others", "--no-allow-other"),
    "suid": ("suid", "--option=suid"),
    "nosuid": ("suid", ""),
    "dev": ("dev", "--option=dev"),
    "nodev": ("dev", ""),
    "exec": ("exec", ""),
    "noexec": ("exec", "--option=noexec"),
}
"""The last one of a group counts."""
_ADDRESS = re.compile(r"unix:.+|[^=]+:\d+")


class Call(NamedTuple):
    arguments: list[str]
    environment: dict[str, str]
    is_fake: bool
    is_verbose: bool


def translate(words: Sequence[str]) -> Call:
    """Raises InvalidArgumentError or ConfigError."""
    try:
        given, places = getopt.gnu_getopt(list(words), "sfnvo:t:N:")
    except getopt.GetoptError as error:
        raise InvalidArgumentError(error.msg, hint=USAGE) from error
    flags = {flag for flag, _ in given}
    if len(places) != 2:
        raise InvalidArgumentError("give a file system and a directory", hint=USAGE)
    if "-N" in flags:
        raise InvalidArgumentError("--namespace is not supported", hint="use nsenter")
    # mount(8) does not pass these on, because they are its defaults.
    options = ["suid", "dev"] if os.geteuid() == 0 else []
    options += [option for flag, text in given if flag == "-o" for option in _split(text)]
    switches, values = _sort(options, is_sloppy="-s" in flags)
    environment = {}
    if file := values.pop("env-file", ""):
        environment = read_environment(file) | {ENVIRONMENT_FILE: str(Path(file).absolute())}
    arguments = [f"--config={values.pop('config')}"] if "config" in values else []
    arguments += ["fs", "mount", *switches, *(f"--{key}={value}" for key, value in values.items())]
    return Call([*arguments, "--", *places], environment, "-f" in flags, "-v" in flags)


def _split(text: str) -> Iterator[str]:
    """Double quotes protect commas."""
    return (option.replace('"', "") for option in re.findall(r'(?:[^,"]|"[^"]*"?)+', text))


def _sort(options: Sequence[str], *, is_sloppy: bool) -> tuple[list[str], dict[str, str]]:
    """Returns the flags of the command, and the options that have a value."""
    known, previous = _value_options(), ""
    switches: dict[str, str] = {}
    values: dict[str, str] = {}
    for option in options:
        key, _, value = option.partition("=")
        key = key.replace("_", "-")
        if option == "remount":
            raise InvalidArgumentError(
                "the options of a mount cannot be changed", hint="unmount it and mount it again"
            )
        if option in _SWITCHES:
            group, flag = _SWITCHES[option]
            switches[group] = flag
        elif previous in ("mds", "mds-grpc") and _ADDRESS.fullmatch(option):
            key = previous
            values[key] += f",{option}"
        elif key in known and value:
            values[key] = value
        elif _IGNORED.fullmatch(option):
            pass
        elif key in known:
            raise InvalidArgumentError(f"the mount option {key} needs a value: {key}=VALUE")
        elif not is_sloppy:
            raise InvalidArgumentError(
                f"the mount option {option!r} is not supported",
                hint=f"Copygate's options are allow_other, no_allow_other, {'=, '.join(known)}=",
            )
        previous = key
    return [flag for flag in switches.values() if flag], values


def _value_options() -> list[str]:
    names = [
        option.opts[0].removeprefix("--")
        for option in mount.params
        if isinstance(option, click.Option) and not (option.is_flag or option.multiple)
    ]
    return sorted([*names, "config", "env-file"])


def apply(call: Call) -> None:
    """Prepares this process for the command. A successful mount(8) prints nothing."""
    os.environ.update(call.environment)
    if not call.is_verbose:
        os.dup2(os.open(os.devnull, os.O_WRONLY), 1)
