# SPDX-License-Identifier: BSD-3-Clause
"""The commands of docs/ceph.md, with the units in their sandboxes under a real systemd."""

import pytest
from interop.test_documentation import commands
from support import systemd
from support.tools import ROOT
from support.waiting import LIMIT_S

pytestmark = pytest.mark.timeout(300)

# The container has its own network, and so its own Ceph.
SCRIPT = """
ip link set lo up
ip address add 192.0.2.1/24 dev lo
hostname gate1
cd /tmp
PYTHONPATH=/checkout/tests /opt/copygate/bin/python -B -c '
import pathlib, signal, support.ceph
with support.ceph.Ceph("/tmp/ceph"):
    pathlib.Path("ready").touch()
    signal.pause()' &
ln -s /opt/copygate/bin/copygate /usr/local/bin/
copygate system-files --install
systemd-sysusers && systemctl daemon-reload
until [ -e ready ]; do kill -0 $!; sleep 1; done
export CEPH_CONF=/tmp/ceph/ceph.conf
{access}
export CEPH_CONF=/etc/ceph/ceph.conf

mkdir -p /etc/copygate
printf '[up]\\nchunkserver = false\\n' > /etc/copygate/copygate.toml
systemctl start copygate copygate-iscsi
{one_gateway}
lun=iqn.2026-11.io.copygate:disk1/1
qemu-io -f raw -c 'write -P 1 0 4k' iscsi://127.0.0.1:3260/$lun
copygate iscsi unexport disk1
qemu-io -f raw -c 'read -P 1 0 4k' -c 'write -P 2 0 4k' \\
    'nbd+unix:///disk1?socket=/run/copygate/nbd.sock'
systemctl start copygate-nbd@disk1
qemu-io -f raw -c 'read -P 2 0 4k' -c 'write -P 3 0 4k' \\
    'nbd+unix:///?socket=/run/copygate-nbd/disk1/nbd.sock'
systemctl stop copygate copygate-iscsi copygate-nbd@disk1

# A new, secured cluster that consists of an MDS.
rm -r /var/lib/copygate
echo COPYGATE_IDENTITY=/var/lib/copygate-identity >> /etc/copygate/environment
printf '[client]\\nmds = "%s"\\n[mds]\\nlisten = "%s"\\n' 192.0.2.3:6700 192.0.2.3:6700 \\
    > /etc/copygate/copygate.toml
systemctl start copygate-mds
copygate cluster init
copygate status | grep UNAVAILABLE
systemctl start copygate-iscsi
systemd-run --service-type=notify copygate iscsi serve --gateway gate2 --run-dir /run/gate2
(umask 077; echo twelve-letters > chap.secret)
{two_gateways}
grep 192.0.2.2 connect.ps1
qemu-io -f raw -c 'read -P 3 0 4k' -c 'write 0 4k' iscsi://win%twelve-letters@192.0.2.1/$lun
copygate status --check
"""


def test_documented_commands_work_under_systemd(tmp_path):
    if reason := systemd.missing():
        pytest.skip(reason)
    link = "copygate volume link"
    access, one, two = "\n".join(commands("ceph.md")).split(link)
    script = SCRIPT.format(access=access, one_gateway=link + one, two_gateways=link + two)
    output = systemd.run_booted(script, tmp_path, ROOT, 2 * LIMIT_S)
    assert output.count(" 1 linked") == 2
