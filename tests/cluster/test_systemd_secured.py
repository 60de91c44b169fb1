# SPDX-License-Identifier: BSD-3-Clause
"""The hardened units read and renew the identity that root creates."""

from pathlib import Path

import pytest
from support import systemd
from support.tools import ROOT

pytestmark = pytest.mark.timeout(300)

SCRIPT = """
ip link set lo up
ip address add 10.9.8.7/32 dev lo
export HOME=/root PATH=/opt/copygate/bin:$PATH
copygate system-files --install
systemd-sysusers
systemctl daemon-reload
cat >/etc/copygate/copygate.toml <<END
[client]
mds = "10.9.8.7:6700"
[mds]
listen = "10.9.8.7:6700"
[chunkserver]
listen = "10.9.8.7:6710"
wal_size = "64M"
END
echo COPYGATE_IDENTITY=/var/lib/copygate-identity >>/etc/copygate/environment
systemctl start copygate-mds
copygate cluster init
systemctl start copygate-chunkserver@disk1
until copygate status --ready; do sleep 0.2; done
copygate volume create vol1 1G
systemctl start copygate-nbd@vol1
nbdinfo --size 'nbd+unix:///?socket=/run/copygate-nbd/vol1/nbd.sock'

pem=/var/lib/copygate-identity/identity.pem
test "$(stat -c '%U %a' $pem)" = "copygate 600"
for unit in mds chunkserver@disk1 nbd@vol1; do
    pid=$(systemctl show -P MainPID copygate-$unit)
    nsenter -m -t $pid runuser -u copygate -- touch /var/lib/copygate-identity/written
done
copygate cluster init --certificate-lifetime 3s
before=$(cat $pem | sha256sum)
until [ "$(cat $pem | sha256sum)" != "$before" ]; do sleep 0.2; done
"""


def test_units_use_and_renew_the_identity_from_cluster_init(tmp_path: Path) -> None:
    if reason := systemd.missing():
        pytest.skip(reason)
    said = systemd.run_booted(SCRIPT, tmp_path, ROOT, timeout=280)
    assert "created the certificate authority" in said
