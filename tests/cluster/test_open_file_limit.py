# SPDX-License-Identifier: BSD-3-Clause
"""A chunkserver keeps within a low open-file limit."""

from support.tools import run


def test_deep_queue_over_many_chunks_leaves_descriptors(stack_factory):
    stack = stack_factory(chunkserver_options=("--wal-size", "128M"))
    stack.chunkserver.stop()
    stack.chunkserver.argv[:0] = ["prlimit", "--nofile=182"]
    stack.chunkserver.start()
    stack.create_volume("disk", "8G")
    fio = ["fio", "--name=job", "--ioengine=nbd", f"--uri={stack.gateway('disk').uri}"]
    fio += ["--rw=randwrite", "--iodepth=128", "--verify=crc32c", "--verify_state_save=0"]
    for size, total in (("4k", "8M"), ("64k", "64M"), ("64k", "64M")):
        run(*fio, f"--bs={size}", f"--io_size={total}")
    assert "open files" not in stack.chunkserver.log.read_text()
