# SPDX-License-Identifier: BSD-3-Clause
"""The files that a pip installation needs outside its environment: units, udev rule and so on."""

import os
import re
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from importlib import metadata
from pathlib import Path

from gateway import filestat
from gateway.base.results import NOT_IN_JSON
from gateway.daemon.child import package_folder
from gateway.errors import ConfigError, ExistsError, NotFoundError, UnsupportedError
from gateway.volumes.names import listed

CONFIGURATION = "copygate.toml"
MOUNT_HELPERS = ("mount.copygate", "mount.fuse.copygate")
_PACKAGED_COMMAND = "/opt/copygate/bin/copygate"
_HIDDEN = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108 - by the units' hardening
_PKG_CONFIG = """\
Name: copygate
Description: Client library for Copygate and CurveBS volumes
Version: {version}
Cflags: -I{share}
Libs: -L{package} -Wl,-rpath,{package} -lcopygate
"""


@dataclass(frozen=True, slots=True)
class SystemFile:
    """A file, and where it belongs."""

    name: str
    path: str
    state: str
    """"missing", "current" or "different"; after `install`, "installed", "current" or "kept"."""
    text: str = field(repr=False, metadata=NOT_IN_JSON)


def find(names: Sequence[str] | None = None, root: Path = Path("/")) -> tuple[SystemFile, ...]:
    """Returns the named files, or all, with this installation's paths in their text."""
    files = {}
    for name, destination, text in _files():
        path = root.absolute() / destination
        files[name] = SystemFile(name, str(path), _state(path, text), text)
    names = listed(files if names is None else names)
    for name in names:
        if name not in files:
            raise NotFoundError(
                f"there is no system file {name}", hint="`copygate system-files` lists them"
            )
    return tuple(files[name] for name in dict.fromkeys(names))


def install(
    names: Sequence[str] | None = None, root: Path = Path("/"), *, overwrite: bool = False
) -> tuple[SystemFile, ...]:
    """Writes the named files, or all, below `root`. An existing configuration file is kept.

    Raises ExistsError and writes nothing if another file differs, unless `overwrite` is set.
    """
    files = find(names, root)
    different = [f.path for f in files if f.state == "different" and f.name != CONFIGURATION]
    if different and not overwrite:
        raise ExistsError(
            f"installed files differ from those of this version: {', '.join(different)}",
            hint="give --overwrite to replace them; `systemctl edit UNIT` makes lasting changes",
        )
    if root == Path("/") and any(file.name.endswith(".service") for file in files):
        check_visible(_command())
    return tuple(map(_write, files))


def _files() -> Iterator[tuple[str, str, str]]:
    """The name, destination and text of each file."""
    package = package_folder()
    share = package / "share"
    if not filestat.is_dir(share):
        raise UnsupportedError(
            "the Debian packages have already installed these files",
            hint="to list them, run `dpkg -L copygate libcopygate-dev`",
        )
    command = _command()
    for path in sorted(share.glob("systemd/copygate*")):
        if path.suffix == ".sysusers":
            yield path.name, "etc/sysusers.d/copygate.conf", path.read_text()
        else:
            yield path.name, f"etc/systemd/system/{path.name}", unit(path.read_text(), command)
    for pattern, directory in (
        ("udev/*", "etc/udev/rules.d"),
        (CONFIGURATION, "etc/copygate"),
        ("systemd/drop-ins/*", "usr/local/share/copygate/drop-ins"),
        ("monitoring/*", "usr/local/share/copygate/monitoring"),
        ("copygate.h", "usr/local/include"),
    ):
        for path in sorted(share.glob(pattern)):
            yield path.name, f"{directory}/{path.name}", path.read_text(encoding="utf-8")
    for name in MOUNT_HELPERS:  # the command itself, which notices its name
        yield name, f"sbin/{name}", command.read_text(encoding="utf-8")
    paths = {"share": _pkg_config_word(share), "package": _pkg_config_word(package)}
    text = _PKG_CONFIG.format(version=metadata.version("copygate"), **paths)
    yield "copygate.pc", "usr/local/lib/pkgconfig/copygate.pc", text


def unit(text: str, command: Path) -> str:
    """A packaged unit, changed to run `command`. The manual that it links to is not installed."""
    word = str(command)
    if re.search(r"""["'\\$\x00-\x1f]""", word):
        raise ConfigError(
            "systemd cannot run a command whose path has quotes, $ or control characters",
            context={"path": word},
            hint="install Copygate in another directory, such as /opt/copygate",
        )
    word = (f'"{word}"' if " " in word else word).replace("%", "%%")
    return re.sub(r"(?m)^Documentation=file:.*\n", "", text).replace(_PACKAGED_COMMAND, word)


def _command() -> Path:
    """The `copygate` script that pip installed together with this module."""
    for file in metadata.distribution("copygate").files or ():
        if file.parts[-2:] == ("bin", "copygate"):
            return Path(os.path.normpath(str(file.locate()))).absolute()
    raise ConfigError("the command copygate is not installed", hint="install Copygate with pip")


def check_visible(command: Path) -> None:
    """Raises ConfigError if the units' sandbox hides `command`, or the Python that runs it."""
    if _is_hidden(command):
        raise ConfigError(
            "services cannot run a command in a home or temporary directory",
            context={"path": command},
            hint="install Copygate in another directory, such as /opt/copygate",
        )
    if _is_hidden(Path(sys.executable)) or _is_hidden(Path(sys.base_prefix)):
        raise ConfigError(
            "services cannot use a Python that is reached through a home or temporary directory",
            context={"python": sys.base_prefix},
            hint="install the Debian packages, or install Python in a directory such as "
            f"/opt/python3.15, and create {sys.prefix} again with it",
        )


def _is_hidden(path: Path) -> bool:
    """Also if a symbolic link only passes through a hidden directory."""
    for part in (*reversed(path.parents), path):
        if str(part) in _HIDDEN:
            return True
        if filestat.is_symlink(part):
            target = part.parent / part.readlink() / path.relative_to(part)
            return _is_hidden(Path(os.path.normpath(target)))
    return False


def _pkg_config_word(path: Path) -> str:
    return re.sub(r"""([\s#"'\\])""", r"\\\1", str(path))


def _state(path: Path, text: str) -> str:
    try:
        return "current" if path.read_bytes() == text.encode() else "different"
    except FileNotFoundError:
        return "missing"


def _write(file: SystemFile) -> SystemFile:
    if file.state == "current":
        return file
    if file.state == "different" and file.name == CONFIGURATION:
        return replace(file, state="kept")
    path = Path(file.path)
    for directory in reversed(path.parents):
        if not filestat.is_dir(directory):
            directory.mkdir()
            directory.chmod(0o755)  # the services' user must enter it, whatever the umask
    part = path.with_name(f".{path.name}.part")
    part.write_text(file.text, encoding="utf-8")
    part.chmod(0o755 if file.name in MOUNT_HELPERS else 0o644)
    part.replace(path)
    return replace(file, state="installed")
