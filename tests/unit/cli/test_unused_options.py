# SPDX-License-Identifier: BSD-3-Clause
"""An option that a command ignores gives a warning. The commands are parsed, and never run."""

import re

import click
import pytest

from gateway.cli import unused_options
from gateway.cli.main import cli


def check(line, **defaults):
    context, words = click.Context(cli, default_map=defaults), line.split()
    command = cli
    while isinstance(command, click.Group) and words:
        name, command, words = command.resolve_command(context, words)
        rest = command.make_parser(click.Context(command)).parse_args([*words])[1]
        context = command.make_context(name, words, parent=context)
        words = rest if isinstance(command, click.Group) else []
        context.invoked_subcommand = words[0] if words else None
        unused_options.check(context)


@pytest.mark.parametrize(
    ("warned", "silent"),
    [
        ("fs restore dir a --endpoint u", "fs restore s3://b a --endpoint u --data s3://c"),
        ("fs restore dir a --data d --profile p", "fs restore dir a --data d"),
        ("fs restore dir a --data s3://b --region r", "fs restore s3://b a --region r"),
        (
            "fs restore dir a --data s3://b --data-endpoint u --endpoint u",
            "fs restore dir a --data s3://b --data-endpoint u",
        ),
        ("fs backup a dir --profile p", "fs backup a s3://b --profile p"),
        ("fs backups dir --region r", "fs backups s3://b --region r"),
        ("backup create v dir --endpoint u", "backup create v s3://b --endpoint u"),
        ("backup run --target dir --region r", "backup run --target s3://b --region r"),
        ("bench v --rwmixread 9", "bench v --rwmixread 9 --rw randrw"),
        ("csi --role node --recycle-bin", "csi --recycle-bin"),
        ("csi --role controller --by ublk", "csi --role node --by ublk"),
        ("csi --role node mounts", "csi --state-dir d mounts"),
        ("fs serve --data d --etcd-quota 8G", "fs serve --data d --etcd-quota 8G --etcd u"),
        ("fs set a --trash 1d --force", "fs set a --region r --force"),
        ("fs trash restore a --id 1 --all", "fs trash restore a /b --all"),
        ("mds --etcd-prefix p backup f", "mds --etcd u --etcd-prefix p backup f"),
        ("mds --no-etcd-discovery", "mds --no-etcd-discovery --etcd u"),
        ("mds --leader-lease 5 restore /dev/null", "mds --data d restore /dev/null"),
        ("mds --data d recover", "mds --data d --json backup f"),
        ("nbd serve --threads 2", "nbd serve --threads 2 --plugin c"),
        ("rejoin . --keep-data --data-is-lost", "rejoin . --data-is-lost"),
        ("report mail --test --daily-at 07:00", "report mail --daily-at 07:00"),
        ("report --html mail", "report mail --test --state-dir d"),
        ("up --nbd none --nbd-tls", "up --nbd-tls"),
        ("volume create a --folder --pool p", "volume create a 1G --pool p"),
    ],
)
def test_option_gives_a_warning_only_where_it_has_no_effect(warned, silent, capsys):
    check(silent)
    assert capsys.readouterr() == ("", "")
    check(warned)
    printed = capsys.readouterr()
    [option] = re.findall(r"^warning: (--\S+) is ignored", printed.err, re.M)
    assert option in warned.split()
    assert not printed.out


@pytest.mark.parametrize(
    ("refused", "accepted"),
    [
        ("fs restore dir a --data s3://b --endpoint u", "fs restore dir a --data s3://b"),
        ("fs restore dir a --data s3://b --profile p", "fs restore s3://b a --profile p"),
        ("mds --etcd-prefix p restore /dev/null", "mds --etcd u --etcd-prefix p restore /dev/null"),
        ("volume list a --deleted", "volume list --deleted"),
        ("setup --token-file a", "setup --join --token-file a"),
        ("setup --no-mount-check", "setup --disk d --no-mount-check"),
        ("setup --join follow", "setup follow"),
        ("web --url u login", "web login --url u"),
    ],
)
def test_option_is_refused_if_ignoring_it_is_wrong_or_was_never_released(refused, accepted, capsys):
    check(accepted)
    with pytest.raises(click.UsageError, match=r"^--\S+ (requires|cannot be|has no effect)"):
        check(refused)
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize(
    ("option", "variable"), [("--endpoint", "AWS_ENDPOINT_URL"), ("--profile", "AWS_PROFILE")]
)
def test_restore_accepts_an_option_that_repeats_the_environment(option, variable, monkeypatch):
    monkeypatch.setenv(variable, "same")
    check(f"fs restore dir a --data s3://b {option} same")
    with pytest.raises(click.UsageError):
        check(f"fs restore dir a --data s3://b {option} other")


def test_configuration_may_have_a_setting_that_a_run_does_not_need(capsys):
    check("backup run --target dir", backup={"run": {"endpoint": "u"}})
    assert capsys.readouterr() == ("", "")
