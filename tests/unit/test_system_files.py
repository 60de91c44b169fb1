# SPDX-License-Identifier: BSD-3-Clause
"""What the wheel and the packages install besides the program."""

import hashlib
import os
import re
import tomllib
from pathlib import Path

import pytest
from packaging.utils import canonicalize_name
from support.tools import COPYGATE, ROOT, copygate, copygate_json, run

from gateway import config
from gateway.api import system_files
from gateway.errors import ConfigError, ExistsError, NotFoundError
from packaging.requirements import Requirement


def test_wheel_has_every_file_with_this_installations_command(tmp_path):
    installed = copygate_json("system-files", "--install", "--root", tmp_path)
    patterns = ("systemd/**/*.*", "udev/*", "packaging/monitoring/*")
    sources = [path for pattern in patterns for path in ROOT.glob(pattern)]
    expected = {path.name for path in sources} | {"copygate.h", "copygate.pc", "copygate.toml"}
    assert {file["name"] for file in installed} == expected | {*system_files.MOUNT_HELPERS}
    unit = (tmp_path / "etc/systemd/system/copygate.service").read_text()
    assert f"\nExecStart={COPYGATE} up " in unit
    assert "/opt/copygate" not in unit
    assert copygate("system-files", "copygate.service").stdout == unit


def test_drop_ins_are_installed_where_systemd_does_not_read_them(tmp_path):
    files = system_files.install(["rdma.conf", "rdma-memlock.conf"], tmp_path)
    assert {Path(f.path).parent for f in files} == {tmp_path / "usr/local/share/copygate/drop-ins"}


def test_program_builds_and_runs_with_the_pkg_config_file(tmp_path):
    (description,) = system_files.install(["copygate.pc"], tmp_path)
    flags = run("pkg-config", "--cflags", "--libs", description.path).stdout.split()
    source = tmp_path / "program.c"
    source.write_text("#include <copygate.h>\nint main(void) { return !cg_version(); }\n")
    run("cc", source, "-o", tmp_path / "program", *flags)
    assert run(tmp_path / "program", status=None).returncode == 0


def test_changed_files_are_replaced_only_on_request(tmp_path):
    system_files.install(root=tmp_path)
    unit = tmp_path / "etc/systemd/system/copygate.service"
    rule = tmp_path / "etc/udev/rules.d/60-copygate.rules"
    settings = tmp_path / "etc/copygate/copygate.toml"
    unit.write_text("mine")
    settings.write_text("mine")
    rule.unlink()
    with pytest.raises(ExistsError, match=r"copygate\.service"):
        system_files.install(root=tmp_path)
    assert (unit.read_text(), rule.exists()) == ("mine", False)

    states = {f.name: f.state for f in system_files.install(root=tmp_path, overwrite=True)}
    assert (states[unit.name], states[settings.name]) == ("installed", "kept")
    assert states["copygate.h"] == "current"
    assert settings.read_text() == "mine"


def test_files_are_readable_whatever_the_umask(tmp_path):
    old = os.umask(0o077)
    try:
        (file,) = system_files.install(["copygate.toml"], tmp_path)
    finally:
        os.umask(old)
    path = Path(file.path)
    assert (path.stat().st_mode & 0o777, path.parent.stat().st_mode & 0o777) == (0o644, 0o755)


def test_unknown_name_installs_nothing(tmp_path):
    with pytest.raises(NotFoundError):
        system_files.install(["copygate.service", "../passwd"], tmp_path)
    assert list(tmp_path.iterdir()) == []


def test_command_path_stays_one_word_in_a_unit():
    text = "ExecStart=/opt/copygate/bin/copygate up\n"
    expected = 'ExecStart="/srv/my apps/100%%/copygate" up\n'
    assert system_files.unit(text, Path("/srv/my apps/100%/copygate")) == expected
    with pytest.raises(ConfigError):
        system_files.unit(text, Path("/srv/a\nUser=root/copygate"))


def test_sample_configuration_sets_nothing_and_its_examples_are_valid(tmp_path):
    sample = ROOT / "packaging/copygate.toml"
    assert not any(config.load(sample).values())
    file = tmp_path / "copygate.toml"
    file.write_text(re.sub(r"(?m)^#(?=\w)", "", sample.read_text()))
    assert all(config.load(file).values())


def test_sample_configuration_is_that_of_the_last_release():
    """Setup edits the installed file, so dpkg would stop every upgrade with a question."""
    digest = hashlib.sha256((ROOT / "packaging/copygate.toml").read_bytes()).hexdigest()
    assert digest == "fb12b1ea7713124e0c4b3ee1afc4a9ea8120b13977ff1daf8f5619a481566f62"


@pytest.mark.parametrize(
    ("lock", "table", "key"),
    [("runtime.lock", "project", "dependencies"), ("build.lock", "build-system", "requires")],
)
def test_lock_file_satisfies_pyproject(lock, table, key):
    """After a change of pyproject.toml, run `make lock`."""
    text = (ROOT / "packaging" / lock).read_text()
    locked = dict(re.findall(r"(?m)^([\w-]+)==(\S+).* \\\n +--hash=sha256:", text))
    for line in tomllib.loads((ROOT / "pyproject.toml").read_text())[table][key]:
        requirement = Requirement(line)
        assert locked[canonicalize_name(requirement.name)] in requirement.specifier
