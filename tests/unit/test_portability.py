# SPDX-License-Identifier: BSD-3-Clause
"""What a system other than Debian needs; see "Other systems" in docs/installation.md."""

import os
import platform
import re
from pathlib import Path

import pytest
from support.tools import ROOT, run, which

import gateway

INSTALL_DEPS = ROOT / "packaging/install-deps.sh"


def path_with(folder, **scripts):
    for name, text in scripts.items():
        (script := folder / name.replace("_", "-")).write_text(f"#!/bin/sh\n{text}\n")
        script.chmod(0o755)
    return {"PATH": str(folder)}


def test_no_symbol_needs_a_glibc_above_2_34():
    """Newer headers rename calls such as strtol() by themselves, in a build for that system."""
    renamed = re.compile(r"__isoc23_\w+|fmodf?" if platform.libc_ver()[1] >= "2.38" else "$")
    libraries = list(Path(gateway.__file__).parent.rglob("*.so"))
    table = run("objdump", "-T", *libraries).stdout
    symbols = re.findall(r"GLIBC_2\.(\d+)\S*\s+(\w+)$", table, re.M)
    assert len(symbols) > 100
    assert not {name for minor, name in symbols if int(minor) > 34 and not renamed.fullmatch(name)}


def test_without_apt_the_packages_are_named_and_the_build_continues(tmp_path):
    said = run(INSTALL_DEPS, "build", "demo", env=path_with(tmp_path)).stderr
    assert "liburing-dev" in said
    assert "qemu-utils" in said


@pytest.mark.parametrize("sudo", [{}, {"sudo": "exit 1"}], ids=["no sudo", "sudo refuses"])
def test_without_root_the_missing_packages_are_named_and_the_build_continues(tmp_path, sudo):
    query = "echo installed libnbd0 libnbd-bin, qemu-utils, e2fsprogs; echo config-files fio"
    env = path_with(tmp_path, dpkg_query=query, apt_get="exit 100", **sudo)
    # In a new user namespace, root is nobody but can still read its files.
    as_user = ("unshare", "--map-user=65534", "--map-group=65534") if os.geteuid() == 0 else ()
    for tool in ("mkdir", "touch", "find", "nproc", "date"):
        (tmp_path / tool).symlink_to(which(tool))
    stamp = tmp_path / ".deps-demo"
    said = run(*as_user, which("make"), "-C", ROOT, f"VENV={tmp_path}", stamp, env=env).stderr
    assert "still missing: fio\n" in said
    assert not stamp.exists(), "a later run as root would install nothing"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root installs packages")
def test_installer_counts_provided_packages_and_lets_apt_remove_none(tmp_path):
    query = "echo 'installed pve-qemu-kvm qemu-system-x86 (= 9.0), qemu-utils'"
    env = path_with(tmp_path, dpkg_query=query, apt_get='echo apt "$@"')
    (tmp_path / "env").symlink_to(which("env"))
    [call] = re.findall(r"(?m)^apt .*", run(INSTALL_DEPS, "demo", env=env).stdout)
    assert {"--no-remove", "fio"} <= set(call.split())
    assert "qemu-utils" not in call
