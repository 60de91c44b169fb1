# SPDX-License-Identifier: BSD-3-Clause
"""Fixtures that start a real store; the report of a failed test shows its processes' logs."""

import ctypes
import gc
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings
from support import deadlines, forked
from support.doors import DOORS, PLUGINS
from support.etcd import Etcd
from support.shared_stack import SharedStack
from support.stack import Gateway, Stack
from support.tools import CLEAN_ENV

# Before any test imports grpc, and for the reason that gateway/__init__.py gives.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "false")
CLEAN_ENV[forked.VARIABLE] = os.environ.setdefault(forked.VARIABLE, "yes")
CLEAN_ENV[deadlines.VARIABLE] = os.environ[deadlines.VARIABLE] = "yes"

# Tests copy and compare megabytes. By default, malloc returns each such buffer to the kernel, and
# the page faults of the next one cost more than the copy. Other processes do not inherit this.
M_TRIM_THRESHOLD, M_MMAP_MAX = -1, -4
ctypes.CDLL(None).mallopt(M_MMAP_MAX, 0)
ctypes.CDLL(None).mallopt(M_TRIM_THRESHOLD, 128 << 20)

pytest_plugins = ["support.tier_plugin"]

# Neither the machine's speed nor the examples that earlier runs saved may change a result.
# `make test-seeds` selects the profile "explore" and gives it a seed.
settings.register_profile(
    "explore",
    derandomize=False,
    database=None,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("seeded", settings.get_profile("explore"), derandomize=True)


def pytest_configure(config: pytest.Config) -> None:
    """Applies --hypothesis-profile, also where this file is loaded after Hypothesis has."""
    settings.load_profile(config.getoption("--hypothesis-profile") or "seeded")
    if config.getoption("--randomly-seed", None) == "default":  # which would be a new one
        config.option.randomly_seed = 1
    if hasattr(config, "workerinput"):
        # With autogroup scheduling, Linux divides the CPU among sessions, and each daemon of a test
        # has its own. After Ctrl-C, execnet interrupts the worker within five seconds.
        os.setsid()


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Modules and test items live until the end, so the garbage collector need not scan them."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_addoption(parser: pytest.Parser) -> None:
    """--data-folder: where the stores' disks go."""
    parser.addoption(
        "--data-folder",
        default=os.environ.get("COPYGATE_TEST_DATA"),
        help="folder on a real disk for the stores of the tests (default: pytest's own)",
    )


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Iterator[None]:
    """Adds the ends of the stores' logs to the report of a test that failed."""
    outcome: Any = yield
    report = outcome.get_result()
    if report.failed:
        for stack in getattr(item, "copygate_stacks", []):
            report.sections.append((f"store in {stack.folder}", stack.logs()))


@pytest.fixture(autouse=True)
def _unforked(request):
    """Being autouse, it precedes the fixtures that start the test's daemons."""
    if request.node.get_closest_marker("unforked"):
        request.getfixturevalue("monkeypatch").setenv(forked.VARIABLE, "no")


@pytest.fixture(autouse=True)
def _real_deadlines(request):
    if request.node.get_closest_marker("real_deadlines"):
        monkeypatch = request.getfixturevalue("monkeypatch")
        monkeypatch.delenv(deadlines.VARIABLE)
        monkeypatch.delitem(CLEAN_ENV, deadlines.VARIABLE)


@pytest.fixture(scope="session")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Etcd]:
    """One member, for all tests that do it no harm; each has a prefix of its own."""
    running = Etcd(tmp_path_factory.mktemp("etcd")).start()
    yield running
    running.stop()


@pytest.fixture
def data_folder(tmp_path: Path, pytestconfig: pytest.Config) -> Iterator[Path]:
    """An empty folder for a store's disk."""
    base = pytestconfig.getoption("--data-folder")
    if base is None:
        yield tmp_path
        return
    folder = Path(tempfile.mkdtemp(prefix="copygate-", dir=base))
    yield folder
    shutil.rmtree(folder, ignore_errors=True)


@pytest.fixture
def stack_factory(
    data_folder: Path, request: pytest.FixtureRequest
) -> Iterator[Callable[..., Stack]]:
    """Makes started stacks; all end with the test. Their files go when the test has passed."""
    stacks: list[Stack] = []
    request.node.copygate_stacks = stacks

    def make(**kwargs: Any) -> Stack:
        stack = Stack(data_folder / f"stack{len(stacks)}", **kwargs)
        stacks.append(stack)
        return stack.start()

    failed_before = request.session.testsfailed
    try:
        yield make
    finally:
        failed = request.session.testsfailed != failed_before
        for stack in stacks:
            stack.stop(clean=not failed)
            if not failed:
                shutil.rmtree(stack.folder, ignore_errors=True)


@pytest.fixture(scope="module")
def shared_stack(tmp_path_factory, pytestconfig):
    """It ends with the module, because an idle cluster would use CPU during all other tests."""
    base = pytestconfig.getoption("--data-folder") or tmp_path_factory.getbasetemp()
    shared = SharedStack(lambda: Path(tempfile.mkdtemp(prefix="copygate-", dir=base)))
    yield shared
    shared.close()


@pytest.fixture
def stack(stack_factory, shared_stack, request):
    """A store with one chunkserver and no volume. Tests marked `shared_stack` reuse one."""
    if request.node.get_closest_marker("shared_stack") is None:
        yield stack_factory()
        return
    failed_before = request.session.testsfailed
    with shared_stack.borrowed(lambda: request.session.testsfailed != failed_before) as borrowed:
        request.node.copygate_stacks.append(borrowed)
        yield borrowed
        request.node.copygate_stacks.remove(borrowed)


@pytest.fixture(params=DOORS)
def door(request: pytest.FixtureRequest) -> str:
    """Each of the ways to serve volumes over NBD."""
    return str(request.param)


@pytest.fixture(params=PLUGINS)
def plugin(request: pytest.FixtureRequest) -> str:
    """Those that are plugins of nbdkit."""
    return str(request.param)


@pytest.fixture
def gateway(stack: Stack, door: str) -> Gateway:
    """A volume "disk" of 3 GiB, exported on a unix socket through the door under test."""
    stack.create_volume("disk", "3G")
    return stack.gateway("disk", door=door)
