# SPDX-License-Identifier: BSD-3-Clause
"""Names, addresses and secrets of iSCSI: what is acceptable. Pure functions.

Sources: RFC 7143 sections 4.2.7 (names) and 9.2.1 (CHAP secrets), RFC 3721; what tgtd 1.0.85 takes;
Windows' initiator, whose secrets have 12 to 16 characters.
"""

import functools
import hashlib
import ipaddress
import itertools
import re
from collections.abc import Container, Iterable

from gateway.errors import InvalidArgumentError
from gateway.rpc.endpoint import Endpoint, parse_endpoint

DEFAULT_PREFIX = "iqn.2026-11.io.copygate"
DEFAULT_PORT = 3260
NAME_MAX = 223
SECRET_MIN, SECRET_MAX = 12, 16
USER_MAX = NAME_MAX  # Windows proposes its initiator name as the CHAP name
# SAM's single-level addressing. Without a number given the first is 1, as tgtd's users know it.
LUN_MIN, LUN_FIRST, LUN_MAX = 0, 1, 255
GROUP_MIN, GROUP_MAX = 1, 65535
BLOCK_SIZES = (512, 4096)
GATEWAY_MAX = 63

# tgtd takes letters, digits, ':', '.' and '-' in a target's name. Names are not case-sensitive
# (RFC 3722), but tgtd compares them byte by byte, so they are kept in lower case.
_TARGET = re.compile(r"iqn\.\d{4}-(0[1-9]|1[0-2])\.[a-z0-9]([a-z0-9.-]*[a-z0-9])?(:[a-z0-9:.-]+)?")
_INITIATOR = re.compile(
    r"iqn\.\d{4}-\d{2}\.[!-+\--~]+|eui\.[0-9a-f]{16}|naa\.([0-9a-f]{16}|[0-9a-f]{32})"
)
_USER = re.compile(r"[!-+\--<>-~]+")
_GATEWAY = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?")


def check_target_name(name: str) -> str:
    """Checks a target's name (IQN); returns it in lower case."""
    if len(name) > NAME_MAX:
        raise InvalidArgumentError(
            f"a target name can have at most {NAME_MAX} characters", context={"is": len(name)}
        )
    if not name.isascii() or not _TARGET.fullmatch(name.lower()):
        raise InvalidArgumentError(
            f"'{name}' is not a valid target name",
            hint="use iqn.YYYY-MM.DOMAIN:NAME with the domain reversed and only "
            "letters, digits, '.', ':' and '-', for example iqn.2026-11.com.example:disk1",
        )
    return name.lower()


def check_initiator_name(name: str) -> str:
    """Checks an initiator's name for an ACL; returns it in lower case."""
    if len(name) > NAME_MAX or not name.isascii() or not _INITIATOR.fullmatch(name.lower()):
        raise InvalidArgumentError(
            f"'{name}' is not a valid initiator name",
            hint="use the name that the initiator shows: iqn.YYYY-MM.DOMAIN:NAME (open-iscsi: "
            "/etc/iscsi/initiatorname.iscsi; Windows: Configuration), eui.HEX or naa.HEX",
        )
    return name.lower()


def default_target_name(volume: str) -> str:
    """The name of the target of a volume when none is given.

    Two volumes never get the same one: what has to be changed in a name is followed by a hash.
    """
    plain = volume.strip("/")
    clean = re.sub(r"[^a-z0-9:.-]+", "-", plain.lower().replace("/", ":")) or "-"
    room = NAME_MAX - len(DEFAULT_PREFIX) - 1
    if clean.replace(":", "/") != plain or ":" in plain or len(clean) > room:
        digest = hashlib.sha256(plain.encode()).hexdigest()[:8]
        clean = f"{clean[: room - 9]}.{digest}"
    return f"{DEFAULT_PREFIX}:{clean}"


def free_target_name(volume: str, taken: Container[str]) -> str:
    """The default name, with a number if another target has it, as after a rename."""
    name = default_target_name(volume)
    numbered = (f"{name[: NAME_MAX - 8]}.{number}" for number in itertools.count(2))
    return next(one for one in itertools.chain([name], numbered) if one not in taken)


def parse_portal(text: str) -> tuple[str, int]:
    """Splits ADDRESS, ADDRESS:PORT or [V6]:PORT into the address, bare, and the port (3260)."""
    has_port = not text.endswith("]") and ":" in text
    try:
        portal = parse_endpoint(text if has_port else f"{text}:{DEFAULT_PORT}")
        return str(ipaddress.ip_address(portal.host)), portal.port
    except (InvalidArgumentError, ValueError) as error:
        raise InvalidArgumentError(
            f"'{text}' is not a valid portal",
            hint="use IP-ADDRESS:PORT, for example 192.0.2.1:3260 or [2001:db8::1]:3260",
        ) from error


def format_portal(address: str, port: int) -> str:
    """ADDRESS:PORT or [V6]:PORT."""
    return str(Endpoint(host=address, port=port))


def check_portal(text: str) -> str:
    """Checks a portal; returns it written out."""
    return format_portal(*parse_portal(text))


def is_local_portal(text: str) -> bool:
    """Whether only this machine reaches a portal."""
    return ipaddress.ip_address(parse_portal(text)[0]).is_loopback


def is_wildcard(portal: str) -> bool:
    """Whether a portal stands for all addresses of its machine."""
    return ipaddress.ip_address(parse_portal(portal)[0]).is_unspecified


def machine_addresses(portals: Iterable[str]) -> set[str]:
    """The addresses of portals that identify a machine: neither loopback nor a wildcard."""
    addresses = (ipaddress.ip_address(parse_portal(portal)[0]) for portal in portals)
    return {str(one) for one in addresses if not (one.is_loopback or one.is_unspecified)}


@functools.lru_cache(maxsize=4096)
def overlap(one: str, other: str) -> bool:
    """Whether two portals have an address in common. `[::]` includes the IPv4 addresses."""
    (address, port), (address2, port2) = parse_portal(one), parse_portal(other)
    first, second = ipaddress.ip_address(address), ipaddress.ip_address(address2)
    return port == port2 and (
        first.packed == second.packed
        or (first.is_unspecified and first.version >= second.version)
        or (second.is_unspecified and second.version >= first.version)
    )


def with_ipv4(portals: Iterable[str]) -> list[str]:
    """The portals, and `0.0.0.0` on the port of each `[::]`.

    IPv4 gets a socket of its own, so that tgtd sees no IPv4-mapped addresses.
    """
    given = list(portals)
    ports = (parse_portal(one)[1] for one in given if one.startswith("[") and is_wildcard(one))
    implied = (format_portal("0.0.0.0", port) for port in ports)  # noqa: S104
    return list(dict.fromkeys((*given, *implied)))


def check_chap_choice(*, disable: bool, enable: bool) -> None:
    """Raises InvalidArgumentError if CHAP is both disabled and given an account."""
    if disable and enable:
        raise InvalidArgumentError(
            "--no-chap cannot be combined with --chap, --add-chap, --remove-chap or --mutual-chap"
        )


def check_user(name: str, option: str) -> str:
    """Checks the name of an account."""
    if not 1 <= len(name) <= USER_MAX or not _USER.fullmatch(name):
        raise InvalidArgumentError(
            f"{option} is not a valid user name: '{name}'",
            hint=f"use 1 to {USER_MAX} printable ASCII characters other than space, ',' and '='",
        )
    return name


def check_secret(secret: bytes, option: str) -> bytes:
    """Checks a CHAP secret; the message does not repeat it."""
    if any(not 0x21 <= byte <= 0x7E for byte in secret):
        raise InvalidArgumentError(
            f"the secret of {option} contains a space, control or non-ASCII character",
            hint="use printable ASCII characters; initiators differ in how they encode others",
        )
    if not SECRET_MIN <= len(secret) <= SECRET_MAX:
        raise InvalidArgumentError(
            f"the secret of {option} has {len(secret)} characters",
            hint=f"use {SECRET_MIN} to {SECRET_MAX} characters; shorter secrets can be guessed "
            "from captured traffic, and Windows rejects longer ones",
        )
    return secret


def check_gateway(name: str) -> str:
    """Checks a gateway's name: it stands in tgtd's options."""
    if len(name) > GATEWAY_MAX or not _GATEWAY.fullmatch(name):
        raise InvalidArgumentError(
            f"'{name}' is not a valid gateway name",
            hint=f"use at most {GATEWAY_MAX} letters, digits, '.', '_' and '-', like a host name",
        )
    return name


def check_timeout(text: str) -> str:
    """Checks how long a command waits for the cluster: seconds, or "forever"."""
    if text != "forever" and not (re.fullmatch(r"[0-9]{1,4}", text) and 1 <= int(text) <= 3600):
        raise InvalidArgumentError(f"'{text}' is neither 1 to 3600 seconds nor forever")
    return text
