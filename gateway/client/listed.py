# SPDX-License-Identifier: BSD-3-Clause
"""The metadata servers that setup lists on this machine, for clients that started before a change.

csrc/volume/mds/mds.c reads the same file.
"""

from collections.abc import Collection
from pathlib import Path

from gateway.errors import CopygateError
from gateway.rpc.endpoint import parse_endpoint

FILE = "/etc/copygate/servers"
"""One line of data path addresses, with commas between them."""


def further_servers(known: Collection[str]) -> list[str]:
    """The gRPC addresses that `known` lacks. Empty if it is of another cluster."""
    try:
        words = Path(FILE).read_text().strip().split(",")
        listed = [str(parse_endpoint(word).grpc_beside) for word in words]
    except OSError, ValueError, CopygateError:
        return []
    new = [address for address in listed if address not in known]
    return new if len(new) < len(listed) else []
