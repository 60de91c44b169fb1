# SPDX-License-Identifier: BSD-3-Clause
"""`copygate bench`: what the IO core does on a volume, without NBD in between."""

import threading
from typing import Any

import click

from gateway.cli.app import SIZE, VOLUME, App, pairs, pass_app
from gateway.units import format_rate, format_size
lazy from gateway import cancellation
lazy from gateway.cli import load
lazy from gateway.volumes.names import volume_path
lazy from gateway.volumes.writing import open_for_writing

WRITES = ("write", "randwrite", "randrw")


def figures(raw: dict[str, Any]) -> dict[str, Any]:
    """Adds the rates to what the load counted."""
    seconds = raw["elapsed_ns"] / 1e9 or 1e-9
    done = raw["reads"] + raw["writes"]
    moved = raw["read_bytes"] + raw["written_bytes"]
    return {
        **raw,
        "ios": done,
        "iops": done / seconds,
        "bytes_per_second": moved / seconds,
        "cpu_us_per_io": raw["cpu_ns"] / 1000 / done if done else None,
        "cpu_cores": raw["cpu_ns"] / 1e9 / seconds,
    }


def _latency(values: dict[str, int]) -> str:
    return ", ".join(f"{name} {value / 1000:.0f}" for name, value in values.items())


def _show(found: dict[str, Any]) -> None:
    rows: list[tuple[str, object]] = [
        ("IOPS", format_rate(found["iops"])),
        ("throughput", f"{format_size(round(found['bytes_per_second']))}/s"),
        ("IOs", f"{found['ios']} in {found['elapsed_ns'] / 1e9:.2f} s"),
    ]
    for kind in ("read", "write"):
        if values := found[f"{kind}_latency_ns"]:
            rows.append((f"{kind} latency, us", _latency(values)))
    if found["cpu_us_per_io"] is not None:
        text = f"{found['cpu_us_per_io']:.2f} us ({found['cpu_cores']:.2f} cores)"
        rows.append(("client CPU per IO", text))
    rows.append(("requests", f"{found['requests']}, {found['retries']} retries"))
    pairs(rows)


@click.command()
@click.argument("volume", type=VOLUME)
@click.option(
    "--rw", type=click.Choice(["randread", "randwrite", "read", "write", "randrw"]),
    default="randread", show_default=True,
    help="I/O pattern, named as in fio.",
)  # fmt: skip
@click.option("--bs", type=SIZE, default="4K", show_default=True, help="Size of each I/O request.")
@click.option(
    "--iodepth", type=click.IntRange(1, 1024), default=32, show_default=True,
    help="Number of requests in flight.",
)  # fmt: skip
@click.option(
    "--runtime", type=click.FloatRange(0.01, 86400), default=5.0, show_default=True,
    help="Duration of the measurement, in seconds.",
)  # fmt: skip
@click.option(
    "--ramp", type=click.FloatRange(0, 3600), default=0.5, show_default=True,
    help="Warm-up time before the measurement, in seconds.",
)  # fmt: skip
@click.option("--size", type=SIZE, help="Use only this many bytes at the start of the volume.")
@click.option(
    "--rwmixread", type=click.IntRange(0, 100), default=50, show_default=True,
    help="Percentage of reads with --rw randrw.",
)  # fmt: skip
@click.option(
    "--seed", type=click.IntRange(0), default=1, show_default=True,
    help="Seed of the random number generator.",
)  # fmt: skip
@click.option(
    "--destroy-data", is_flag=True,
    help="Allow patterns that write. They overwrite the data of the volume.",
)  # fmt: skip
@click.option(
    "--take-over", is_flag=True,
    help="Write even if another client has the volume open for writing, and fence that client.",
)  # fmt: skip
@pass_app
def bench(
    app: App,
    *,
    volume: str,
    rw: str,
    bs: int,
    iodepth: int,
    runtime: float,
    ramp: float,
    size: int | None,
    rwmixread: int,
    seed: int,
    destroy_data: bool,
    take_over: bool,
) -> None:
    """Measure the performance of the I/O core on a volume.

    The command reports IOPS, latency percentiles and CPU time per request. The benchmark loop is
    written in C, runs in one thread and does not use NBD. Size suffixes are powers of two.
    """
    if not 1 <= bs <= 4 << 20:
        raise click.BadParameter("must be between 1 and 4M bytes", param_hint="--bs")
    if rw in WRITES and not destroy_data:
        raise click.UsageError(
            f"--rw {rw} overwrites the data in the volume: add --destroy-data to confirm"
        )
    inflight, interrupted = max(128, iodepth), threading.Event()
    with cancellation.scope(interrupted), app.core(errors_only=True) as client:
        if rw in WRITES:
            opened = open_for_writing(
                app, client, volume_path(volume),
                take_over=take_over, io_timeout=None, inflight_max=inflight,
            )  # fmt: skip
        else:
            opened = client.open_volume(volume, read_only=True, inflight_max=inflight)
        raw = load.run(
            opened,
            kind=rw,
            block_size=bs,
            depth=iodepth,
            read_percent=rwmixread,
            runtime_s=runtime,
            ramp_s=ramp,
            span=size or 0,
            seed=seed,
            interrupted=interrupted,
        )
    options = {"volume": volume, "rw": rw, "bs": bs, "iodepth": iodepth}
    found = {**options, **figures(raw)}
    app.emit(found, lambda: _show(found))
