# SPDX-License-Identifier: BSD-3-Clause
"""The examples of docs/c-api.md and docs/python-api.md, run as they are printed."""

import re
import subprocess
import sys

from support.tools import CLEAN_ENV, ROOT, run
from support.up import Up
from support.waiting import LIMIT_S


def _blocks(page, language):
    text = (ROOT / "docs" / page).read_text()
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


def test_c_examples_build_and_run(tmp_path):
    (build,) = _blocks("c-api.md", "sh")
    for name in ("csrc", "gateway", ".venv"):  # as in a checkout
        (tmp_path / name).symlink_to(sys.prefix if name == ".venv" else ROOT / name)
    environment = CLEAN_ENV | {"PYTHONSAFEPATH": ""}
    printed = []
    with Up(tmp_path / "cluster") as up:
        for example in _blocks("c-api.md", "c"):
            (tmp_path / "program.c").write_text(example)
            strict = f"cd {tmp_path}; {build.strip()} -Wall -Wextra -Werror"
            run("sh", "-ec", strict, env=environment)
            printed.append(run(tmp_path / "program", up.ready["mds"], "disk").stdout)
            run(tmp_path / "program", up.ready["mds"], "missing", status=1)
    assert printed == ["hello\n", "16 reads, 0 failed\n"]


# Runs the examples in a worker thread of a running event loop, as a CSI driver would.
_IN_WORKER = """
import asyncio, os, signal, sys

def process_state():
    return os.nice(0), [signal.getsignal(number) for number in signal.Signals]

async def main():
    before = process_state()
    await asyncio.to_thread(exec, sys.stdin.read(), {"print": lambda *_: None})
    assert process_state() == before
    assert not {"click", "rich", "gateway.cli"} & set(sys.modules)

asyncio.run(main())
"""


def test_python_examples_run_in_a_worker_thread_without_click_or_output(tmp_path):
    examples = _blocks("python-api.md", "python")
    assert len(examples) >= 6
    with Up(tmp_path / "cluster") as up:
        done = subprocess.run(
            [sys.executable, "-c", _IN_WORKER],
            input="\n".join(examples),
            env=CLEAN_ENV | {"COPYGATE_MDS": up.ready["mds"]},
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
