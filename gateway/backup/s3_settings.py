# SPDX-License-Identifier: BSD-3-Clause
"""Finds and checks the S3 endpoint, region, credentials and certificate authority.

The variables and files are those of the AWS command line. The object store library reads no files
and panics on a malformed value, so every value is checked here before a client exists.
"""

import functools
import ipaddress
import os
import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from gateway.backup import aws_profile
from gateway.errors import ConfigError
from gateway.textfile import ENVIRONMENT_FILE, read_environment, read_text

ENDPOINTS = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")
INSTANCE_CREDENTIALS = "COPYGATE_S3_INSTANCE_CREDENTIALS"
_ROLE_VARIABLES = (
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
)
"""With one of these sets, a container platform has named the source of the credentials."""
_KEYS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
_FILE_MAX = 4 << 20
_URL = re.compile(
    r"https?://(\w[\w-]*(\.[\w-]+)*\.?|\[[0-9a-f:.]+\])(:(?P<port>\d{1,5}))?(/[\w.~%/:@+-]*)?",
    re.ASCII | re.IGNORECASE,
)


@dataclass(frozen=True, slots=True)
class Keys:
    """Static credentials."""

    access_key_id: str
    secret_access_key: str = field(repr=False)
    token: str | None = field(repr=False)


@dataclass(frozen=True, slots=True)
class Settings:
    """How to reach an S3 service."""

    endpoint: str | None
    """None: Amazon S3."""
    region: str
    keys: Keys | None
    """None: the user asked for the role of the instance or container, or for unsigned requests."""
    ca_bundle: str | None
    """Certificates in PEM format that are trusted in addition to those of the system."""
    ignores_variables: bool = False


def load(endpoint: str | None, region: str | None) -> Settings:
    """The arguments override the variables, which override the profile. Raises ConfigError."""
    profile_name = _variable("AWS_PROFILE", "AWS_DEFAULT_PROFILE")
    keys = _keys({name: _variable(name) for name in _KEYS}, "the environment")
    endpoint = endpoint or _variable(*ENDPOINTS, "AWS_ENDPOINT")
    profile = aws_profile.read(profile_name, needs_keys=keys is None, needs_endpoint=not endpoint)
    if keys is None and not _asks_for_no_keys():
        source = f"the profile '{profile_name or 'default'}'"
        keys = _keys({name: profile.get(name.lower(), "") for name in _KEYS}, source)
        if "role_arn" in profile or (keys is None and not _has_role()):
            raise _no_credentials(profile, source)
    region = region or _variable("AWS_REGION", "AWS_DEFAULT_REGION") or profile.get("region")
    region = _region(region)
    endpoint = endpoint or profile.get("endpoint_url")
    bundle = _variable("AWS_CA_BUNDLE") or profile.get("ca_bundle")
    return Settings(
        _endpoint(endpoint) if endpoint else None,
        region,
        keys,
        _certificates(Path(bundle).expanduser()) if bundle else None,
    )


def of_profile(name: str, endpoint: str | None, region: str | None) -> Settings:
    """As `load`, but the variables are meant for another store, and do not override the profile."""
    profile = aws_profile.read(name, needs_keys=True, needs_endpoint=not endpoint)
    source = f"the profile '{name}'"
    keys = _keys({key: profile.get(key.lower(), "") for key in _KEYS}, source)
    if keys is None or "role_arn" in profile:
        raise ConfigError(
            f"{source} has no keys of its own",
            hint="give it aws_access_key_id and aws_secret_access_key, and no role_arn",
        )
    region = _region(region or profile.get("region"))
    bundle = profile.get("ca_bundle") or _variable("AWS_CA_BUNDLE")
    return Settings(
        _endpoint(endpoint or profile.get("endpoint_url") or amazon(region)),
        region,
        keys,
        _certificates(Path(bundle).expanduser()) if bundle else None,
        ignores_variables=True,
    )


def amazon(region: str) -> str:
    """The default endpoint. Without an endpoint, the library would take that of the variables."""
    return f"https://s3.{region}.amazonaws.com"


def _region(text: str | None) -> str:
    region = (text or "us-east-1").strip()
    if not re.fullmatch(r"[\w.:-]+", region, re.ASCII):
        raise ConfigError(f"{region!r} is not a valid S3 region", hint="use a name like us-east-1")
    return region


def _variable(*names: str) -> str:
    return next(filter(None, (os.environ.get(name, "").strip() for name in names)), "")


def reload(old: Settings) -> Settings:
    """As `load`, but keys in the file that the variables came from override the variables."""
    new = load(old.endpoint, old.region)
    file = _variable(ENVIRONMENT_FILE)
    values = read_environment(file) if os.path.exists(file) else {}  # noqa: PTH110 - never raises
    if keys := _keys({name: values.get(name, "").strip() for name in _KEYS}, file):
        return replace(new, keys=keys)
    # The variables do not change, so their keys cannot be newer than the last ones from the file.
    return replace(new, keys=old.keys) if _variable(_KEYS[0]) else new


def _asks_for_no_keys() -> bool:
    # The library interprets AWS_SKIP_SIGNATURE itself, and does not strip it.
    values = (_variable(INSTANCE_CREDENTIALS), os.environ.get("AWS_SKIP_SIGNATURE", ""))
    return any(value.lower() in ("1", "true", "yes", "on") for value in values)


def _has_role() -> bool:
    return any(all(map(_variable, names)) for names in _ROLE_VARIABLES)


def _keys(values: Mapping[str, str], source: str) -> Keys | None:
    key_id, secret, token = (values[name] for name in _KEYS)
    if not key_id and not secret:
        return None
    for name in _KEYS[:2]:
        if not values[name]:
            raise ConfigError(f"the S3 credentials in {source} lack {name}")
    for name, value in values.items():
        if not (value.isascii() and value.isprintable()):
            raise ConfigError(f"{name} in {source} contains a line break or a non-ASCII character")
    return Keys(key_id, secret, token or None)


def _no_credentials(profile: Mapping[str, str], source: str) -> ConfigError:
    for key in ("role_arn", "credential_process", "sso_session", "sso_start_url"):
        if key in profile:
            return ConfigError(
                f"{source} uses {key}, which Copygate does not support",
                hint="set the variables from `aws configure export-credentials --format env`",
            )
    return ConfigError(
        "no S3 credentials were found",
        hint="set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add them to ~/.aws/credentials; "
        f"to use the role of an EC2 instance, set {INSTANCE_CREDENTIALS}=1",
    )


def _endpoint(text: str) -> str:
    url = text.strip()
    scheme, separator, rest = url.partition("://")
    url = f"{scheme.lower()}://{rest}" if separator else f"https://{url}"
    found = _URL.fullmatch(url)
    if found is None or int(found["port"] or 1) > 0xFFFF or not _is_host(found[1]):
        shown = re.sub(r"[^/]*@", "", text)  # without a password
        raise ConfigError(f"{shown!r} is not a valid S3 endpoint", hint="use https://HOST[:PORT]")
    return url


def _is_host(host: str) -> bool:
    """A host in brackets, or one that ends in a number, must be an IP address."""
    if host.startswith("[") or host.rstrip(".").rpartition(".")[2].isdigit():
        try:
            ipaddress.ip_address(host.strip("[]"))
        except ValueError:
            return False
    return True


def _certificates(path: Path) -> str:
    return _checked_certificates(path, read_text(path, "the CA bundle", _FILE_MAX))


@functools.lru_cache(maxsize=1)  # a mount reads the bundle again every few seconds
def _checked_certificates(path: Path, text: str) -> str:
    pattern = r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----"
    certificates = "\n".join(re.findall(pattern, text, re.DOTALL))
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=certificates)
    except (ssl.SSLError, ValueError, TypeError) as error:
        raise ConfigError(
            "the CA bundle contains no valid certificate in PEM format",
            context={"file": path},
            hint="check AWS_CA_BUNDLE",
        ) from error
    return certificates
