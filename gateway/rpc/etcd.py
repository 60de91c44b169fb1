# SPDX-License-Identifier: BSD-3-Clause
"""A client of etcd on grpc.aio: several members, of which any that answers will do, and TLS."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from pathlib import Path

import grpc
import grpc.aio
from google.protobuf.message import Message

from gateway.errors import (
    AccessError,
    CopygateError,
    NoSpaceError,
    NotFoundError,
    StorageError,
    UnavailableError,
)
from gateway.proto import etcd_pb2 as et
from gateway.rpc.etcd_config import EtcdConfig
from gateway.rpc.etcd_member import KEEP_ALIVE, LONG_S, STATUS, TRY_S, Member, is_denial
from gateway.rpc.etcd_members import Members
from gateway.rpc.grpc_errors import cause

__all__ = ["CompactedError", "EtcdClient", "EtcdConfig", "after"]

log = logging.getLogger(__name__)


PAUSE_S = 0.05
"""After all members were asked in vain."""
PAGE = 50_000
"""Records that are read at a time. For each page etcd looks at all that are left."""
PAGE_S = 60.0
NO_SPACE = 1
"""The alarm."""
DEFRAGMENT = "Maintenance/Defragment"
MOVE_LEADER = "Maintenance/MoveLeader"
_REFUSED = {
    grpc.StatusCode.INVALID_ARGUMENT,
    grpc.StatusCode.FAILED_PRECONDITION,
    grpc.StatusCode.UNIMPLEMENTED,
    grpc.StatusCode.DATA_LOSS,  # the alarm CORRUPT
}
_MEMBER_UNFIT = ("not supported for learner", "etcdserver: not leader")
"""These come with FAILED_PRECONDITION, but concern the member and not the request."""


class CompactedError(Exception):
    """What is asked for is no more, or has never been, in etcd's history."""


def after(prefix: bytes) -> bytes:
    """The end of the range of keys with the prefix, whose last byte is not 255."""
    return prefix[:-1] + bytes((prefix[-1] + 1,))


class EtcdClient:
    """All methods raise UnavailableError when no member answers, NoSpaceError when etcd takes no
    more, AccessError, and StorageError for what else it refuses.

    Members are asked one after the other until one answers: what is asked for may be done twice.
    """

    def __init__(self, config: EtcdConfig, members_file: Path | None = None) -> None:
        """``members_file`` keeps the members that look() discovers. Raises ConfigError."""
        self.config = config
        self._members = Members(config, members_file)
        self._hint = "check that the etcd members are running and that these are their client URLs"
        if any(endpoint.startswith("https:") for endpoint in config.endpoints):
            self._hint += "; also check the certificates (--etcd-ca, --etcd-cert)"

    async def close(self) -> None:
        await self._members.close()

    @property
    def member(self) -> Member:
        """The member that receives the next request."""
        return self._members.current

    @property
    def names(self) -> Mapping[str, str]:
        """See Members.names."""
        return self._members.names

    @property
    def usable(self) -> list[Member]:
        """The members that can receive requests."""
        return self._members.usable

    async def get(self, key: bytes, revision: int = 0) -> et.KeyValue | None:
        """The record as of a revision, or of now. Raises CompactedError."""
        request = et.RangeRequest(key=key, revision=revision)
        found = (await self._call("KV/Range", request, et.RangeResponse)).kvs
        return found[0] if found else None

    async def revision(self, key: bytes = b"\0") -> int:
        """Of the last change to any key. The user must be permitted to read ``key``."""
        answer = await self._call("KV/Range", et.RangeRequest(key=key), et.RangeResponse)
        return answer.header.revision

    async def read(self, *prefixes: bytes) -> et.TxnResponse:
        """Reads a few small ranges at one revision, with one response for each prefix."""
        ranges = (et.RangeRequest(key=prefix, range_end=after(prefix)) for prefix in prefixes)
        request = et.TxnRequest(success=[et.Operation(range=one) for one in ranges])
        return await self._call("KV/Txn", request, et.TxnResponse)

    async def check_writable(self, key: bytes) -> None:
        """Raises the error that a write to ``key`` would get, and changes nothing.

        etcd checks permissions and alarms for both branches of a transaction before it compares.
        """
        never = et.Compare(target=et.Compare.CREATE, key=key, create_revision=-1)
        request = et.TxnRequest(compare=[never], success=[et.Operation(put=et.PutRequest(key=key))])
        await self._call("KV/Txn", request, et.TxnResponse, 2 * TRY_S)

    async def pages(self, prefix: bytes, revision: int = 0) -> AsyncIterator[et.RangeResponse]:
        """All records whose keys have the prefix, as of the revision in each page's header: the
        given one, or the latest."""
        request = et.RangeRequest(
            key=prefix, range_end=after(prefix), limit=PAGE, revision=revision
        )
        more = True
        while more:
            page = await self._call("KV/Range", request, et.RangeResponse, PAGE_S, PAGE_S)
            request.revision = page.header.revision = request.revision or page.header.revision
            more = page.more
            if more:
                request.key = page.kvs[-1].key + b"\0"
            yield page

    async def try_txn(self, request: et.TxnRequest, try_s: float = LONG_S) -> et.TxnResponse:
        """Asks one member, once: when that raises UnavailableError the transaction may be made, and
        may still be made later."""
        return await self._call("KV/Txn", request, et.TxnResponse, 0, try_s)

    async def compact(self, revision: int, try_s: float = LONG_S) -> None:
        """Forgets what was before the revision."""
        request = et.CompactionRequest(revision=revision, physical=True)
        with contextlib.suppress(CompactedError):
            await self._call("KV/Compact", request, et.CompactionResponse, try_s=try_s)

    async def grant(self, ttl_s: int) -> et.LeaseResponse:
        """A new lease; one that nobody heard of ends by itself."""
        return await self._call(
            "Lease/LeaseGrant", et.LeaseGrantRequest(ttl=ttl_s), et.LeaseResponse
        )

    async def try_renew(self, lease: int, try_s: float) -> int:
        """For how many seconds the lease goes on from when this was called; 0 if it has ended. Asks
        one member."""
        request = et.LeaseRequest(id=lease)
        return (await self._call(KEEP_ALIVE, request, et.LeaseResponse, 0, try_s)).ttl

    async def revoke(self, lease: int) -> None:
        """Ends the lease, and deletes its keys."""
        with contextlib.suppress(NotFoundError):
            await self._call("Lease/LeaseRevoke", et.LeaseRequest(id=lease), et.LeaseResponse, 2)

    async def watch(self, prefix: bytes, revision: int) -> AsyncGenerator[et.WatchResponse]:
        """Changes of keys with the prefix from the revision on, whole revisions at a time, from one
        member: raises UnavailableError when it is lost. Raises CompactedError."""
        member = self.member
        call = member.open_watch()
        try:
            create = et.WatchCreateRequest(
                key=prefix, range_end=after(prefix), start_revision=revision
            )
            await call.write(et.WatchRequest(create=create))
            async for response in call:
                if response.compact_revision:
                    raise CompactedError
                if response.canceled:
                    break
                yield response
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError) as error:
            self.leave(member)
            raise UnavailableError(
                "lost the connection to an etcd member", context={"member": member.url}
            ) from error
        finally:
            call.cancel()
        self.leave(member)
        raise UnavailableError("etcd closed a watch stream")

    def leave(self, member: Member) -> None:
        """See Members.leave."""
        self._members.leave(member)

    async def look(self, key: bytes) -> dict[str, str]:
        """Updates the member list. Returns each member's problem by URL, empty if it has none.

        If etcd would refuse a write to ``key``, that is a problem of every member.
        """
        problems = await self._members.refresh()
        try:
            await self.check_writable(key)
        except UnavailableError:
            pass  # the members' own problems give the reason
        except CopygateError as error:
            reason = str(error.context.get("reason", error)).removeprefix("etcdserver: ")
            if isinstance(error, AccessError):
                reason = f"access denied ({reason})"
            return {url: found or f"refuses writes: {reason}" for url, found in problems.items()}
        return problems

    async def tidy(self, unused_bytes: int, *, may_pause: bool = True) -> None:
        """Gives space back to the disks of members that have more than that which they do not use,
        one after the other; then etcd takes records again if it had run out of space.

        A leader renews no lease meanwhile, so it first passes its leadership on. If no member can
        take that, the leader is left out unless ``may_pause``.
        """
        pause_s = 0.0
        for member in self._members.usable:
            # A client that the last member has kept waiting turns to this one, to renew its lease.
            await asyncio.sleep(pause_s)
            try:
                status = await member.ask(STATUS, et.StatusRequest(), et.StatusResponse)
                if status.db_size - status.db_size_in_use <= unused_bytes:
                    continue
                follows = status.leader != status.header.member_id
                if follows or await self._pass_leadership(member) or may_pause:
                    self.leave(member)
                    pause_s = TRY_S
                    request = et.DefragmentRequest()
                    await member.ask(DEFRAGMENT, request, et.DefragmentResponse, 10 * LONG_S)
            except grpc.aio.AioRpcError as error:
                log.warning("cannot defragment etcd member %s: %s", member.url, cause(error))
        alarms = await self._call("Maintenance/Alarm", et.AlarmRequest(), et.AlarmResponse)
        for alarm in alarms.alarms:
            if alarm.alarm == NO_SPACE:
                lift = et.AlarmRequest(
                    action=et.AlarmRequest.DEACTIVATE, member_id=alarm.member_id, alarm=alarm.alarm
                )
                await self._call("Maintenance/Alarm", lift, et.AlarmResponse)

    async def _pass_leadership(self, leader: Member) -> bool:
        """Only to a member that answers, because a leader takes no writes while it tries."""
        for other in self._members.usable:
            with contextlib.suppress(grpc.aio.AioRpcError):
                status = await other.ask(STATUS, et.StatusRequest(), et.StatusResponse, TRY_S)
                if status.leader != status.header.member_id:
                    request = et.MemberRequest(id=status.header.member_id)
                    await leader.ask(MOVE_LEADER, request, et.MemberChangeResponse)
                    return True
        return False

    async def _call[M: Message](
        self,
        method: str,
        request: Message,
        kind: type[M],
        timeout_s: float = 2 * LONG_S,
        try_s: float = TRY_S,
    ) -> M:
        loop = asyncio.get_running_loop()
        deadline, failures = loop.time() + timeout_s, 0
        while True:
            member = self.member
            try:
                return await member.ask(method, request, kind, try_s)
            except grpc.aio.AioRpcError as error:
                failure = _failure(error)
                if failure is not None:
                    raise failure from error
                self.leave(member)
                if loop.time() >= deadline:
                    raise UnavailableError(
                        "etcd does not answer",
                        context={
                            "members": ",".join(one.url for one in self._members.usable),
                            "reason": cause(error, try_s),
                        },
                        hint=self._hint,
                    ) from error
            failures += 1
            if failures % len(self._members.usable) == 0:
                await asyncio.sleep(PAUSE_S)


def _failure(error: grpc.aio.AioRpcError) -> Exception | None:
    """What is wrong with the request, which has changed nothing; None if it is not known what has
    become of it, and another member, or another try, may do it."""
    code, reason = error.code(), cause(error)
    if code is grpc.StatusCode.OUT_OF_RANGE:
        return CompactedError(reason)
    if code is grpc.StatusCode.NOT_FOUND:
        return NotFoundError(reason)
    if code is grpc.StatusCode.RESOURCE_EXHAUSTED and "too many requests" not in reason:
        return NoSpaceError(
            "etcd is out of space",
            context={"reason": reason},
            hint="raise etcd's --quota-backend-bytes, or remove other applications' data from etcd",
        )
    if is_denial(error):
        return AccessError(
            "etcd denied access to this client",
            context={"reason": reason},
            hint="check --etcd-user and --etcd-password-file, and that the user may read and "
            "write the keys below --etcd-prefix",
        )
    if code in _REFUSED and not any(text in reason for text in _MEMBER_UNFIT):
        return StorageError("etcd refused a request", context={"reason": reason})
    return None
