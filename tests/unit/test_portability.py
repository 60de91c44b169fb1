# SPDX-License-Identifier: BSD-3-Clause
"""What a system other than Debian needs; see "Other systems" in docs/installation.md."""

import ast
import os
import platform
import re
import sys
import sysconfig
from pathlib import Path

import pytest
from support.tools import ROOT, run, which

import gateway

INSTALL_DEPS = ROOT / "packaging/install-deps.sh"
INTERPRETER = f".python-{sysconfig.get_python_version()}"
DEBIAN_PYTHON = "/usr/bin/python3"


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


@pytest.mark.parametrize("name", ["nbd/plugin.py", "backup/operations/plugin.py"])
def test_nbdkit_plugin_needs_only_python_3_11_and_its_standard_library(name):
    source = (ROOT / "gateway" / name).read_text()
    tree = ast.parse(source, feature_version=(3, 11))
    tree.body = [n for n in tree.body if not ast.unparse(n).startswith("if TYPE_CHECKING:")]
    modules = {n.module for n in ast.walk(tree) if isinstance(n, ast.ImportFrom)}
    modules |= {a.name for n in ast.walk(tree) if isinstance(n, ast.Import) for a in n.names}
    assert {module.partition(".")[0] for module in modules} - sys.stdlib_module_names == {"nbdkit"}
    assert not any(getattr(node, "is_lazy", False) for node in tree.body)
    assert "__future__" in modules, "Python 3.11 would evaluate the annotations"
    run(DEBIAN_PYTHON, "-c", f"import {', '.join(modules - {'nbdkit'})}")


def make_in(folder, *words, **options):
    places = (f"VENV={folder}/venv", f"BUILD={folder}/build")
    return run("make", "-C", ROOT, *places, *words, **options)


def test_make_stops_before_it_installs_anything_with_an_old_python(tmp_path):
    done = make_in(tmp_path, f"PYTHON={DEBIAN_PYTHON}", "demo", status=2)
    assert run(DEBIAN_PYTHON, "--version").stdout.strip() in done.stderr
    assert "uv python install 3.15" in done.stderr
    assert "install-deps" not in done.stdout
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("python", "is_kept"), [(DEBIAN_PYTHON, False), (sys.executable, True)], ids=["old", "same"]
)
def test_make_replaces_only_an_environment_of_another_python(tmp_path, python, is_kept):
    venv = tmp_path / "venv"
    run(python, "-m", "venv", "--without-pip", venv)
    (venv / ".ready").touch()
    make_in(tmp_path, f"PYTHON={sys.executable}", venv / INTERPRETER)
    assert platform.python_version() in run(venv / "bin/python", "--version").stdout
    assert (venv / ".ready").exists() == is_kept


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
    (tmp_path / INTERPRETER).touch()
    make = (which("make"), "-C", ROOT, f"VENV={tmp_path}", f"PYTHON={sys.executable}")
    said = run(*as_user, *make, stamp, env=env).stderr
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
