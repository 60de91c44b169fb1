# SPDX-License-Identifier: BSD-3-Clause
"""What initiators are told that ask any portal for targets: all targets, by all gateways.

Each tgtd knows its own target alone. The backing store module answers for it, from a file that the
gateway writes; csrc/frontends/tgt/iscsi/discovery.h says what is in it.
"""

import ipaddress
from collections.abc import Iterable, Iterator
from pathlib import Path

from gateway.iscsi import accounts, rules
from gateway.proto.iscsi_pb2 import ExportRecord, GatewayPortals

FILE = "targets"
VARIABLE = "COPYGATE_TARGETS"
"""Names the file to tgtd's module."""


def text(exports: Iterable[ExportRecord], gateway: str) -> str:
    """The file's text, for the gateway of this name."""
    lines = []
    for record in exports:
        entries = [*record.gateways]
        if record.floating:  # one port, whichever gateway serves it
            entries = [entry for entry in entries if entry.gateway == gateway] or entries[:1]
        portals = [line for entry in entries for line in _portals(entry, gateway)]
        if portals and record.luns:
            lines.append(f"target {record.iqn}")
            lines += [
                f"{'group' if entry.gateway == gateway else 'peer'} {entry.group} {entry.gateway}"
                for entry in entries
            ]
            if record.discovery_chap:
                lines += [f"chap {user}" for user in accounts.of(record)]
            lines += [*(f"allow {name}" for name in record.acl), *portals]
    return "".join(f"{line}\n" for line in lines)


def _portals(entry: GatewayPortals, gateway: str) -> Iterator[str]:
    mine = entry.gateway == gateway
    # A gateway is a portal group, with the number of its target port group.
    tag = entry.group
    for portal in rules.with_ipv4(entry.portals):
        host, port = rules.parse_portal(portal)
        address = ipaddress.ip_address(host)
        if address.is_unspecified:
            # What another machine's addresses are is not recorded.
            if mine:
                yield f"any{address.version} {port},{tag}"
        elif not address.is_loopback:
            yield f"portal {portal},{tag}"
        elif mine:
            yield f"local {portal},{tag}"


def write(folder: Path, content: str) -> None:
    """Puts the text in its place, whole: tgtds read it at any time. Raises OSError."""
    new = folder / f"{FILE}.new"
    new.write_text(content)
    new.replace(folder / FILE)
