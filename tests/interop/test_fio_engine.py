# SPDX-License-Identifier: BSD-3-Clause
"""The fio engine, in the installed fio. `make fio-engine` builds it."""

import json
import re
import shutil
import subprocess

import pytest
from support import libnbd
from support.stack import SHORT_LEASE_S, Stack
from support.tools import CLEAN_ENV, ROOT, fio, run, which
from support.waiting import LIMIT_S, wait_until

from gateway.api.volumes import Volumes

ENGINE = ROOT / "build/fio/fio-copygate.so"
MIB = 1 << 20
VERIFY = ("--verify=crc32c", "--verify_fatal=1", "--verify_state_save=0")

pytestmark = pytest.mark.skipif(not ENGINE.exists(), reason="run make fio-engine first")


def command(stack, *options, volume="disk"):
    words = ["fio", "--output-format=json", f"--ioengine={ENGINE}", f"--mds={stack.mds_address}"]
    return [*words, *([f"--volume={volume}"] if volume else []), *options]


def jobs(stack, *options):
    found = json.loads(run(*command(stack, *options)).stdout)["jobs"]
    assert [job["error"] for job in found] == [0] * len(found)
    return found


def refusal(stack, *options, volume="disk"):
    done = run(*command(stack, "--name=job", *options, volume=volume), status=None)
    assert done.returncode > 0, done.stderr
    return done.stderr


def read(stack, offset, length):
    with stack.new_session() as session, Volumes(session).open("disk") as disk:
        disk.seek(offset)
        return disk.read(length)


@pytest.fixture
def disk(stack):
    stack.create_volume("disk", "128M")
    return stack


@pytest.mark.shared_stack
def test_engine_and_nbd_verify_each_others_writes(disk, tmp_path):
    load = ("--rw=randwrite", "--bsrange=4k-128k", "--iodepth=16", "--size=24M", *VERIFY)
    jobs(disk, "--name=job", *load, "--do_verify=0")
    uri = disk.gateway("disk").uri
    assert fio(uri, *load, "--verify_only", workdir=tmp_path)["read"]["io_bytes"] == 24 * MIB
    fio(uri, *load, "--offset=64M", "--do_verify=0", workdir=tmp_path)
    [job] = jobs(disk, "--name=job", *load, "--offset=64M", "--verify_only")
    assert job["read"]["io_bytes"] == 24 * MIB
    assert "verify" in refusal(disk, *load, "--offset=32M", "--verify_only")


@pytest.mark.shared_stack
@pytest.mark.parametrize(
    "options",
    [
        "--bs=512 --size=1M --iodepth=512",
        "--bs=32M --size=128M --iodepth=2",
        "--bs=4k --size=1M --fsync=3",
        "--bs=4k --size=4M --iodepth=32 --iodepth_batch=8 --iodepth_batch_complete_min=0",
        "--bs=64k --size=4M --iodepth=8 --numjobs=3 --offset_increment=8M --shared=1",
        "--bs=64k --size=4M --iodepth=8 --numjobs=3 --offset_increment=8M --shared=1 --thread",
    ],
)
def test_writes_read_back(disk, options):
    for job in jobs(disk, "--name=job", "--rw=randwrite", *VERIFY, *options.split()):
        assert job["read"]["io_bytes"] == job["write"]["io_bytes"] > 0


@pytest.mark.shared_stack
def test_trim_zeroes_its_range_only(disk):
    jobs(disk, "--name=job", "--rw=write", "--bs=1M", "--size=3M", "--buffer_pattern=0x55")
    jobs(disk, "--name=job", "--rw=trim", "--bs=64k", "--offset=1M", "--size=1M", "--iodepth=4")
    assert read(disk, 0, 3 * MIB) == b"\x55" * MIB + bytes(MIB) + b"\x55" * MIB


@pytest.mark.shared_stack
def test_completion_latency_includes_reads_that_bypass_the_chunkserver(disk):
    jobs(disk, "--name=job", "--rw=write", "--size=1M", "--iodepth=16")
    done = run(*command(disk, "--name=job", "--rw=read", "--size=1M", "--loops=20"))
    assert "bypassed the chunkserver" in done.stderr
    reads = json.loads(done.stdout)["jobs"][0]["read"]
    assert reads["clat_ns"]["min"] > reads["lat_ns"]["min"] / 4


@pytest.mark.shared_stack
def test_unlink_spares_a_file_with_the_name_of_the_volume(disk, tmp_path):
    (tmp_path / "disk").touch()
    run("env", "-C", tmp_path, *command(disk, "--name=job", "--size=64k", "--unlink=1"))
    assert (tmp_path / "disk").exists()


@pytest.mark.shared_stack
def test_a_writer_keeps_its_volume_unless_the_job_takes_it_over(disk):
    writer = libnbd.connect(disk.gateway("disk").uri)
    writer.pwrite(b"first", 0)
    assert "take_over=1" in refusal(disk, "--rw=write", "--size=1M")
    assert "take_over=1" in refusal(disk, "--rw=trim", "--size=1M")
    assert len(jobs(disk, "--name=job", "--rw=read", "--size=1M", "--numjobs=2")) == 2
    writer.pwrite(b"still", 5)
    assert read(disk, 0, 10) == b"firststill"

    jobs(disk, "--name=job", "--rw=write", "--size=1M", "--take_over=1")
    with pytest.raises(libnbd.nbd.Error):
        writer.pwrite(b"fenced", 0)


@pytest.mark.shared_stack
@pytest.mark.parametrize(
    ("volume", "options", "message"),
    [
        (None, "", "volume=NAME"),
        ("absent", "", "no volume /absent"),
        ("disk", "--size=129M", "beyond the end"),
        ("disk", "--offset=100M --size=64M", "beyond the end"),
        ("disk", "--numjobs=2", "set shared=1"),
        ("disk", "--numjobs=2 --take_over=1", "set shared=1"),
        ("disk", "--shared=1 --take_over=1", "excludes"),
        ("disk", "--nrfiles=2", "one volume"),
        ("disk", "--create_serialize=0", "create_serialize"),
    ],
)
def test_a_bad_job_is_refused_before_it_writes(disk, volume, options, message):
    assert message in refusal(disk, "--rw=write", *options.split(), volume=volume)
    assert disk.copygate_json("volume", "info", "disk")["allocated"] == 0


def test_another_version_of_fio_is_refused(tmp_path):
    version = run("fio", "--version").stdout.strip().encode()
    other = tmp_path / "fio"
    shutil.copy(which("fio"), other)
    other.write_bytes(other.read_bytes().replace(version + b"\0", version[:-1] + b"x\0"))
    said = run(other, f"--ioengine={ENGINE}", "--name=job", "--volume=disk", status=1).stderr
    assert f"built for {version.decode()}, but this is {version[:-1].decode()}x" in said


@pytest.mark.shared_stack
@pytest.mark.parametrize("name", ["random-4k", "sequential-512k", "verify"])
def test_the_shipped_job_files_run(disk, tmp_path, name):
    text = (ROOT / f"packaging/fio/{name}.fio").read_text().replace("size=1G", "size=16M")
    (tmp_path / "job.fio").write_text(re.sub(r"runtime=\d+", "runtime=200ms", text))
    found = jobs(disk, tmp_path / "job.fio")
    assert found[0]["write"]["io_bytes"] > 15 * MIB
    assert found[-1]["read"]["io_bytes"] > 0


def test_a_job_continues_after_a_pause_that_is_longer_than_its_lease(stack):
    stack.restart_mds(lease_s=SHORT_LEASE_S)
    stack.create_volume("disk", "2G")
    pause = (f"--thinktime={SHORT_LEASE_S + 3:.0f}s", "--thinktime_blocks=3")
    # The write after the pause needs a new segment.
    zones = ("--zonemode=strided", "--zonesize=12k", "--zonerange=1G", "--io_size=16k")
    [job] = jobs(stack, "--name=job", "--rw=write", "--buffer_pattern=0x55", *zones, *pause)
    assert job["job_runtime"] > 1000 * SHORT_LEASE_S
    assert read(stack, 1 << 30, 4096) == b"\x55" * 4096


def test_verified_load_survives_the_death_of_a_leader(tmp_path):
    with Stack(tmp_path / "stack", replicas=3) as stack:
        stack.create_volume("disk", "256M")
        load = ("--rw=randwrite", "--size=256M", "--io_size=8M", "--iodepth=16", "--rate_iops=500")
        argv = command(stack, "--name=job", *load, *VERIFY)
        with subprocess.Popen(argv, stdout=subprocess.PIPE, env=CLEAN_ENV) as process:
            try:
                wait_until(lambda: stack.copygate_json("volume", "info", "disk")["allocated"])
                leader = stack.copysets()[0]["leader"]
                assert process.poll() is None, "fio ended before the kill"
                stack.chunkservers[leader - 1].kill()
                [job] = json.loads(process.communicate(timeout=LIMIT_S)[0])["jobs"]
            finally:
                process.kill()
    assert (job["error"], job["read"]["io_bytes"]) == (0, job["write"]["io_bytes"])
