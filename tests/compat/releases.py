# SPDX-License-Identifier: BSD-3-Clause
"""Builds the released commits from git history, once each, into build/releases/COMMIT.

A release gets a virtual environment that holds only its own package. The dependencies are those of
the environment that runs the tests, so a build needs no network. Checkouts can share the builds
through a symbolic link.
"""

import argparse
import fcntl
import os
import shutil
import sys
import sysconfig
from dataclasses import dataclass
from pathlib import Path

from support.tools import ROOT, run, which

# Oldest first. Add each new release here.
RELEASES = ("46a71d0", "ae6f73d", "f637c743", "40912317", "a93e1b36", "de8bc43a", "266153f2")

CACHE = ROOT / "build" / "releases"
BUILD_TIMEOUT_S = 3600

# 46a71d0 generates its protobuf modules with grpcio-tools, which is no dependency of the current
# tree. The system's generators take the same arguments.
_GRPC_TOOLS_PROTOC = """\
import os, shutil, sys
plugin = "--plugin=protoc-gen-grpc_python=" + shutil.which("grpc_python_plugin")
os.execvp("protoc", ["protoc", plugin, *sys.argv[1:]])
"""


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
        return Path(sysconfig.get_path("platlib", "venv", {"platbase": str(self.venv)}))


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
    environment = f"{sys.version}\n{directory}\n"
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
        _link_dependencies(build)
    return build


def enable_mounts(build: Build) -> None:
    """f637c743 mounts with pyfuse3, which the current tree does not use. This needs PyPI."""
    if "pyfuse3" in (build.source / "pyproject.toml").read_text():
        with (CACHE / "pyfuse3.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            run(build.python, "-m", "pip", "install", "pyfuse3>=3.2.1", timeout=BUILD_TIMEOUT_S)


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
    run(sys.executable, "-m", "venv", "--without-pip", build.venv)
    _link_dependencies(build)
    generator = build.site_packages / "grpc_tools"
    generator.mkdir()
    (generator / "__init__.py").touch()
    (generator / "protoc.py").write_text(_GRPC_TOOLS_PROTOC)


def _link_dependencies(build: Build) -> None:
    # Entries of a .pth file come after the environment's own packages, so the release's `gateway`
    # hides the current one. Other tests may be starting the release right now.
    temporary = build.site_packages / "dependencies.new"
    temporary.write_text(f"{CURRENT.site_packages}\n")
    temporary.replace(temporary.with_suffix(".pth"))


def _install(build: Build, optimization: str) -> None:
    # Optimization changes neither interfaces nor formats, and takes most of the compile time. An
    # old release cannot be corrected for the warnings of a new compiler.
    # pip before 23.1 passes only the last of several setup-args to meson.
    flags = f"{os.environ.get('CFLAGS', '')} {optimization}"
    run(
        *(build.python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"),
        *("--no-index", "--no-build-isolation", "--no-deps", "--ignore-installed"),
        "--config-settings=setup-args=-Dwerror=false",
        f"--config-settings=compile-args=-j{len(os.sched_getaffinity(0))}",
        build.source,
        env={"PATH": f"{CURRENT.venv / 'bin'}:{os.environ['PATH']}", "CFLAGS": flags},
        timeout=BUILD_TIMEOUT_S,
    )


def main():
    parser = argparse.ArgumentParser(description="Builds the releases that the tests run.")
    parser.add_argument("--latest", action="store_true", help="only the one that CI uses")
    for commit in RELEASES[-1:] if parser.parse_args().latest else RELEASES:
        print(f"Preparing release {commit}", flush=True)
        try:
            build_release(commit)
        except HistoryMissingError as error:
            print(f"Its tests will be skipped: {error}")


if __name__ == "__main__":
    main()
