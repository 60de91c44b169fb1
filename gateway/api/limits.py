# SPDX-License-Identifier: BSD-3-Clause
"""IO limits of volumes, and their defaults per pool."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Literal, TypedDict, Unpack, cast

from gateway.base.session import Session
from gateway.errors import InvalidArgumentError
from gateway.limits import BURST_SECONDS_DEFAULT, KINDS, problem, title
from gateway.proto.limits_pb2 import LimitChange
from gateway.proto.nameserver2_pb2 import ThrottleParams, ThrottleType
from gateway.records import Volume
from gateway.units import parse_size
from gateway.volumes import namespace

REMOVE = "default"
UNLIMITED = "unlimited"


@dataclass(frozen=True, slots=True)
class Limit:
    """One limit, in operations or bytes per second."""

    kind: str
    """One of iops, read_iops, write_iops, bandwidth, read_bandwidth and write_bandwidth."""
    rate: int | None
    """None: unlimited, whatever the pool's default is."""
    burst: int | None
    burst_seconds: int | None
    source: Literal["volume", "pool"]


class LimitSettings(TypedDict, total=False):
    """Each is a rate per second. A limit can also be "default" or "unlimited"."""

    iops: int | str | None
    read_iops: int | str | None
    write_iops: int | str | None
    bandwidth: int | str | None
    read_bandwidth: int | str | None
    write_bandwidth: int | str | None
    iops_burst: int | str | None
    read_iops_burst: int | str | None
    write_iops_burst: int | str | None
    bandwidth_burst: int | str | None
    read_bandwidth_burst: int | str | None
    write_bandwidth_burst: int | str | None
    burst_seconds: int | None


class Limits:
    """The IO limits of a cluster. A change reaches open volumes within seconds."""

    def __init__(self, session: Session) -> None:
        self._session = session

    def get(self, volume: str) -> tuple[Limit, ...]:
        """Returns the limits that apply to a volume or a snapshot: its own and its pool's."""
        return limits_of(namespace.get(self._session, volume))

    def set(
        self, volume: str, *, clear: bool = False, **settings: Unpack[LimitSettings]
    ) -> tuple[Limit, ...]:
        """Changes a volume's own limits, and returns the limits that apply afterwards.

        Each given limit is replaced together with its burst. The others stay, unless `clear` is
        true. "default" removes a limit, and "unlimited" also overrides the pool's default. Raises
        UnsupportedError on a CurveBS cluster.
        """
        change = limit_change(settings, clear)
        return limits_of(self._session.run(lambda mds: mds.set_limits(volume, change)))

    def get_pool(self, pool: str) -> tuple[Limit, ...]:
        """Returns the default limits for each volume of a pool."""
        return self._pool(pool, None)

    def set_pool(
        self, pool: str, *, clear: bool = False, **settings: Unpack[LimitSettings]
    ) -> tuple[Limit, ...]:
        """Like `set`, for the defaults of a pool. They also apply to its existing volumes."""
        return self._pool(pool, limit_change(settings, clear))

    def _pool(self, pool: str, change: LimitChange | None) -> tuple[Limit, ...]:
        if not pool:
            raise InvalidArgumentError("the name of the pool is empty")
        found = self._session.run(lambda mds: mds.pool_limits(pool, change))
        return _described(found, inherited=~0)


def limits_of(volume: Volume) -> tuple[Limit, ...]:
    """The limits in a reply of the MDS."""
    return _described(volume.limits, volume.inherited_limits)


def _described(found: Iterable[ThrottleParams], inherited: int) -> tuple[Limit, ...]:
    return tuple(
        Limit(
            kind=KINDS[limit.type - 1],
            rate=limit.limit or None,
            burst=limit.burst or None,
            burst_seconds=limit.burstLength or None,
            source="pool" if inherited >> limit.type & 1 else "volume",
        )
        for limit in sorted(found, key=lambda limit: limit.type)
    )


def _rate(kind: str, value: object) -> int:
    text = str(value)
    if not kind.endswith("iops"):
        return parse_size(text.removesuffix("/s"))
    if not re.fullmatch(r"-?\d{1,20}", text, re.ASCII):
        raise InvalidArgumentError(
            f"'{text}' is not a number of operations per second", hint="write it as 5000"
        )
    return int(text)


def limit_change(settings: Mapping[str, object], clear: bool) -> LimitChange:
    """Converts the arguments of `Limits.set`. Raises InvalidArgumentError."""
    if unknown := settings.keys() - LimitSettings.__annotations__.keys():
        raise InvalidArgumentError(f"there is no limit named {min(unknown)}")
    seconds = settings.get("burst_seconds")
    if seconds is not None and type(seconds) is not int:
        raise InvalidArgumentError(f"the burst length must be whole seconds, not {seconds!r}")
    change = LimitChange(clear=clear)
    for number, kind in enumerate(KINDS, 1):
        kind_type = cast("ThrottleType.ValueType", number)
        value, peak = settings.get(kind), settings.get(f"{kind}_burst")
        if peak is not None and value in (None, REMOVE, UNLIMITED):
            raise InvalidArgumentError(
                f"the {title(kind)} burst requires a limit of the same kind",
                hint=f"also specify the {title(kind)} limit, as a number",
            )
        if value == REMOVE:
            change.remove.append(kind_type)
        elif value == UNLIMITED:
            change.put.add(type=kind_type, limit=0)
        elif value is not None:
            rate, burst, length = _rate(kind, value), None, None
            if peak is not None:
                burst = _rate(kind, peak)
                length = BURST_SECONDS_DEFAULT if seconds is None else seconds
            if why := problem(kind, rate, burst, length):
                hint = f'to remove the limit, specify "{REMOVE}" or "{UNLIMITED}"'
                raise InvalidArgumentError(why, hint="" if rate > 0 else hint)
            change.put.add(type=kind_type, limit=rate, burst=burst, burstLength=length)
    if seconds is not None and not any(limit.burst for limit in change.put):
        raise InvalidArgumentError("a burst length requires a burst")
    return change
