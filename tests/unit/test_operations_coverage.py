# SPDX-License-Identifier: BSD-3-Clause
"""Every public operation that changes something is in a campaign, or has a reason why it is not.

The operations are the commands of `copygate` and the methods of the library. For a new one, add it
to a campaign (docs/internals/operations-campaign.md) and to one of the tables below.
"""

import inspect
import re
from collections import Counter

import click
import copygate
from chaos.operations.campaign import KINDS, report
from support.tools import ROOT

from gateway.cli.main import cli

CAMPAIGNS = {
    "operations": "tests/chaos/operations/*.py",
    "exports": "tests/chaos/exports/*.py",
    "chaos": "tests/chaos/*.py",
    "fs": "tests/support/fs*.py",
}

UNCHANGING_VERBS = {"list", "get", "info", "show", "status", "diff"}
UNCHANGING = """
    attached, backup check, backup export, backup serve, cluster check, cluster operators,
    cluster audit, audit_events, volumes.search_directories,
    completion, csi mounts, export, fs backups, iscsi connect-script, iscsi sessions, replicas,
    machines, manual, recover, report, report mail, top, volume locate,
    activity, volume_load, close, report,
    backups, backups.check, backups.export_image, backups.latest, backups.overdue, backups.owners,
    backups.serve, exports.connect_script, exports.connections, exports.gateways, exports.sessions,
    filesystems.list_trash, images.export_image, limits.get_pool, security.list_tokens,
    snapshots.get_schedule, snapshots.usage, volumes.conditions, volumes.details,
    volumes.list_deleted, volumes.locate, volumes.search, volumes.used
"""
"""These change nothing in a cluster or a backup target."""

IN_OPERATIONS = {
    "backup create": "backups.create",
    "backup prune": "backups.prune",
    "backup restore": "backups.restore",
    "backup run": "run_backups",
    "backup verify": "backups.verify",
    "clone": "clones.create",
    "flatten": "clones.flatten",
    "import": "images.import_image",
    "iscsi export": "exports.create",
    "iscsi unexport": "exports.delete",
    "pool limit": "limits.set_pool",
    "pool set": "pools.set_replicas",
    "promote": "replication.promote",
    "replicate": "replication.replicate",
    "snapshot create": "snapshots.create snapshots.create_group",
    "snapshot delete": "snapshots.delete",
    "snapshot protect": "snapshots.protect",
    "snapshot rollback": "snapshots.rollback",
    "user create": "users.create",
    "user delete": "users.delete",
    "user disable": "users.disable",
    "user enable": "users.enable",
    "user rotate": "users.rotate",
    "user set": "users.change",
    "volume accept": "volumes.accept",
    "volume create": "volumes.create volumes.create_directory volumes.open",
    "volume delete": "volumes.delete",
    "volume forget-jobs": "volumes.forget_jobs",
    "volume limit": "limits.set",
    "volume move": "volumes.move volumes.cancel_move",
    "volume recover": "volumes.recover",
    "volume rename": "volumes.rename",
    "volume resize": "volumes.resize",
}
"""Commands, and the methods through which the operations campaign runs them."""

OTHERWISE = {
    "backups.create_group": ("operations", "groups=[["),
    "chunkserver": ("chaos", '"chunkserver", "--data"'),
    "cluster balance": ("chaos", '"cluster", "balance"'),
    "cluster init, security.init": ("chaos", '"cluster", "init"'),
    "copyset move": ("chaos", '"copyset", "move"'),
    "copyset transfer": ("chaos", '"copyset", "transfer"'),
    "fs check, filesystems.check": ("fs", 'fs("check"'),
    "fs create, filesystems.create": ("fs", 'fs("create"'),
    "fs move, filesystems.move": ("fs", 'fs("move"'),
    "fs mount": ("fs", '"fs", "mount"'),
    "fs serve": ("fs", '"fs", "serve"'),
    "fs set, filesystems.set": ("fs", 'fs("set"'),
    "iscsi portal": ("exports", '"iscsi", "portal"'),
    "iscsi resize, exports.resize": ("exports", '"resize"'),
    "iscsi serve": ("exports", '"iscsi", "serve"'),
    "iscsi take, exports.take_over": ("exports", '"take"'),
    "mds": ("chaos", '"mds", "--data"'),
    "mds backup": ("operations", 'on_metadata("backup"'),
    "mds recover": ("operations", '"recover_metadata"'),
    "mds restore": ("operations", 'on_metadata("restore"'),
    "nbd serve": ("exports", '"nbd", "serve"'),
    "rejoin": ("chaos", '"rejoin"'),
    "retire": ("operations", '"copysets.retire"'),
    "scrub": ("chaos", '"scrub"'),
    "topology apply": ("operations", '"topology", "apply"'),
    "up": ("exports", '"up", "--data"'),
    "user renew, users.renew": ("chaos", "keep_renewed"),
    "volume link, volumes.link": ("exports", '"volume", "link"'),
}
"""The campaign that runs them, and the text with which it does."""

REASONS = {
    "attach, detach": "they need a kernel with NBD or ublk, which only tests/vm has",
    "backups.restore_curvebs": "it needs the snapshots of a CurveBS cluster",
    "bench": "it is a client that only creates, writes and deletes a volume",
    "cluster renew-authority, security.renew_authority": "it is a procedure on every machine",
    "cluster secure, security.secure, security.allow_plain": "a campaign keeps its mode of access",
    "cluster token, join, security.create_token, security.revoke_token, security.join": (
        "they change only identities, and the machines of a campaign are fixed"
    ),
    "copyset cancel": "whether it comes in time depends on the copy, so no result is wrong",
    "copyset force": "it may lose acknowledged writes, which every campaign's model forbids",
    "csi, csi attachment withdraw": "the driver needs Kubernetes; it calls the library",
    "fs backup, fs restore, fs delete, filesystems.delete": (
        "the checkers follow one file system, which these copy or end as a whole"
    ),
    "fs trash empty, fs trash restore, filesystems.restore_files": (
        "the checkers compare with POSIX, which has no trash"
    ),
    "fs take-over, filesystems.take_over": (
        "it needs a copy of the cluster; test_fs_ownership.py interleaves the steps of two copies"
    ),
    "fs unmount": "the checkers end their mounts with signals, which includes the worse case",
    "machine maintenance": "it changes no volume; test_pairs.py covers the grants that it delays",
    "mds migrate": "it works on stopped servers, and a campaign keeps its kind of store",
    "nbd upgrade": "it replaces a process and changes no stored state",
    "setup, setup check-server, setup duty, setup follow, check-disk, report unit-result, "
    "machine report-disks, machine route, machine announce, machine hand-over, cluster start, "
    "cluster stop": ("they need machines with systemd, which only tests/systemd has"),
    "disk add, disk remove, disk replace, machine remove, machine replace, machine reset, "
    "machine restart, machine set-address, machine token, cluster replace-secrets, "
    "machine set-second-address, "
    "recover etcd, recover from-disks, recover last-server, recover old-servers": (
        "they change the machines of setup, which only tests/systemd has"
    ),
    "snapshot schedule, snapshots.set_schedule, snapshots.remove_schedule": (
        "the shortest schedule needs minutes to delete a snapshot, which is longer than a round"
    ),
    "system-files": "it writes files of the local machine, not of the cluster",
    "volume unlink, volumes.unlink": "the exports model removes links with `volume delete`",
    "web, web login, web password remove, web password set, web token create, web token revoke": (
        "they change only logins; the routes of the web server call the library"
    ),
}


def names(*texts):
    return [name.strip() for text in texts for name in text.split(",")]


def commands(group=cli, words=()):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if not isinstance(command, click.Group) or command.invoke_without_command:
            yield " ".join((*words, name))
        if isinstance(command, click.Group):
            yield from commands(command, (*words, name))


def methods(folder):
    with copygate.connect(f"unix:{folder}/mds", identity="none") as connection:
        parts = {f"{name}.": part for name, part in vars(connection).items() if name[0] != "_"}
        parts |= {"": connection, "backups.": connection.backups(folder)}
    for prefix, part in parts.items():
        for name, _ in inspect.getmembers(type(part), inspect.isfunction):
            if name[0] != "_":
                yield prefix + name


def source(campaign):
    return "\n".join(path.read_text() for path in ROOT.glob(CAMPAIGNS[campaign]))


def test_every_public_operation_is_in_exactly_one_table(tmp_path):
    public = [*commands(), *methods(tmp_path)]
    changing = [name for name in public if re.split("[ .]", name)[-1] not in UNCHANGING_VERBS]
    listed = names(UNCHANGING, *IN_OPERATIONS, *OTHERWISE, *REASONS)
    listed += " ".join(IN_OPERATIONS.values()).split()
    assert sorted(listed) == sorted(changing)


def test_campaigns_run_the_operations_that_the_tables_claim():
    operations = source("operations")
    for method in " ".join(IN_OPERATIONS.values()).split():
        assert re.search(rf'\b{re.escape(method)}["(]', operations), method
    for name, (campaign, text) in OTHERWISE.items():
        assert text in source(campaign), name


def test_long_run_fails_if_a_kind_never_succeeded(capsys):
    counts = Counter(KINDS)
    assert report(counts, KINDS, rounds=30)
    del counts["purge"]
    assert report(counts, KINDS, rounds=1)
    assert "purge 0" in capsys.readouterr().out
    assert not report(counts, KINDS, rounds=30)
