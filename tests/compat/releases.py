# SPDX-License-Identifier: BSD-3-Clause
"""Builds the released commits from git history, once each, into build/releases/COMMIT.

A release gets a virtual environment of Debian's Python, with the dependencies that it names. Those
before 0.7.0 call `os.memfd_create`, which some other builds of Python lack. Checkouts can share the
builds through a symbolic link.
"""

import argparse
import fcntl
import os
import shutil
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path

from support.tools import ROOT, run, which

# Oldest first. Add each new release here. The stored data of all of them must open.
RELEASES = (
    *("46a71d0", "ae6f73d", "f637c743", "40912317"),
    *("a93e1b36", "de8bc43a", "266153f2", "2a18b7a1"),
)
# The only one whose programs run beside the current ones.
LATEST = RELEASES[-1]

PYTHON = "/usr/bin/python3"
CACHE = ROOT / "build" / "releases"
BUILD_TIMEOUT_S = 3600
_PIP_INSTALL = ("-m", "pip", "install", "--quiet", "--disable-pip-version-check")


@dataclass(frozen=True)
class Build:
    """An installed Copygate and the source tree that it was built from."""

    source: Path
    venv: Path

    @property
    def python(self) -> Path:
        """The interpreter that imports this build's `gateway` package."""
        return self.venv / "bin" / "python"

    @property
    def copygate(self) -> Path:
        """This build's command."""
        return self.venv / "bin" / "copygate"

    @property
    def site_packages(self) -> Path:
        """The directory that holds the installed `gateway` package."""
        [directory] = self.venv.glob("lib/python3*/site-packages")
        return directory


CURRENT = Build(ROOT, Path(sys.prefix))


class HistoryMissingError(Exception):
    """The checkout does not contain a released commit."""


def build_release(commit: str, *, optimized: bool = False) -> Build:
    """Returns the build of `commit`, from the cache if possible. Safe to call concurrently.

    Benchmarks need an `optimized` build, which has the compiler options of `make build`.
    """
    cache = CACHE.with_name("optimized-releases") if optimized else CACHE
    directory = cache.resolve() / commit
    build = Build(directory / "source", directory / "venv")
    stamp = directory / "built-for"
    environment = f"{run(PYTHON, '--version').stdout}{directory}\n"
    cache.mkdir(parents=True, exist_ok=True)
    with (cache / f"{commit}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != environment:
            _require_commit(commit)
            shutil.rmtree(directory, ignore_errors=True)
            _export_source(commit, build)
            _create_environment(build)
            _install(build, "" if optimized else "-O0 -g0")
            stamp.write_text(environment)
    return build


def _require_commit(commit: str) -> None:
    query = ("git", "-C", ROOT, "cat-file", "-e", f"{commit}^{{commit}}")
    if which("git") is None or run(*query, status=None).returncode != 0:
        raise HistoryMissingError(
            f"release {commit} is not in the git history of {ROOT}; "
            "use a full clone, or run `git fetch --unshallow`"
        )


def _export_source(commit: str, build: Build) -> None:
    build.source.mkdir(parents=True)
    archive = build.source.with_suffix(".tar")
    run("git", "-C", ROOT, "archive", "--output", archive, commit)
    run("tar", "-xf", archive, "-C", build.source)
    archive.unlink()


def _create_environment(build: Build) -> None:
    pyproject = tomllib.loads((build.source / "pyproject.toml").read_text())
    project = pyproject["project"]
    requirements = [*pyproject["build-system"]["requires"], *project["dependencies"]]
    for extra in ("fs", "web"):
        requirements += project["optional-dependencies"].get(extra, [])
    run(PYTHON, "-m", "venv", build.venv)
    run(build.python, *_PIP_INSTALL, *requirements, timeout=BUILD_TIMEOUT_S)


def _install(build: Build, optimization: str) -> None:
    # Optimization changes neither interfaces nor formats, and takes most of the compile time. An
    # old release cannot be corrected for the warnings of a new compiler.
    # pip before 23.1 passes only the last of several setup-args to meson.
    flags = f"{os.environ.get('CFLAGS', '')} {optimization}"
    run(
        *(build.python, *_PIP_INSTALL, "--no-index", "--no-build-isolation", "--no-deps"),
        "--config-settings=setup-args=-Dwerror=false",
        f"--config-settings=compile-args=-j{len(os.sched_getaffinity(0))}",
        build.source,
        env={"PATH": f"{build.venv / 'bin'}:{os.environ['PATH']}", "CFLAGS": flags},
        timeout=BUILD_TIMEOUT_S,
    )


def main():
    parser = argparse.ArgumentParser(description="Builds the releases that the tests run.")
    parser.add_argument("--latest", action="store_true", help="only the one that CI uses")
    for commit in [LATEST] if parser.parse_args().latest else RELEASES:
        print(f"Preparing release {commit}", flush=True)
        try:
            build_release(commit)
        except HistoryMissingError as error:
            print(f"Its tests will be skipped: {error}")


if __name__ == "__main__":
    main()
