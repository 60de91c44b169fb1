# SPDX-License-Identifier: BSD-3-Clause
"""The fio engine, in the installed fio. `make fio-engine` builds it."""

import contextlib
import json
import re
import shutil
import signal
import subprocess

import pytest
from support import libnbd, scsi
from support.iscsi_service import PREFIX, Iscsi
from support.raw_iscsi import RawSession
from support.stack import SHORT_LEASE_S, Stack
from support.tools import CLEAN_ENV, ROOT, fio, run, same, which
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


def read(stack, offset, length, volume="disk"):
    with stack.new_session() as session, Volumes(session).open(volume) as disk:
        disk.seek(offset)
        return disk.read(length)


def trace(path, *requests, gap_us=0):
    """Writes a trace of "ACTION OFFSET LENGTH" lines, and returns the option that replays it."""
    lines = ("add", "open", *requests, "close")
    timed = (f"{1 + number * gap_us} traced {line}\n" for number, line in enumerate(lines))
    path.write_text("fio version 3 iolog\n" + "".join(timed))
    return f"--read_iolog={path}"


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
def test_jobs_leave_the_same_data_as_through_the_nbd_engine(disk, tmp_path):
    sizes = (512, 4096, 256 << 10)
    writes = [f"write {8 * MIB + n * 300_032} {sizes[n % 3]}" for n in range(24)]
    mixed = "--rw=randrw --bsrange=512-64k --size=4M --iodepth=16"
    loads = {
        "verified": f"{mixed} --verify=pattern --verify_pattern=%o --verify_state_save=0",
        "limited": "--rw=randwrite --offset=4M --size=4M --io_size=400k --iodepth=8 "
        "--rate_iops=500 --buffer_pattern=0x0badcafe",
        "replayed": f"{trace(tmp_path / 'trace', *writes)} --buffer_pattern=0x5a",
    }

    def words(*replay):
        named = (f"--name={name} {load}" for name, load in loads.items())
        return ["--stonewall", *" ".join(named).split(), *replay]

    found = jobs(disk, *words("--iodepth=32"))
    assert [job["write"]["total_ios"] for job in found[1:]] == [100, 24]
    assert found[2]["write"]["io_bytes"] == 8 * sum(sizes)
    disk.create_volume("other", "128M")
    # fio abandons the last requests of a trace, so its nbd engine must replay them one at a time.
    run("fio", "--ioengine=nbd", f"--uri={disk.gateway('other').uri}", *words("--iodepth=1"))
    data = read(disk, 0, 16 * MIB)
    assert data[8 * MIB :].count(b"\x5a") == 8 * sum(sizes)
    assert same(data, read(disk, 0, 16 * MIB, "other"))


@pytest.mark.shared_stack
@pytest.mark.parametrize("options", ["", "--thread --iodepth_batch=8", "--read_iolog_chunked=1"])
def test_replay_accounts_for_every_request(disk, tmp_path, options):
    requests = [f"{action} {n * MIB} 65536" for action in ("write", "read") for n in range(12)]
    replay = trace(tmp_path / "trace", *requests, "sync 0 0")
    [job] = jobs(disk, "--name=job", replay, "--iodepth=32", "--bs=64k", *options.split())
    assert job["write"]["io_bytes"] == job["read"]["io_bytes"] == 12 * 65536


@pytest.mark.shared_stack
@pytest.mark.parametrize("position", [0, 3])
def test_a_failed_request_at_the_end_of_a_trace_fails_the_job(disk, tmp_path, position):
    requests = [f"write {n * 4096} 4096" for n in range(3)]
    requests.insert(position, f"write {128 * MIB} 4096")
    assert "error" in refusal(disk, trace(tmp_path / "trace", *requests), "--iodepth=32")


@pytest.mark.shared_stack
def test_requests_complete_during_the_pauses_of_a_trace(disk, tmp_path):
    replay = trace(tmp_path / "trace", *(f"read {n * MIB} 65536" for n in range(8)), gap_us=80_000)
    log = tmp_path / "job"
    jobs(disk, "--name=job", replay, "--iodepth=32", f"--write_lat_log={log}")
    lines = (tmp_path / "job_lat.1.log").read_text().splitlines()
    completed_ms = [int(line.split(",")[0]) for line in lines]
    assert len(completed_ms) == 8
    assert completed_ms[-1] - completed_ms[0] >= 80, "all were collected at the end"


@pytest.mark.shared_stack
def test_cached_reads_do_not_keep_other_requests_waiting(disk, tmp_path):
    jobs(disk, "--name=job", "--rw=write", "--size=1M", "--iodepth=16")
    cached = [f"read {n % 256 * 4096} 4096" for n in range(4000)]
    # The write takes its turn at the server, while each of the reads completes at once.
    replay = trace(tmp_path / "trace", *cached[:256], f"write {MIB} 4096", *cached)
    [job] = jobs(disk, "--name=job", replay, "--iodepth=32")
    assert job["read"]["slat_ns"]["N"] == job["read"]["total_ios"] == 4256
    assert job["write"]["slat_ns"]["N"] == job["write"]["total_ios"] == 1
    assert job["iodepth_level"]["32"] > 50, "fio collects requests only when its queue is full"


@pytest.mark.shared_stack
def test_a_search_for_a_latency_target_writes_only_its_pattern(disk):
    # The limit keeps requests in the client when the search ends and fio frees their buffers.
    disk.copygate("volume", "limit", "disk", "--iops=50")
    search = ("--latency_target=20s", "--latency_window=20ms", "--iodepth=8", "--time_based")
    load = ("--rw=randwrite", "--bs=256k", "--size=8M", "--buffer_pattern=0x5a", "--runtime=30")
    jobs(disk, "--name=job", *search, *load)
    assert not read(disk, 0, 8 * MIB).translate(None, b"\x5a\0")


@pytest.mark.shared_stack
def test_an_interrupted_job_gives_its_volume_back(disk):
    load = ("--name=job", "--rw=randwrite", "--iodepth=32", "--time_based", "--runtime=600")
    with subprocess.Popen(command(disk, *load), stdout=subprocess.PIPE, env=CLEAN_ENV) as process:
        try:
            wait_until(lambda: disk.copygate_json("volume", "info", "disk")["allocated"])
            process.send_signal(signal.SIGINT)
            assert b'"error" : 0' in process.communicate(timeout=LIMIT_S)[0]
        finally:
            process.kill()
    jobs(disk, "--name=job", "--rw=write", "--size=4k")


@pytest.mark.shared_stack
def test_fill_device_writes_to_the_end_of_the_volume(stack):
    stack.create_volume("disk", "4M")
    loads = {"": 4, "--offset=1M": 3, "--size=1G": 4, "--size=2M": 2, "--size=50%": 2}
    words = [word for load in loads for word in ("--name=job", *load.split())]
    found = jobs(stack, "--stonewall", "--rw=write", "--bs=1M", "--fill_device=1", *words)
    assert [job["write"]["total_ios"] for job in found] == list(loads.values())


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


def test_an_iscsi_host_keeps_its_volume_unless_the_job_takes_it_over(disk):
    with contextlib.closing(Iscsi(disk)) as gateway:
        gateway.daemon.start()
        with RawSession(gateway.export("disk")["portals"][0], f"{PREFIX}:disk") as host:
            assert host.run(scsi.write16(0, 1), bytes(512)).status == scsi.GOOD
            assert "in use over iSCSI" in refusal(disk, "--rw=write", "--size=1M", "--shared=1")
            assert "take_over=1" in refusal(disk, "--rw=write", "--size=1M")
            jobs(disk, "--name=job", "--rw=write", "--size=1M", "--take_over=1")
            gateway.command("take", "disk")
            assert host.run(scsi.read16(0, 1), in_length=512).status == scsi.RESERVATION_CONFLICT


@pytest.mark.shared_stack
@pytest.mark.parametrize(
    ("volume", "options", "message"),
    [
        (None, "", "volume=NAME"),
        ("absent", "", "no volume /absent"),
        ("disk", "--size=129M", "beyond the end"),
        ("disk", "--offset=100M --size=64M", "beyond the end"),
        ("disk", "--filesize=129M", "reduce filesize="),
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
