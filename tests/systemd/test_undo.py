# SPDX-License-Identifier: BSD-3-Clause
"""Undoing mistakes, changing addresses and replacing secrets, with the commands of the manual."""

import contextlib
import json
import re
import ssl
import textwrap
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.handlers import Sink
from aiosmtpd.smtp import AuthResult
from support.machine_clients import Load
from support.machines import HOST, boot, disk_options
from support.tools import ROOT
from support.waiting import LIMIT_S, wait_until

from gateway.setup.etcd import client as etcd
from gateway.setup.model import Server

pytestmark = pytest.mark.timeout(45 * LIMIT_S)

SETUP = f"setup {disk_options(2)}"
JOIN = f"{SETUP} --join"
RESET = "machine reset --yes"
URI = "'nbd+unix:///guest?socket=/run/copygate/nbd.sock'"
SMTP_FILE = "/root/smtp-password"
SET_KEYS = """/opt/copygate/bin/python -c '
import pathlib, sys, tomllib
from gateway.setup.settings import with_settings
file = pathlib.Path("/etc/copygate/copygate.toml")
file.write_text(with_settings(file.read_text(), tomllib.loads(sys.stdin.read())))'
"""
KILLED = """
import os, sys
from gateway.cli.main import main
from gateway.setup.step import Step
run, last = Step.run, sys.argv.pop(1)
def dying(step, actions):
    run(step, actions)
    if step.name == last:
        os.kill(os.getpid(), 9)
Step.run = dying
main()
"""


def scripts(page, heading):
    section = (ROOT / "docs" / page).read_text().split(f"# {heading}\n")[1].split("\n#")[0]
    return [textwrap.dedent(block) for block in re.findall(r"```sh\n(.*?) *```", section, re.S)]


def words(script):
    return script.strip().removeprefix("copygate ")


def interrupt(machine, command, *after, stdin=""):
    """Runs the command once for each name, and kills it after the step of that name."""
    machine.run("cat >/root/killed.py", KILLED)
    for name in after:
        done = machine.run(
            f"/opt/copygate/bin/python /root/killed.py {name} {command}", stdin, False
        )
        assert done.returncode in (137, -9), done.stderr


def users(machine):
    return {user["name"] for user in machine.copygate("user list")}


def traces(machine):
    """Setup's files, units and processes."""
    places = "/mnt/d? /var/lib/copygate* /root/.config/copygate /etc/copygate"
    return machine.run(f"""
        find {places} -type f -size +0 ! -name copygate.toml ! -path '*/mds-backups/*' \\
            ! -path '/var/lib/copygate-iscsi/*' ! -path '/var/lib/copygate-nbd/*' || true
        find /etc/systemd/system -name 'copygate*'
        grep -s '^[a-z]' /etc/copygate/copygate.toml || true
        pgrep -a -u copygate || true
    """).stdout


def set_address(machine, *addresses):
    """The first is the source of its connections."""
    adds = (f"ip address add {address}/24 dev eth0" for address in addresses)
    machine.run("; ".join(("ip -4 address flush dev eth0", *adds)))
    machine.address = addresses[-1]


def move(machine):
    [command] = scripts("cluster.md", "Change an address")[:1]
    return words(command.replace("10.0.0.21", machine.address))


@contextlib.contextmanager
def mail_server(network):
    """With STARTTLS. Yields the passwords of the logins."""
    pem, passwords = network.shared / "smtp.pem", []
    authority = etcd.new_authority()
    pem.write_text(etcd.issue(Server("mail", HOST, "u"), authority, datetime.now(UTC)))
    (network.shared / "smtp-ca.pem").write_text(authority.etcd_certificate)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)

    def log_in(*arguments):
        passwords.append(arguments[-1].password.decode())
        return AuthResult(success=True)

    options = {"tls_context": context, "authenticator": log_in, "server_hostname": "mail"}
    server = Controller(Sink(), HOST, 587, ready_timeout=LIMIT_S, **options)
    network.call(server.start)
    try:
        yield passwords
    finally:
        network.call(server.stop)


def forget_to_join(two, token):
    clean = traces(two)
    for change in ("disk add /mnt/d1", f"machine set-address {two.address}"):
        assert "has set up" in two.refusal(change)
    two.copygate(SETUP)
    assert "machine reset" in two.refusal(JOIN, token)
    two.copygate("volume create guest 1G")
    two.run(f"qemu-io -f raw -c 'write -P 3 0 64k' {URI}")

    set_address(two, "10.0.0.32")  # of a single machine, whose MDS no longer answers
    two.copygate(move(two))
    two.run(f"qemu-io -f raw -r -c 'read -P 3 0 64k' {URI}")

    assert "volumes (1)" in two.refusal(RESET)
    two.copygate("volume delete guest")
    assert "recycle bin" in two.refusal(RESET)
    two.copygate("volume recover guest")
    two.copygate("volume delete guest --permanent")
    two.run("mkdir /srv/objects; chown copygate /srv/objects")
    two.copygate("fs create shared --data /srv/objects")
    assert "file systems (1)" in two.refusal(RESET)
    two.copygate("fs delete shared --yes")
    [reset] = map(words, scripts("cluster.md", "Undo a setup"))
    wait_until(lambda: two.succeeds(f"copygate {reset} --dry-run"), "the deletions", interval=2)
    assert "--yes" in two.refusal(reset)
    assert two.status()["healthy"]
    interrupt(two, RESET, "stop", "erase")
    two.follow(two.refusal(SETUP), "machine reset", "--yes")
    assert traces(two) == clean
    assert not two.copygate(RESET)["changed"]


def undo_joins(one, two, three):
    def token():
        return one.copygate("machine token")["token"]

    before, clean = users(one), traces(three)
    three.run("hostname node1")
    assert "already has a machine" in three.refusal(JOIN, token())
    three.run("hostname node3; mv /usr/bin/etcd /usr/bin/etcd.real")
    three.run(
        "printf '#!/bin/sh\\necho etcd Version: 3.3.25' >/usr/bin/etcd; chmod +x /usr/bin/etcd"
    )
    assert "has etcd 3.3" in three.refusal(JOIN, token())
    three.run("mv /usr/bin/etcd.real /usr/bin/etcd")
    interrupt(three, JOIN, "join", stdin=token())
    assert "machine reset" in three.refusal(SETUP)
    three.copygate(RESET)
    assert (users(one), traces(three)) == (before, clean)

    set_address(two, "10.0.0.2", "10.0.0.12")
    join = f"{JOIN} --address 10.0.0.12"
    two.copygate(join, token())
    assert "node2 depends" in one.refusal(RESET)
    three.run("ip address add 10.0.0.12/32 dev lo")
    weak = one.copygate("cluster token")["token"]  # it gives no right to delete other users
    assert "address of node2" in three.refusal(join, weak)
    three.run("ip address delete 10.0.0.12/32 dev lo")
    interrupt(two, RESET, "store", "resign")
    two.copygate(RESET)
    assert (users(one), traces(three)) == (before, clean)
    two.copygate(join, token())
    assert three.copygate(JOIN, token())["survives_machine_loss"]


def change_addresses(load, one, two, three, four):
    def change_portal(machine):
        portal = scripts("cluster.md", "Change an address")[1]
        machine.run(portal.replace("node1", machine.name).replace("10.0.0.21", machine.address))
        load.portals[machine.number - 1] = f"{machine.address}:3260"

    assert "not an address" in one.refusal("machine set-address 10.0.0.21")
    set_address(one, "10.0.0.21")
    assert not one.copygate(f"{move(one)} --dry-run")["changed"]
    interrupt(one, move(one), "store")
    set_address(three, "10.0.0.3", "10.0.0.23")
    assert "node1 is unfinished" in three.refusal(move(three))
    assert move(one) in one.refusal("setup")
    load.check()
    interrupt(one, move(one), "move_member")
    one.follow(one.advice(), "machine set-address")
    change_portal(one)
    one.await_health()
    assert not one.copygate(move(one))["changed"]
    load.check()

    assert three.copygate(move(three))["survives_machine_loss"]
    change_portal(three)
    set_address(three, "10.0.0.23")
    three.await_health()
    set_address(four, "10.0.0.24")
    four.copygate(move(four))
    one.await_health()
    assert one.address in one.copygate("user show node1")["hosts"]

    two.cut()  # only the machines that have moved are left
    load.check()
    wait_until(lambda: one.succeeds("copygate volume create later 1G"), "a leader", interval=1)
    boot(two)
    set_address(two, "10.0.0.2", "10.0.0.12")
    one.await_health()


def secrets_of(machine):
    record = json.loads(machine.run("cat /var/lib/copygate-setup/cluster.json").stdout)["secrets"]
    del record["files"]["smtp-ca.pem"]
    return {"etcd": record["etcd_key"].splitlines()[1], **record["files"]}


def give_secrets(machine):
    """No request goes to S3, because the target is a directory."""
    machine.run(f"""
        umask 077
        echo AWS_SECRET_ACCESS_KEY=$(openssl rand -hex 20) >/etc/copygate/backup.env
        openssl rand -hex 12 >{SMTP_FILE}
        openssl rand -hex 32 >/root/key
    """)


def backup_has(machine, secrets):
    machine.run("systemctl start copygate-mds-backup")
    newest = machine.run("ls /var/lib/copygate/mds-backups/mds-* | tail -1").stdout.strip()
    assert machine.succeeds(f"grep -qa guest {newest}")
    found = [
        n for n, text in secrets.items() if machine.succeeds(f"grep -qaF '{text.strip()}' {newest}")
    ]
    return newest, found


def restore_metadata(servers):
    one, secrets = servers[0], secrets_of(servers[0])
    assert secrets.keys() == {"etcd", "backup.env", "backup.key", "smtp-password"}
    backup, found = backup_has(one, secrets)
    assert not found
    for server in servers:
        server.run("systemctl stop copygate-mds")
    wait_until(lambda: one.succeeds(f"copygate mds restore {backup} --set-aside"), interval=2)
    for server in servers:
        server.run("systemctl start copygate-mds")
    wait_until(
        lambda: one.status().get("healthy") or one.succeeds("copygate mds recover"), interval=2
    )
    stored = (
        "from gateway.setup import actions, state\n"
        "assert state.fetch(actions.session('machine'))[0] == state.load().cluster"
    )
    wait_until(lambda: one.succeeds(f'/opt/copygate/bin/python -c "{stored}"'), interval=2)
    assert secrets_of(one) == secrets


def replace_secrets(load, one, two, three, four):
    first, further, chap, shared, backup = scripts("security.md", "Replace every secret")
    before = secrets_of(one)
    three.run(
        "cp -a /etc/copygate/etcd /root/old-etcd; cp -a /root/.config/copygate/identity /root/old"
    )
    reads_etcd = f"curl -sf --insecure --cert {{0}}/member.pem https://{two.address}:6702/version"
    three.run(reads_etcd.format("/root/old-etcd"))
    three.run("copygate --identity /root/old volume list")

    old_token = one.copygate("machine token")["token"]
    assert "--yes" in two.refusal(words(first))
    first = f"{words(first)} --yes"
    assert two.copygate(f"{first} --dry-run")["losses"]
    interrupt(two, first, "isolate", "certify", "replace_authority")
    token = two.follow(two.advice(), "cluster replace-secrets", "--yes")["token"]
    assert "--join" in one.refusal(first)
    further = words(further)
    interrupt(four, further, "enrol", stdin=token)
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda machine: machine.copygate(further, token), (one, three, four)))
    assert not one.copygate(further, token)["changed"]
    two.await_health()
    load.check()

    give_secrets(two)
    two.run(SET_KEYS, '[backup]\nkey_file = "/root/key"\n')
    two.run("mkdir /mnt/backups/new; chown copygate /mnt/backups/new")
    two.run(shared.replace("s3://BUCKET/new", "/mnt/backups/new"))
    two.run(chap.replace("vol1", "guest"))
    after = secrets_of(two)
    assert all(after[name] != value for name, value in before.items())
    for server in (one, two, three):
        wait_until(lambda: secrets_of(server) == after, "the new secrets", interval=1)  # noqa: B023
        server.run(backup)
        assert not backup_has(server, after)[1]
        three.run(reads_etcd.replace(two.address, server.address).format("/etc/copygate/etcd"))
        old = reads_etcd.replace(two.address, server.address).format("/root/old-etcd")
        assert not three.succeeds(old)
    assert not three.succeeds("copygate --identity /root/old volume list")
    assert "authority" in four.refusal("--identity /root/late join", old_token)
    assert not four.succeeds("grep -r 'PRIVATE KEY' /var/lib/copygate-setup")
    assert users(one) == {"node4"} | {
        f"{kind}node{n}" for kind in ("", "admin@") for n in (1, 2, 3)
    }
    assert one.copygate("fs info shared")

    two.cut()  # the others have their votes again
    load.check()
    wait_until(lambda: one.succeeds("copygate volume create last 1G"), "a leader", interval=1)
    boot(two)
    set_address(two, "10.0.0.2", "10.0.0.12")
    one.await_health()


def start_service(network, one, two, three, four):
    four.copygate(JOIN, one.copygate("machine token")["token"])
    one.copygate("fs create shared")
    for name in ("vol1", "guest"):
        one.copygate(f"volume create {name} 1G")
    portals = [f"{machine.address}:3260" for machine in (one, two, three)]
    for machine, portal in zip((one, two, three), portals, strict=True):
        path = f"--gateway {machine.name} --portal {portal} --allow-remote --anyone"
        made = one.copygate(f"iscsi export vol1 {path}")
        machine.run("mkdir -p /shared/backups /mnt/backups")
        machine.run("echo /shared/backups /mnt/backups none bind >>/etc/fstab; mount /mnt/backups")
    one.run("umask 077; openssl rand -hex 8 >/root/chap")
    one.copygate("iscsi export guest --gateway node1 --chap host1 --chap-secret-file /root/chap")
    give_secrets(one)
    tables = '[backup]\nkey_file = "/root/key"\n[report]\nsmtp_ca = "/shared/smtp-ca.pem"\n'
    one.run(SET_KEYS, tables)
    mail = f"--mail-to ops@example.com --mail-from cg@example.com --smtp {HOST} --smtp-user cg"
    one.copygate(f"setup --backup-target /mnt/backups {mail} --smtp-password-file {SMTP_FILE}")
    return Load(network, made["iqn"], made["lun"], portals)


def dissolve(one, two, three, four):
    assert "machine remove node4" in four.refusal(RESET)
    assert "holds data" in three.refusal(RESET)
    for name in ("vol1", "guest"):
        one.copygate(f"iscsi unexport {name} --force")
    one.copygate("fs delete shared --yes")
    for name in ("vol1", "guest", "later", "last"):
        delete = f"copygate volume delete {name} --permanent"
        wait_until(lambda: one.succeeds(delete), "its clients", interval=1)  # noqa: B023
    wait_until(lambda: "machine remove node4" in one.refusal(RESET), "the deletions", interval=2)
    one.follow(one.refusal(RESET), "machine remove")
    for machine in (one, two, three):
        wait_until(lambda: machine.succeeds(f"copygate {RESET} --dry-run"), interval=2)  # noqa: B023
        machine.copygate(RESET)
    three.copygate(SETUP)
    three.await_health()


def test_mistakes_are_undone_and_addresses_and_secrets_replaced(network):
    with network, mail_server(network) as passwords:
        one, two, three, _ = machines = network.add(1, 2, 3, 4, disks=2)
        forget_to_join(two, one.copygate(SETUP)["token"])
        undo_joins(one, two, three)
        with start_service(network, *machines) as load:
            load.check()
            change_addresses(load, *machines)
            restore_metadata(machines[:3])
            load.check()
            replace_secrets(load, *machines)
        assert passwords[0] != passwords[-1] == secrets_of(one)["smtp-password"].strip()
        dissolve(*machines)
