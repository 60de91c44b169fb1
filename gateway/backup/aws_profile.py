# SPDX-License-Identifier: BSD-3-Clause
"""Reads a profile from the files of the AWS command line.

Without an endpoint, requests go to Amazon. So whatever could hide a profile's endpoint is an error.
"""

import configparser
import os
import re
from pathlib import Path

from gateway.errors import ConfigError
from gateway.textfile import read_text

_FILE_MAX = 4 << 20
_NESTED = re.compile(r"^endpoint_url\s*=[ \t]*(\S.*)", re.MULTILINE | re.IGNORECASE)
_LIKE_ENDPOINT = re.compile(r"^([\w.-]*endpoint[\w.-]*)\s*[=:].*[.:]", re.MULTILINE | re.IGNORECASE)
"""An address as the value tells it from settings such as use_fips_endpoint."""

type Section = dict[str, str]


def read(name: str, *, needs_keys: bool, needs_endpoint: bool) -> Section:
    """The settings of a profile, or of the default one. With `needs_endpoint`, "endpoint_url" is
    the one for S3. If neither is needed, what cannot be read is skipped. Raises ConfigError."""
    chosen, is_needed = name or "default", needs_keys or needs_endpoint
    named_config = os.environ.get("AWS_CONFIG_FILE", "").strip()
    keys_file = os.environ.get("AWS_SHARED_CREDENTIALS_FILE", "").strip() or "~/.aws/credentials"
    config = _sections(named_config or "~/.aws/config", is_needed=is_needed)
    found = [values for title, values in config if title in (f"profile {chosen}", chosen)]
    found += [
        values for title, values in _sections(keys_file, is_needed=is_needed) if title == chosen
    ]
    if name and is_needed and not found:
        raise ConfigError(
            f"the AWS profile '{name}' does not exist",
            hint=f"add it to {keys_file}, or choose another profile",
        )
    profile = {key: value for values in found for key, value in values.items()}
    if needs_endpoint:
        profile["endpoint_url"] = _endpoint(chosen, profile, config)
        if named_config and not profile["endpoint_url"] and not _exists(_path(named_config)):
            raise ConfigError(
                "the file that AWS_CONFIG_FILE names does not exist",
                context={"file": named_config},
                hint="correct or unset the variable, or give an endpoint",
            )
    return profile


def _endpoint(name: str, profile: Section, config: list[tuple[str, Section]]) -> str:
    """An endpoint for S3 overrides the one for all services. "": the profile has none."""
    services: Section = {}
    if wanted := _title(profile.get("services", "")):
        found = [values for title, values in config if title == f"services {wanted}"]
        if not found:
            raise ConfigError(
                f"the AWS profile '{name}' names the section [services {wanted}], which is missing",
                hint="add the section to the AWS configuration, or give an endpoint",
            )
        services = {key: value for values in found for key, value in values.items()}
    # The endpoint plugin of the command line's version 1 nests it in the profile itself.
    for nested in (services.get("s3"), profile.get("s3"), profile.get("s3api")):
        if match := _NESTED.search(nested or ""):
            return match[1]
    if endpoint := profile.get("endpoint_url"):
        return endpoint
    for key, value in (*services.items(), *profile.items()):
        is_other_service = value.startswith("\n") and not key.startswith("s3")
        if not is_other_service and (match := _LIKE_ENDPOINT.search(f"{key} = {value}")):
            raise ConfigError(
                f"'{match[1]}' in the AWS profile '{name}' is misspelt or misplaced",
                hint="write endpoint_url in the profile, or indented below `s3 =` in its services",
            )
    return ""


def _sections(file: str, *, is_needed: bool) -> list[tuple[str, Section]]:
    parser, path = configparser.RawConfigParser(strict=False), _path(file)
    try:
        if _exists(path):
            parser.read_string(read_text(path, "the AWS settings", _FILE_MAX))
    except ConfigError:
        if is_needed:
            raise
    except configparser.Error:  # its text quotes the line, which can be a secret
        if is_needed:
            raise ConfigError(
                "the AWS settings are not in INI format", context={"file": path}
            ) from None
        return []
    return [(_title(title), dict(values)) for title, values in parser.items()]


def _title(text: str) -> str:
    return " ".join(re.sub("[\"']", "", text).split())


def _path(file: str) -> Path:
    return Path(os.path.expanduser(file))  # noqa: PTH111 - never raises


def _exists(path: Path) -> bool:
    """Also a broken link, and whatever is in a closed ~/.aws. Not in another user's home."""
    try:
        path.lstat()
    except OSError as error:
        return isinstance(error, PermissionError) and os.path.lexists(path.parent)
    return True
