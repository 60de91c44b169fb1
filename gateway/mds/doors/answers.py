# SPDX-License-Identifier: BSD-3-Clause
"""How methods whose responses have a status answer: also with what is refused."""

import logging
from collections.abc import Awaitable, Callable
from typing import Any

from google.protobuf.message import Message

from gateway.errors import NoSpaceError, StorageError
from gateway.mds.store.refusal import RefusalError
from gateway.proto import nameserver2_pb2 as ns
from gateway.rpc.service import Peer, Reply

log = logging.getLogger(__name__)


async def answer(
    name: str,
    work: Awaitable[Message],
    response_type: Callable[..., Message],
    request: Any,
    peer: Peer,
) -> Reply:
    """The response that ``work`` makes, or one that says why there is none."""
    try:
        return Reply(await work)
    except RefusalError as refusal:
        return refused(name, response_type, request, refusal, peer)
    except (NoSpaceError, StorageError) as error:
        return refused(name, response_type, request, _failure(error), peer)


def _failure(error: NoSpaceError | StorageError) -> RefusalError:
    full = isinstance(error, NoSpaceError)
    return RefusalError(ns.kSegmentAllocateError if full else ns.kStorageError, str(error))


def refused(
    name: str,
    response_type: Callable[..., Message],
    request: Any,
    refusal: RefusalError,
    peer: Peer,
) -> Reply:
    """The response that carries a refusal."""
    serious = refusal.status in (ns.kOwnerAuthFail, ns.kStorageError, ns.kSegmentAllocateError)
    log.log(
        logging.WARNING if serious else logging.DEBUG,
        "%s from %s refused with %s: %s",
        name,
        peer,
        ns.StatusCode.Name(refusal.status),
        refusal.detail,
    )
    extra = {"sessionID": request.sessionID} if name == "RefreshSession" else {}
    return Reply(response_type(statusCode=refusal.status, **extra), detail=refusal.detail)
