# SPDX-License-Identifier: BSD-3-Clause
"""The choice of portals, the text of the Windows script, and the Linux script under real shells.

The Linux script runs with stand-ins that record the calls of iscsiadm and multipathd.
tests/vm/test_iscsi_connect_script.py runs it with the real programs.
"""

import os
import pty
import re
import shutil
import signal
import subprocess
import termios
from dataclasses import replace
from pathlib import Path

import pytest
from gateway.proto.iscsi_pb2 import ExportRecord
from support.descriptors import any_readable
from support.waiting import LIMIT_S, wait_until

from gateway.errors import InvalidArgumentError, NotFoundError
from gateway.iscsi.connect_script import (
    Connection,
    Portal,
    choose_portals,
    linux_script,
    quote_powershell,
    windows_script,
)

IQN = "iqn.2026-11.io.copygate:vol1"
FIRST, SECOND = Portal("192.0.2.1", 3260, 1), Portal("2001:db8::2", 3261, 2)
PLAIN = Connection(IQN, 3, "0123456789abcdef" * 2, (FIRST,))
CHAP = replace(PLAIN, chap_user="alice")
EVERYTHING = replace(CHAP, portals=(FIRST, SECOND), mutual_user="gate", acl=("iqn.2026-11.a:b",))
FLOATING = replace(PLAIN, floating=True)
SECRET, MUTUAL = "-n\\c'$(x)\"*`y`", "secret-of-gate"
HOSTILE = [
    "a'; touch injected; '",
    '"$(touch injected)"',
    "`touch injected`",
    "a\ntouch injected\n  b",
    "-n\\c%s*",
    "\u2019; touch injected; \u2018",
]


def portals(*addresses, allow_loopback=False, **gateways):
    record = ExportRecord(iqn=IQN)
    for group, (name, listed) in enumerate(gateways.items(), 1):
        record.gateways.add(gateway=name, group=group, portals=listed.split())
    chosen = choose_portals(record, addresses, allow_loopback=allow_loopback)
    return [f"{portal},{portal.group}" for portal in chosen]


def test_remote_portals_of_all_gateways_are_chosen():
    chosen = portals(
        a="127.0.0.1:3260 192.0.2.1:3260 [2001:db8::1]:3261",
        b="0.0.0.0:3262 192.0.2.2:3260",
        allow_loopback=True,
    )
    assert chosen == ["192.0.2.1:3260,1", "[2001:db8::1]:3261,1", "192.0.2.2:3260,2"]


def test_one_loopback_portal_per_gateway_is_chosen_if_there_are_no_others():
    chosen = portals(a="127.0.0.1:3260 [::1]:3260", b="127.0.0.1:3261", allow_loopback=True)
    assert chosen == ["127.0.0.1:3260,1", "127.0.0.1:3261,2"]


def test_loopback_gateway_is_rejected_for_a_remote_initiator():
    with pytest.raises(InvalidArgumentError, match="gateway a listens only on 127"):
        portals(a="127.0.0.1:3260")
    with pytest.raises(InvalidArgumentError, match="gateway b listens only on 127"):
        portals(a="192.0.2.1:3260", b="127.0.0.1:3260", allow_loopback=True)


@pytest.mark.parametrize("wildcard", ["0.0.0.0:3260", "[::]:3260"])
def test_wildcard_portal_requires_an_address(wildcard):
    with pytest.raises(InvalidArgumentError, match="address is not known") as raised:
        portals(a="192.0.2.1:3260", b=wildcard)
    assert "--address b=ADDRESS" in raised.value.hint


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("192.0.2.9", "192.0.2.9:4002,1"),
        ("a=192.0.2.9:3260", "192.0.2.9:3260,1"),
        ("2001:DB8:0::9", "[2001:db8::9]:4003,1"),
        ("[2001:db8::9]", "[2001:db8::9]:4003,1"),
        ("a=[2001:db8::9]:7", "[2001:db8::9]:7,1"),
    ],
)
def test_address_defaults_to_the_port_that_listens_on_it(address, expected):
    assert portals(address, a="127.0.0.1:4001 0.0.0.0:4002 [::]:4003") == [expected]


def test_addresses_replace_only_the_portals_of_their_gateway():
    given = ("b=192.0.2.8", "b=192.0.2.9", "b=192.0.2.8:4000")
    chosen = portals(*given, a="192.0.2.1:3260", b="192.0.2.2:4000")
    assert chosen == ["192.0.2.1:3260,1", "192.0.2.8:4000,2", "192.0.2.9:4000,2"]


@pytest.mark.parametrize(
    ("address", "message"),
    [
        ("192.0.2.9", "does not name a gateway"),
        ("c=192.0.2.9", "does not name a gateway"),
        ("a=0.0.0.0", "wildcard"),
        ("a=::", "wildcard"),
        ("a=host.example", "not a valid portal"),
        ("a=192.0.2.9:65536", "not a valid portal"),
        ("a=", "not a valid portal"),
    ],
)
def test_invalid_address_is_rejected(address, message):
    with pytest.raises(InvalidArgumentError, match=message):
        portals(address, a="192.0.2.1:3260", b="192.0.2.2:3260")


def floating_portals(*addresses):
    record = ExportRecord(iqn=IQN, floating="192.0.2.50/24")
    for number, name in enumerate("abc", 1):
        own = f"192.0.2.{number}"
        record.gateways.add(gateway=name, group=1, portals=["192.0.2.50:3260"], address=own)
    return choose_portals(record, addresses, allow_loopback=False)


def test_floating_export_has_one_portal_which_an_address_replaces():
    assert floating_portals() == (Portal("192.0.2.50", 3260, 1),)
    assert floating_portals("198.51.100.1") == (Portal("198.51.100.1", 3260, 1),)
    assert floating_portals("[2001:db8::9]:7") == (Portal("2001:db8::9", 7, 1),)


@pytest.mark.parametrize("addresses", ["a=198.51.100.1", "198.51.100.1 198.51.100.2", "192.0.2.2"])
def test_floating_export_rejects_paths_to_single_gateways(addresses):
    with pytest.raises(InvalidArgumentError, match="floating address"):
        floating_portals(*addresses.split())


def test_export_without_portals_is_rejected():
    with pytest.raises(NotFoundError, match="no portal"):
        portals(a="")


@pytest.mark.parametrize(
    ("text", "quoted"),
    [
        ("", "''"),
        ('$a`b"$(c)', "'$a`b\"$(c)'"),
        ("it's", "'it''s'"),
        ("a\u2018\u2019b", "('a' + [char]0x2018 + [char]0x2019 + 'b')"),
        ("\u201a\u201b", "('' + [char]0x201a + [char]0x201b)"),
        ("a\r\n", "('a' + [char]0x000d + [char]0x000a)"),
        ("\u00d1", "('' + [char]0x00d1)"),  # its UTF-8 ends in a quote of Windows-1252
        ("\U0001f600", "('' + [char]0xd83d + [char]0xde00)"),
    ],
)
def test_powershell_quoting_leaves_only_inert_ascii(text, quoted):
    assert quote_powershell(text) == quoted


@pytest.mark.parametrize("name", HOSTILE)
def test_windows_script_contains_names_only_as_quoted_values(name):
    def script(text):
        names = {"iqn": text, "chap_user": text, "mutual_user": text, "acl": (text,)}
        return windows_script(replace(EVERYTHING, **names))

    assert script(name) == script("NAME").replace("= 'NAME'\n", f"= {quote_powershell(name)}\n")
    assert script(name).isascii()


@pytest.mark.parametrize(
    ("connection", "expected"),
    [
        (PLAIN, set()),
        (CHAP, {"ONEWAYCHAP"}),
        (replace(CHAP, mutual_user="gate"), {"ONEWAYCHAP", "MUTUALCHAP"}),
        (replace(PLAIN, portals=(FIRST, SECOND)), {"IsMultipathEnabled"}),
        (FLOATING, {"MaxRequestHoldTime"}),
    ],
)
def test_windows_script_has_only_the_steps_that_the_export_needs(connection, expected):
    steps = "ONEWAYCHAP|MUTUALCHAP|IsMultipathEnabled|MaxRequestHoldTime"
    assert set(re.findall(steps, windows_script(connection))) == expected


def test_windows_script_raises_the_timer_of_mpio_whichever_export_is_connected_first():
    assert "PDORemovePeriod" not in windows_script(PLAIN)
    for connection, then in ((FLOATING, "Connect-IscsiTarget"), (EVERYTHING, "New-MSDSM")):
        script = windows_script(connection)
        steps = "NewPDORemovePeriod = 180", "{ Set-RemovePeriod }", then
        assert sorted(steps, key=script.index) == list(steps)


def test_windows_script_authenticates_discovery_only_if_required():
    assignment = "$discovery[$key] = $login[$key]"
    assert assignment not in windows_script(CHAP)
    script = windows_script(replace(EVERYTHING, discovery_chap=True))
    assert script.index("MUTUALCHAP") < script.index(assignment) < script.index("@discovery")


def test_windows_script_lists_portals_without_brackets():
    listed = re.findall(r"@\{ Address = '(.*)'; Port = (\d+) \}", windows_script(EVERYTHING))
    assert listed == [("192.0.2.1", "3260"), ("2001:db8::2", "3261")]


# One program under several names. It appends each call to the file "calls".
STAND_IN = r"""#!/bin/sh
printf '%s\0' "${0##*/}" "$@" END >>calls
case "${0##*/} $*" in
"iscsiadm -m session") cat sessions ;;
"iscsiadm -m node"*)
    case "${7-}${8-}" in
    "") cat "node-$6" ;;
    -onew) touch "node-$6" ;;
    --login) test ! -e "down-$6" && printf 'tcp: [1] %s %s (non-flash)\n' "$6" "$4" >>sessions ;;
    esac ;;
"multipathd show config") test ! -e no-multipathd && find etc -type f -exec cat {} + ;;
"multipath -a 36001") touch dev/disk/by-id/dm-uuid-mpath-36001 ;;
udevadm*) printf 'ID_SERIAL=36001\nID_SERIAL_SHORT=6001\n' ;;
esac
"""


class Host:
    """A directory in which a Linux script runs, with its own /etc, /dev and programs."""

    def __init__(self, root: Path, shell: list[str]):
        self.root, self.shell = root, shell
        for name in ("bin", "etc", "dev/disk/by-path", "dev/disk/by-id"):
            (root / name).mkdir(parents=True)
        # The real iscsiadm and multipathd are not in this PATH.
        self.environment = {"PATH": str(root / "bin")}
        for name in ("cat", "find", "mkdir", "sed", "stty", "touch", "tr"):
            (root / "bin" / name).symlink_to(shutil.which(name))
        for name in ("iscsiadm", "multipath", "multipathd", "udevadm", "sleep"):
            (root / "bin" / name).write_text(STAND_IN)
            (root / "bin" / name).chmod(0o755)

    def install(self, connection, *, has_disk=True):
        """Writes the script and returns the command that runs it."""
        script = linux_script(connection).replace("/etc/multipath", "etc/multipath")
        (self.root / "connect.sh").write_text(script.replace("=/dev/disk", "=dev/disk"))
        (self.root / "calls").write_text("")
        first = connection.portals[0]
        link = f"ip-{first.address}:{first.port}-iscsi-{connection.iqn}-lun-{connection.lun}"
        if has_disk:
            (self.root / "dev/disk/by-path" / link).touch()
        return [*self.shell, "connect.sh"]

    def run(self, connection, typed="", *, status=0, has_disk=True):
        done = subprocess.run(
            self.install(connection, has_disk=has_disk),
            cwd=self.root,
            env=self.environment,
            input=typed,
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )
        assert done.returncode == status, done.stderr
        return done

    def calls(self):
        records = (self.root / "calls").read_text().split("\0END\0")[:-1]
        return [record.split("\0") for record in records]

    def portals_of(self, *action):
        return [call[6] for call in self.calls() if tuple(call[7:]) == action]

    def settings(self, portal):
        updates = [call for call in self.calls() if call[7:9] == ["-o", "update"]]
        return {call[10]: call[12] for call in updates if call[6] == f"{portal},{portal.group}"}


@pytest.fixture(params=["sh", "bash"])
def host(request, tmp_path):
    return Host(tmp_path, [shutil.which(request.param)])


def test_linux_script_logs_in_and_prints_the_disk(host):
    done = host.run(replace(PLAIN, portals=(SECOND,)))
    assert host.portals_of("-o", "new") == host.portals_of("--login") == ["[2001:db8::2]:3261,2"]
    expected = {"node.startup": "automatic", "node.session.auth.authmethod": "None"}
    assert host.settings(SECOND) == expected
    assert done.stdout.endswith(f"by-path/ip-2001:db8::2:3261-iscsi-{IQN}-lun-3\n")
    assert {call[0] for call in host.calls()} == {"iscsiadm"}


def test_linux_script_configures_chap_and_multipath_for_every_portal(host):
    done = host.run(EVERYTHING, f"{SECRET}\n{MUTUAL}")
    for portal in EVERYTHING.portals:
        assert host.settings(portal) == {
            "node.startup": "automatic",
            "node.session.timeo.replacement_timeout": "5",
            "node.session.auth.authmethod": "CHAP",
            "node.session.auth.username": "alice",
            "node.session.auth.password": SECRET,
            "node.session.auth.username_in": "gate",
            "node.session.auth.password_in": MUTUAL,
        }
    assert host.portals_of("--login") == ["192.0.2.1:3260,1", "[2001:db8::2]:3261,2"]
    assert done.stdout == f"LUN 3 of {IQN} is dev/disk/by-id/dm-uuid-mpath-36001\n"
    assert done.stderr == ""


@pytest.mark.parametrize(
    ("before", "written"), [(0, "120"), (5, "120"), (120, None), (600, None), (-1, None)]
)
def test_linux_script_never_lowers_the_timeout_for_a_floating_address(host, before, written):
    timer = "node.session.timeo.replacement_timeout"
    (host.root / "node-192.0.2.1:3260,1").write_text(f"node.tpgt = 1\n{timer} = {before}\n")
    assert host.run(FLOATING).stderr == ""
    assert host.settings(FIRST).get(timer) == written
    assert {call[0] for call in host.calls()} == {"iscsiadm"}
    assert ("Log in again" in host.run(FLOATING).stderr) == bool(written)


def test_linux_script_writes_the_multipath_settings_of_the_manual(host):
    host.run(replace(PLAIN, portals=(FIRST, SECOND)))
    written = (host.root / "etc/multipath/conf.d/copygate.conf").read_text()
    assert f"```text\n{written}```" in (Path(__file__).parents[3] / "docs/iscsi.md").read_text()


def test_linux_script_only_rescans_when_run_again(host):
    first = host.run(EVERYTHING, f"{SECRET}\n{MUTUAL}\n")
    assert host.run(EVERYTHING).stdout == first.stdout
    assert host.portals_of("-o", "new") == host.portals_of("--login") == []
    assert len(host.portals_of("--rescan")) == 2
    assert not [name for name in host.settings(FIRST) if "auth" in name]
    assert ["multipathd", "reconfigure"] not in host.calls()


def test_linux_script_ignores_sessions_with_similar_names(host):
    (host.root / "sessions").write_text(
        f"tcp: [1] 192.0.2.1:3260,1 {IQN}0 (non-flash)\n"
        f"tcp: [2] 192.0.2.1:32600,1 {IQN} (non-flash)\n"
    )
    host.run(PLAIN)
    assert host.portals_of("--login") == ["192.0.2.1:3260,1"]


def test_linux_script_reports_a_failed_login_and_completes_it_later(host):
    down = host.root / "down-192.0.2.1:3260,1"
    down.touch()
    done = host.run(EVERYTHING, f"{SECRET}\n{MUTUAL}\n", status=1)
    assert len(host.portals_of("--login")) == 2
    assert "Cannot log in to: 192.0.2.1:3260\n" in done.stderr
    assert "admits only these initiators: iqn.2026-11.a:b\n" in done.stderr
    down.unlink()
    host.run(EVERYTHING, f"{SECRET}\n{MUTUAL}\n")
    assert host.portals_of("--login") == ["192.0.2.1:3260,1"]


@pytest.mark.parametrize(
    ("typed", "message"),
    [("", "Cannot read the secret"), ("x" * 11, "12 to 16"), ("x" * 17, "12 to 16")],
)
def test_linux_script_does_not_log_in_without_a_valid_secret(host, typed, message):
    assert message in host.run(CHAP, typed, status=1).stderr
    assert host.portals_of("--login") == []
    assert host.settings(FIRST) == {}


def test_linux_script_changes_nothing_without_multipathd(host):
    (host.root / "no-multipathd").touch()
    assert "start multipathd" in host.run(EVERYTHING, status=1).stderr
    assert host.calls() == [["multipathd", "show", "config"]]


def test_linux_script_fails_without_iscsiadm(host):
    (host.root / "bin/iscsiadm").unlink()
    assert "Install open-iscsi" in host.run(PLAIN, status=1).stderr


def test_linux_script_fails_if_the_disk_does_not_appear(host):
    assert "-lun-3 did not appear" in host.run(PLAIN, status=1, has_disk=False).stderr


@pytest.mark.parametrize("name", HOSTILE)
def test_linux_script_passes_hostile_names_unchanged(host, name):
    connection = replace(CHAP, iqn=name, chap_user=name, mutual_user=name, acl=(name,))
    down = host.root / "down-192.0.2.1:3260,1"
    down.touch()
    assert f"initiators: {name}\n" in host.run(connection, f"{SECRET}\n{MUTUAL}", status=1).stderr
    down.unlink()
    assert f"LUN 3 of {name} is" in host.run(connection, f"{SECRET}\n{MUTUAL}").stdout
    assert {call[4] for call in host.calls() if call[2] == "node"} == {name}
    settings = host.settings(FIRST)
    assert settings["node.session.auth.username"] == name
    assert settings["node.session.auth.username_in"] == name
    assert not (host.root / "injected").exists()


@pytest.mark.parametrize("interrupt", [False, True])
def test_linux_script_hides_the_secret_and_restores_the_terminal(host, interrupt):
    controller, terminal = pty.openpty()
    shown = bytearray()

    def has_shown(text):
        while any_readable([controller]):
            shown.extend(os.read(controller, 4096))
        return text in shown

    process = subprocess.Popen(
        host.install(CHAP),
        cwd=host.root,
        env=host.environment,
        stdin=terminal,
        stdout=terminal,
        stderr=terminal,
        process_group=0,
    )
    try:
        wait_until(lambda: has_shown(b"CHAP secret of alice: "), "the prompt")
        if interrupt:
            os.killpg(process.pid, signal.SIGTERM)
        else:
            os.write(controller, f"{SECRET}\n".encode())
            wait_until(lambda: has_shown(b"LUN 3 of"), "the result")
            assert host.settings(FIRST)["node.session.auth.password"] == SECRET
            assert SECRET.encode() not in shown
        assert (process.wait(LIMIT_S) != 0) == interrupt
        wait_until(lambda: termios.tcgetattr(terminal)[3] & termios.ECHO, "the terminal's echo")
    finally:
        os.close(controller)
        os.close(terminal)
        process.kill()
        process.wait()
