# SPDX-License-Identifier: BSD-3-Clause
"""Each piece of advice that names a command has a test that runs it and sees its condition end.

For new advice, call `follow_advice` or `follow_steps`, and then `await_health` or `await_end`
(tests/support/advice.py), in the test that produces the condition. Add that test to TESTS.
"""

import ast
import functools
import re
from collections import Counter

import click
import pytest
from support.advice import commands_in, texts
from support.tools import ROOT

from gateway.cli.main import cli

SOURCES = (
    *("health/*.py", "cli/status.py", "held.py", "unfinished.py", "mds/rebuild/age.py"),
    *("fs/service/health.py", "fs/service/ownership.py", "fs/service/volume_claims.py"),
    *("fs/service/incomplete.py", "api/problems.py", "report/*.py", "mds/schedulers/*.py"),
    *("mds/conditions.py", "mds/status.py", "mds/volumes/obstacles.py"),
)
"""The modules that word the faults and warnings of `status`, `cluster check` and the report."""

REPLACED = "advice_steps volumes_that_lost_data"
RECOVERED = "mds_restored damaged_record"
OUTDATED = "mds_restored a_restored_backup"
STAGE = "lost_data stage_on_a_lost_disk"
INHERITED = "scrub advice_works_after_a_rollback"
IMPORTS = "conditions interrupted_imports"
EXPIRED = "unreachable_chunkserver expired_chunkserver"
SECURED = "secure_migration running_cluster_is_secured"
OVERDUE = "certificate_renewal overdue_certificate"
CLAIMS = "fs_move_claims volume_that_is_replaced"

TESTS = {
    "advice._metadata: mds recover": OUTDATED,
    "advice._metadata: mds recover #2": RECOVERED,
    "advice._disks: rejoin {}": "old_folder a_restored_folder",
    "advice._disks: retire {} --to NEW-ID": "replicas a_wiped_chunkserver",
    "advice._disks: retire {} --forget": "replicas the_last_replica",
    "advice._disks: copyset force --all": "replicas the_last_replica",
    "advice._disks: copyset force --all --give-up": "lost_data copysets_of_a_lost_disk",
    "advice._removal: volume delete {} --permanent": INHERITED,
    "advice._removal: flatten {}": INHERITED,
    "advice._removal: snapshot delete {}": "scrub bad_block_is_named",
    "advice._differences: scrub --wait": "scrub_replicas two_replicas_that_differ",
    "advice._space: volume delete VOLUME --permanent": "advice_steps full_pool",
    "advice._space: volume delete VOLUME --permanent --id ID": "advice_steps full_pool",
    "age.tell: mds recover #3": OUTDATED,
    "age.tell_strangers: mds recover": "advice_steps empty_metadata_server",
    "condition._remedy_for_loss: fs check {}": STAGE,
    "condition._remedy_for_loss: fs trash empty {}": STAGE,
    "condition._remedy_for_loss: fs set {} --stage none": STAGE,
    "condition._remedy_for_loss: fs delete {}": "lost_data file_system_on_a_lost_disk",
    "condition._replacement: iscsi unexport {}": REPLACED,
    "condition._replacement: export {} IMAGE --skip-damaged": REPLACED,
    "condition._replacement: volume delete {} --with-snapshots --permanent": REPLACED,
    "condition._replacement: backup restore TARGET {} {}": REPLACED,
    "condition._of_unfinished: volume delete {}": IMPORTS,
    "condition.describe_restore: backup restore TARGET {} {}": "backup_restore interrupted_restore",
    "condition.describe_restore: volume delete {}": "restore_lazy abandoned_restore",
    "condition.of_lun: iscsi take {}": "conditions export_without_a_gateway",
    "condition.of_lun: iscsi unexport {}": "conditions export_without_a_gateway",
    "condition._of_job: volume forget-jobs {} --target {}": "conditions backup_run_records",
    "expiry._authority: cluster renew-authority": "certificate_renewal ending_authority",
    "expiry._authority: user renew": OVERDUE,
    "expiry._own: user renew": OVERDUE,
    "expiry._rejoin: join": EXPIRED,
    "expiry._rejoin: user rotate {}": EXPIRED,
    "faults._connection_hint: join": EXPIRED,
    "faults._connection_hint: user rotate NAME": EXPIRED,
    "faults._metadata: mds recover": RECOVERED,
    "faults.of_file_services: fs serve{}": "fs_operations status_and_discovery",
    "filesystems.faults: fs check {}": "fs_stage a_mount_passes_over",
    "filesystems.faults: fs trash empty {}": "fs_stage a_mount_passes_over",
    "filesystems.warnings: fs set {} --capacity SIZE": "fs_space the_capacity_gives_enospc",
    "health._security: cluster init": SECURED,
    "health._security: cluster secure": SECURED,
    "held.remedy: volume accept {}": "mds_restored accept_held",
    "incomplete.describe: fs check {} --deep": "fs_operations nightly_backup",
    "obstacles.steps: volume move {} --cancel": REPLACED,
    "obstacles._of_users: snapshot delete {}": REPLACED,
    "obstacles._purge: volume recover {} --id {}": REPLACED,
    "obstacles._purge: volume delete {} --with-snapshots --permanent": REPLACED,
    "obstacles._unprotect: snapshot protect --off {}": REPLACED,
    "ownership.hint_for: fs take-over {}": CLAIMS,
    "ownership.hint_for: fs take-over {} #2": CLAIMS,
    "problems._balance: cluster balance --resume": "disk_balance new_disk_is_filled",
    "single_paths.: iscsi export VOLUME --all-gateways": "iscsi_all_gateways single_path",
    "status._show_summary: mds recover": RECOVERED,
    "unfinished.explain: volume delete {}": IMPORTS,
    "unfinished.undo_remedy: snapshot rollback {}@{}": INHERITED,
    "unfinished.restore_command: backup restore TARGET {} {} --in-place": (
        "restore_in_place interrupted_restore"
    ),
    "unfinished.rewrite_remedy: snapshot rollback {}@{}": "conditions rollback_is_a_fault",
    "unfinished.rewrite_remedy: import IMAGE {} --overwrite": IMPORTS,
    "unfinished.rewrite_remedy: volume accept {}": IMPORTS,
    "volume_claims.problems: fs delete {}": CLAIMS,
    "volume_claims.problems: fs set {} --stage none": "fs_move_claims lost_stage",
}
"""By module, function and command: a file of tests/cluster, and how the test's name begins."""

NOT_RUN = {
    "advice.steps: cluster start": "tests/systemd/test_site.py runs it",
    "advice._disks: disk replace {}": "tests/systemd/test_daily_work.py runs it",
    "advice._metadata: recover etcd": "tests/systemd/test_lost_servers.py runs it",
    "pairs.witness_fault: machine token": "it needs a server from setup, as in tests/systemd",
    "pairs.witness_fault: machine replace {} --witness": "tests/systemd runs it on a new machine",
    "outages.replacement: machine token": "it needs a server from setup, as in tests/systemd",
    "outages.replacement: machine replace {} --disk {}": "it runs on a new machine",
    "outages.remedy: retire {} --wait": "it needs more than three machines from setup",
    "status._with_setup: setup --backup-target TARGET": "it needs a rebuilt cluster",
    "age.why: mds recover": "it is the alternative to starting the chunkservers that it names",
    "age.tell: mds recover": "tests/unit/mds/test_mds_recover_absent.py has this state",
    "age.tell: mds recover #2": "tests/unit/mds/test_mds_recover.py has this state",
    "expiry._user: user renew": "it runs as another user, as for expiry._own",
    "health._security: cluster init #2": "only the Unix socket of that MDS shows it",
    "health._security: join": "it runs on the machine of the MDS",
    "health._disk_warnings: scrub --wait {}": "only a race with the chunk cache omits a chunk",
    "ownership.require_claims: fs move": "only that command prints it",
    "unfinished.rewrite_remedy: replicate": "it runs in another cluster",
}
"""These are not run from the text of the status, for these reasons."""

SETUP_SOURCES = ("setup/**/*.py", "cli/setup_operations.py")
"""tests/systemd runs their commands with `Machine.follow`."""
SETUP_NOT_RUN = {
    "pool set": "tests/cluster/test_fewer_replicas.py lowers the number with it",
    "disk remove": "test_daily_work.py runs it, killed after each step",
    "export": "it only saves a volume before a reset",
    "fs check": "test_lost_servers.py runs it after a rebuild",
    "fs take-over": "it needs a file system outside the cluster; see ownership.hint_for above",
    "iscsi unexport": "test_floating.py takes it from the refusal, with its own pattern",
    "retire": "it needs more than three machines; see advice._disks above",
    "user delete": "only a reset without a metadata server prints it",
    "user set": "only a move without an administrator prints it",
    "web login": "test_web_page.py runs it",
}

SHOWING = re.compile(
    r"status( --json)?|replicas|manual .*|cluster (check|operators)|\w+ (list|info|show)\b.*"
)
"""These commands change nothing."""
SEES_END = re.compile(
    r'await_health\(|await_end\(|\.healthy$|"healthy"|"--check"(?!, status)', re.M
)


@functools.cache
def advice(sources=SOURCES):
    """Each command by the name of its place. The second in one function ends in #2."""
    found, seen = {}, Counter()
    for path in (path for pattern in sources for path in (ROOT / "gateway").glob(pattern)):
        for top in ast.parse(path.read_text()).body:
            for node in top.body if isinstance(top, ast.ClassDef) else [top]:
                strings = list(texts(node))
                is_directory = "setup" in path.parts[-3:]  # of a data disk
                assert is_directory or "copygate" not in strings, "write the command as one string"
                for command in (one for text in strings for one in commands_in(text)):
                    place = f"{path.stem}.{getattr(node, 'name', '')}: {command}"
                    seen[place] += 1
                    found[place + f" #{seen[place]}" * (seen[place] > 1)] = command
    return found


def source_of(test):
    file, name = test.split()
    text = (ROOT / f"tests/cluster/test_{file}.py").read_text()
    [source] = re.findall(rf"(?ms)^def (?:test_)?{name}.*?(?=\n\n\n|\Z)", text)
    return source


def test_all_advice_has_a_test():
    changing = {place for place, command in advice().items() if not SHOWING.fullmatch(command)}
    assert changing == TESTS.keys() | NOT_RUN.keys()


@pytest.mark.parametrize("place", TESTS)
def test_named_test_follows_the_advice_and_sees_its_condition_end(place):
    source, command = source_of(TESTS[place]), advice()[place]
    calls = re.finditer(r'(?:follow_advice|advised)\(\s*[\w.]+,\s*f?"([^"{/]+)', source)
    followed = [call.end() for call in calls if call[1].strip() in f"{command}$"]
    if "follow_steps(" in source and f'"{command.partition(" {}")[0]}"' in source:
        followed.append(source.index("follow_steps("))
    assert followed, "the test does not run the command"
    assert SEES_END.search(source, min(followed))


def test_advice_to_delete_volumes_for_space_bypasses_the_recycle_bin():
    paths = [*(ROOT / "gateway").rglob("*.py"), *(ROOT / "gateway").rglob("*.pyx")]
    for path in [*paths, ROOT / "packaging/monitoring/copygate-rules.yml"]:
        if re.search("delete (volumes|data)", text := path.read_text()):
            joined = re.sub(r'"\n\s*f?"', "", text)
            for line in re.findall(
                r"(?im)^(?! *(?:#|\"\"\")).*\bdelete (?:volumes|data)\b.*", joined
            ):
                assert "--permanent" in line, path


def setup_advice():
    return {line for line in advice(SETUP_SOURCES).values() if line != "{}"}


def resolve(line):
    """The words that name the command, and the command."""
    command, path, words = cli, [], line.replace("{}", " ").split()
    while isinstance(command, click.Group) and words and not words[0].startswith("--"):
        path.append(words.pop(0))
        command = command.get_command(click.Context(command), path[-1])
        assert command, line
    return " ".join(path), command


def test_advised_commands_and_their_options_exist():
    for line in {*advice().values(), *setup_advice()}:
        _, command = resolve(line)
        shown = (param for param in command.params if not getattr(param, "hidden", False))
        options = {option for param in shown for option in param.opts}
        assert {word for word in line.split() if word.startswith("--")} <= options, line


def test_each_command_that_setup_or_recovery_advises_is_run_from_a_message():
    tests = "".join(path.read_text() for path in (ROOT / "tests/systemd").glob("test_*.py"))
    followed = {resolve(words)[0] for words in re.findall(r'\.follow\([^\n]*?, "(\w[^"$]*)', tests)}
    advised = {resolve(line)[0] for line in setup_advice() if not SHOWING.fullmatch(line)}
    assert advised == followed | SETUP_NOT_RUN.keys()
