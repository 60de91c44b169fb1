# SPDX-License-Identifier: BSD-3-Clause
"""The import of a large, sparse, compressed image: memory, temporary files and time."""

import os
import random
import shutil
import statistics
import subprocess
import time
from compression import zstd
from pathlib import Path

from loads import say
from support.stack import Stack
from support.tools import COPYGATE, run
from targets import Target

SIZE = 20 << 30
SMALL_SIZE = SIZE // 16
"""For the comparison: nbdcopy writes all zeros from a pipe, which takes minutes for SIZE."""
_RUN_DISTANCE = 320 << 20
_RUN_BYTES = 16 << 20
_LIMIT_S = 1800


def _make_image(raw: Path, size: int) -> Path:
    """5 % of the disk is data, which compresses to half."""
    pick = random.Random(1)  # noqa: S311 - test data
    image, zeros = raw.with_name(f"{raw.name}.zst"), bytes(1 << 20)
    parameter = zstd.CompressionParameter
    options = {parameter.compression_level: 1, parameter.checksum_flag: 1}
    with raw.open("wb") as file, zstd.open(image, "wb", options=options) as packed:
        file.truncate(size)
        for offset in range(0, size, _RUN_DISTANCE):
            data = pick.randbytes(_RUN_BYTES // 2).hex().encode()
            os.pwrite(file.fileno(), data, offset)
            packed.write(data)
            for _ in range((_RUN_DISTANCE - _RUN_BYTES) // len(zeros)):
                packed.write(zeros)
    return image


def _import(stack: Stack, image: Path) -> tuple[float, int, int]:
    """Seconds, peak resident bytes, and bytes written to files, of the command and its children."""
    where = ("--mds", stack.mds_address, "--mds-grpc", f"127.0.0.1:{stack.grpc_port}")
    command = [COPYGATE, *where, "import", str(image), "ours"]
    began = time.monotonic()
    with subprocess.Popen(command, env=stack.env, stdout=subprocess.DEVNULL) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status != 0:
        raise RuntimeError(f"the import ended with wait status {status}")
    return time.monotonic() - began, usage.ru_maxrss << 10, usage.ru_oublock * 512


def _pipeline(stack: Stack, image: Path) -> float:
    stack.create_volume("theirs", str(SMALL_SIZE))
    gateway = stack.gateway("theirs")
    script = 'zstd -dc "$0" | nbdcopy --flush --destination-is-zero - "$1"'
    began = time.monotonic()
    run("bash", "-o", "pipefail", "-c", script, image, gateway.uri, timeout=_LIMIT_S)
    seconds = time.monotonic() - began
    gateway.daemon.stop()
    return seconds


def measure_images(folder: Path, rounds: int) -> dict[str, float]:
    """Imports and verifies the large image, then alternates with the pipeline on the small one."""
    say("images: a 20 GiB sparse .raw.zst")
    ours, theirs = [], []
    with Stack(folder / "images") as stack:
        raw = stack.folder / "large.raw"
        seconds, memory, written = _import(stack, _make_image(raw, SIZE))
        gateway = stack.gateway("ours")
        run("qemu-img", "compare", "-f", "raw", "-F", "raw", raw, gateway.uri, timeout=_LIMIT_S)
        gateway.daemon.stop()
        image = _make_image(stack.folder / "small.raw", SMALL_SIZE)
        for _ in range(rounds):
            stack.copygate("volume", "delete", "ours", "--permanent")
            ours.append(_import(stack, image)[0])
            theirs.append(_pipeline(stack, image))
            stack.copygate("volume", "delete", "theirs", "--permanent")
    shutil.rmtree(stack.folder)
    return {
        "large_s": seconds,
        "memory_mib": memory / (1 << 20),
        "files_mib": written / (1 << 20),
        "import_s": statistics.median(ours),
        "pipeline_s": statistics.median(theirs),
    }


def judge_images(found: dict[str, float]) -> list[Target]:
    """The targets, if they were measured."""
    if not found:
        return []
    what = "import of a 20 GiB sparse .raw.zst"
    ours, theirs = found["import_s"], found["pipeline_s"]
    took = f"in {found['large_s']:.1f} s"
    times = f"{ours:.1f} s / {theirs:.1f} s"
    return [
        Target(f"{what}, peak memory", 300, found["memory_mib"], False, "MiB", took),
        Target(f"{what}, written to local files", 1, found["files_mib"], False, "MiB", ""),
        Target(
            "import of 1.25 GiB, time / zstd -dc | nbdcopy", 1.0, ours / theirs, False, "x", times
        ),
    ]
