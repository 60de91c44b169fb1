# SPDX-License-Identifier: BSD-3-Clause
"""The units under a real systemd, with the commands of docs/installation.md in their order."""

import re
from pathlib import Path

import pytest
from support import systemd
from support.tools import ROOT
from support.waiting import LIMIT_S

pytestmark = pytest.mark.timeout(150)


def documented() -> list[str]:
    """The commands that install and start the units, except those `run_booted` replaces."""
    text = (ROOT / "docs/installation.md").read_text()
    section = text[text.index("\n## pip") : text.index("\n## Ports")]
    commands = re.findall(r"^    (.+)$", section, re.MULTILINE)
    installing = ("packaging/install-deps.sh", "micromamba create", "/opt/python3.15/bin/python3")
    return [command for command in commands if not command.startswith(installing)]


SCRIPT = """
ip link set lo up
cd /checkout
{documented}
copygate status --check

# A member of the group may do the same; others may not.
adduser --disabled-password --gecos "" alice >/dev/null
! runuser -u alice -- copygate volume list
adduser alice copygate
runuser -u alice -- copygate volume create --folder projects
runuser -u alice -- copygate volume create projects/disk1 1G
echo VOLUME=projects/disk1 > /etc/copygate/nbd-other.env
systemctl start copygate-nbd@other
uri='nbd+unix:///?socket=/run/copygate-nbd/other/nbd.sock'
test "$(runuser -u alice -- nbdinfo --size "$uri")" = 1073741824

# An upgrade: another process is the service's main one, and serves.
before=$(systemctl show -P MainPID copygate-nbd@other)
systemctl reload copygate-nbd@other
until [ "$(systemctl show -P MainPID copygate-nbd@other)" != "$before" ]; do sleep 0.2; done
until [ ! -e /proc/$before ]; do sleep 0.2; done
systemctl is-active copygate-nbd@other
test "$(runuser -u alice -- nbdinfo --size "$uri")" = 1073741824

# A file system. Its mount comes back after a kill, and goes with its unit.
systemctl start copygate-fs
copygate fs create shared
systemctl start copygate-mount@shared
echo kept > /mnt/shared/file
systemctl kill --signal KILL copygate-mount@shared
until [ "$(systemctl show -P NRestarts copygate-mount@shared)" = 1 ]; do sleep 0.2; done
until grep kept /mnt/shared/file; do sleep 0.2; done
systemctl stop copygate-mount@shared copygate-fs
test "$(grep -c /mnt/shared /proc/mounts)" = 0

# An address that is not there yet at boot: after many tries it starts when it is.
systemctl stop copygate-mds
mkdir /run/systemd/system/copygate-mds.service.d
printf '[Service]\\nRestartSec=50ms\\n' > /run/systemd/system/copygate-mds.service.d/fast.conf
printf '[mds]\\nlisten = "10.9.8.7:6700"\\nallow_remote = true\\n' > /etc/copygate/copygate.toml
systemctl daemon-reload
systemctl start copygate-mds || true
until [ "$(systemctl show -P NRestarts copygate-mds)" -gt 0 ]; do sleep 0.2; done
# The further tries fail before Python starts.
printf 'ExecStartPre=\\nExecStartPre=test -e /run/has-address\\n' \\
    >> /run/systemd/system/copygate-mds.service.d/fast.conf
systemctl daemon-reload
until [ "$(systemctl show -P NRestarts copygate-mds)" -gt 6 ]; do sleep 0.2; done
ip address add 10.9.8.7/32 dev lo
touch /run/has-address
until systemctl is-active copygate-mds; do sleep 0.2; done
copygate status

# The backup is for nobody else.
systemctl start copygate-mds-backup
test "$(stat -c %a /var/lib/copygate/mds-backups/mds-*)" = 600
test "$(stat -c %a /var/lib/copygate/mds-backups/fs-*)" = 600

# Scheduled backups of volumes. Every user can read their metrics.
install -d -o copygate -g copygate /srv/backups
printf '[backup]\\ntarget = "/srv/backups"\\nall_volumes = true\\n' >> /etc/copygate/copygate.toml
mkdir /run/systemd/system/copygate-backup.service.d
cd /run/systemd/system/copygate-backup.service.d
printf '[Service]\\nReadWritePaths=/srv/backups\\n' > target.conf
systemctl daemon-reload
systemctl enable --now copygate-backup.timer
systemctl start copygate-fs
systemctl start copygate-backup
copygate fs backups /srv/backups | grep shared
copygate backup list /srv/backups | grep /projects/disk1
runuser -u nobody -- grep 'run_failed{{.*}} 0' /var/lib/copygate-backup/copygate-backup.prom

# The web server reads the backups and opens a volume within its sandbox.
systemctl start copygate-web
runuser -u alice -- copygate web login | grep -q 127.0.0.1:6780
token=$(copygate web token create test)
get() {{ curl -f --noproxy '*' --oauth2-bearer "$token" "http://127.0.0.1:6780/$1"; }}
get backups | grep '>current<'
get api/v1/volumes/projects/disk1 | grep '"used":0'
"""


def test_the_documented_commands_work_at_once_and_in_their_order(tmp_path: Path) -> None:
    reason = systemd.missing()
    if reason:
        pytest.skip(reason)
    commands = documented()
    assert "copygate volume create vol1 10G" in commands
    script = SCRIPT.format(documented="\n".join(commands))
    said = systemd.run_booted(script, tmp_path, ROOT, 3 * LIMIT_S)
    assert "export-size: 10737418240" in said


HOME_PYTHON = """
mkdir -p /root/.pyenv /mnt/d1
ln -s /opt/copygate-python /root/.pyenv/python
cd /opt/copygate
{change}
bin/copygate --version
systemd-run --wait -p ProtectHome=yes /opt/copygate/bin/copygate --version && exit 1
touch /run/began
for command in 'system-files --install' 'setup --disk /mnt/d1'; do
    bin/copygate $command 2>/run/said && exit 1
    [[ $(</run/said) == */opt/python3.15* ]]
done
test -z "$(find /etc /var/lib /usr/local /sbin/ /mnt -newer /run/began)"
"""


@pytest.mark.parametrize(
    "change",
    [
        "ln -sf /root/.pyenv/python/bin/python3 bin/python",
        "mkdir /root/uv; mount --bind /opt/copygate-python /root/uv; "
        "ln -sf ../../../root/uv/bin/python3 bin/python; sed -i s,/opt/.*n/,/root/uv/, pyvenv.cfg",
    ],
    ids=["link_through_home", "installed_in_home"],
)
def test_python_that_services_cannot_reach_is_refused(tmp_path: Path, change: str) -> None:
    if reason := systemd.missing():
        pytest.skip(reason)
    systemd.run_booted(HOME_PYTHON.format(change=change), tmp_path, ROOT)
