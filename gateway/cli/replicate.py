# SPDX-License-Identifier: BSD-3-Clause
"""`copygate replicate`, `replicas` and `promote`: a second site has the states of a volume."""

from __future__ import annotations

import logging
import time
from dataclasses import asdict, replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

import click

from gateway.cli.app import PERIOD, SIZE, VOLUME, App, pass_app, table, volume_path
from gateway.cli.cluster import connect
from gateway.cli.image import progress
from gateway.cli.snapshot import MARK, parse_keep
from gateway.errors import CopygateError, ExistsError, InvalidArgumentError, NotFoundError
from gateway.units import format_period, format_size

if TYPE_CHECKING:
    from gateway.api.replication_transfer import Sent
    from gateway.cli.cluster import Cluster
    from gateway.proto.nameserver2_pb2 import SnapshotSchedule

log = logging.getLogger(__name__)

RETRY_S = 30
"""After an error it is tried again after so long, or when the next state is due."""


@click.command()
@click.argument("volume", type=VOLUME)
@click.option(
    "--to", metavar="HOST:PORT[,...]", required=True,
    help="Address of the MDS of the destination cluster. If there are several, list all of them.",
)  # fmt: skip
@click.option(
    "--every", type=PERIOD, metavar="PERIOD",
    help="Keep running and replicate at this interval, for example 5m (default: replicate once).",
)  # fmt: skip
@click.option(
    "--keep", metavar="COUNT[,COUNT...]",
    help="Older snapshots to keep at the destination. For example, 24h,7d keeps the last snapshot "
    "of each of 24 hours and 7 days (default: none).",
)  # fmt: skip
@click.option(
    "--rate", type=SIZE, default=0,
    help="Maximum bytes to read per second, for example 50M.",
)  # fmt: skip
@pass_app
def replicate(
    app: App, *, volume: str, to: str, every: int | None, keep: str | None, rate: int
) -> None:
    """Replicate a volume to another cluster.

    The volume can stay in use. Each run stores the state of VOLUME as a snapshot of
    /replicas/VOLUME in the destination cluster, and copies only the changes since the previous run.
    After any interruption, the next run resumes the transfer.

    Run `copygate promote` at the destination to create a volume from the latest snapshot. See
    docs/replication.md.
    """
    from gateway.backup.streams import end_at_once, yield_processor  # noqa: PLC0415
    from gateway.mds.volumes.schedule import KEEP_MAX  # noqa: PLC0415

    rules = parse_keep(keep) if keep else []
    if (count := sum(rule.count for rule in rules)) > KEEP_MAX:
        raise InvalidArgumentError(f"at most {KEEP_MAX} snapshots can be kept, not {count}")
    end_at_once()
    yield_processor()
    path, due = volume_path(volume), time.monotonic()
    while True:
        try:
            sent = _send(app, path, to, rules, rate)
            _tell(app, sent, to, time.monotonic() - due)
            wait = every or 0
        except CopygateError as error:
            if every is None:
                raise
            log.error("cannot replicate %s to %s: %s", path, to, error)
            wait = min(every, RETRY_S)
        if every is None:
            return
        now = time.monotonic()
        due = max(due + wait, now)
        time.sleep(due - now)


def _send(app: App, path: str, target: str, keep: list[SnapshotSchedule.Keep], rate: int) -> Sent:
    from gateway.api.replication_transfer import Replication, Site  # noqa: PLC0415
    from gateway.core import Client  # noqa: PLC0415 - the compiled part

    other = replace(app, given_mds=target, mds_grpc=None)
    password = app.root_password()
    with (
        connect(app) as here,
        connect(other) as there,
        Client(app.mds, owner=app.owner, root_password=password) as reader,
        Client(other.mds, owner=app.owner, root_password=password) as writer,
        progress(app, "replicate") as report,
    ):
        sites = Site(here, reader), Site(there, writer)
        return Replication(*sites, path, rate=rate, keep=keep).run(report)


def _tell(app: App, sent: Sent, target: str, seconds: float) -> None:
    from gateway.api.replication_transfer import taken  # noqa: PLC0415

    at = taken(sent.state)

    def human() -> None:
        click.echo(
            f"{sent.path} replicated to {target} as of {at.astimezone():%Y-%m-%d %H:%M:%S}\n"
            f"  {format_size(sent.copied)} copied in {seconds:.1f} s"
        )
        if sent.promoted:
            click.echo(
                f"the destination also has a volume {sent.path}, promoted from an older snapshot\n"
                "  writes to that volume are not replicated back automatically",
                err=True,
            )

    app.emit(asdict(sent) | {"taken": at.isoformat(), "seconds": round(seconds, 3)}, human)


def _replicas(cluster: Cluster, folder: str) -> list[dict[str, Any]]:
    """Those below a folder, each with its whole states."""
    from gateway.api.replication_transfer import FOLDER, PART, states, taken  # noqa: PLC0415

    found: list[dict[str, Any]] = []
    try:
        entries = cluster.list(folder)
    except NotFoundError:
        return found
    for entry in entries:
        path = f"{folder}/{entry.name}"
        if entry.is_folder:
            found += _replicas(cluster, path)
            continue
        found_there = states(cluster, path)
        # The sender deletes a snapshot that stays pending, so that one has not arrived yet.
        whole = [name for name, s in found_there.items() if PART not in name and not s.is_pending]
        last = whole[-1] if whole else None
        at = taken(last) if last else None
        found.append(
            {
                "volume": path.removeprefix(FOLDER),
                "last": f"{path}{MARK}{last}" if last else None,
                "taken": at and at.isoformat(),
                "age_s": at and round((datetime.now(UTC) - at).total_seconds()),
                "states": len(whole),
                "copying": bool(cluster.sessions(path)),
                "suspect": last is not None and found_there[last].is_suspect,
            }
        )
    return found


@click.command()
@click.option(
    "--max-age", type=PERIOD, metavar="PERIOD",
    help="Exit with status 1 if a latest snapshot is older than PERIOD, or if there is none.",
)  # fmt: skip
@pass_app
def replicas(app: App, max_age: int | None) -> int:
    """List the volumes replicated from other clusters.

    The list shows the age of the latest snapshot of each volume.
    """
    from gateway.api.replication_transfer import FOLDER  # noqa: PLC0415

    with connect(app) as cluster:
        found = _replicas(cluster, FOLDER)
    rows = [
        [
            r["volume"],
            "none" if r["last"] is None else f"{format_period(max(1, r['age_s']))} ago",
            r["states"],
            "being copied" if r["copying"] else "suspect" if r["suspect"] else "",
        ]
        for r in found
    ]
    columns = ["volume", ">latest", ">snapshots", ""]
    app.emit(found, lambda: table(columns, rows, "no replicas"))
    late = max_age and any(r["age_s"] is None or r["age_s"] > max_age for r in found)
    return 1 if late else 0


@click.command()
@click.argument("volume", metavar="VOLUME", type=VOLUME)
@click.argument("new", metavar="[NEW-VOLUME]", type=VOLUME, required=False)
@pass_app
def promote(app: App, volume: str, new: str | None) -> None:
    """Create a volume from the latest replicated snapshot.

    The new volume is a clone of the latest snapshot of VOLUME that another cluster has sent, and is
    available immediately. To use an older snapshot, run `copygate clone`. The replica stays and
    continues to receive snapshots, so you can test a promotion at any time.
    """
    from gateway.api.replication_transfer import replica_path  # noqa: PLC0415

    path, made = volume_path(volume), volume_path(new or volume)
    with connect(app) as cluster:
        found = [r for r in _replicas(cluster, replica_path(path).rpartition("/")[0])
                 if r["volume"] == path and r["last"]]  # fmt: skip
        if not found:
            raise NotFoundError(
                "the volume has no complete replicated snapshot in this cluster",
                context={"volume": path},
                hint="see `copygate replicas`",
            )
        if cluster.find(made) is not None:
            raise ExistsError(
                "the volume already exists",
                context={"volume": made},
                hint=f"run `copygate promote {volume} NEW-NAME`, or rename the existing volume",
            )
        cluster.clone(found[0]["last"], made)
    if found[0]["suspect"]:
        click.echo(f"{found[0]['last']} is suspect: some of its data may be missing", err=True)
    age = format_period(max(1, found[0]["age_s"]))
    text = f"{made} created from the replica of {path} as of {age} ago"
    app.emit({"path": made, "state": found[0]["last"], "taken": found[0]["taken"]},
             lambda: click.echo(text))  # fmt: skip
