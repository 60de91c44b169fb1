# SPDX-License-Identifier: BSD-3-Clause
"""The last release's daemons and mounts keep working after their package has been replaced."""

import pytest
from support.machines import released_packages
from support.waiting import LIMIT_S

pytestmark = pytest.mark.timeout(30 * LIMIT_S)

VOLUME = "'nbd+unix:///vol1?socket=/run/copygate/nbd.sock'"
PIDS = "systemctl show -P MainPID copygate copygate-mount@shared copygate-web"


def test_old_processes_work_until_they_are_restarted(network):
    if network.packages is None:
        pytest.skip("it needs TEST_DEBS, as `make test-systemd` sets it")
    with network:
        (machine,) = network.add(1, packages=released_packages(), disks=0)
        machine.run(f"""
            printf '[up]\\nwal_size = "64M"\\n' >/etc/copygate/copygate.toml
            systemctl start copygate
            copygate volume create vol1 1G
            copygate fs create shared
            systemctl start copygate-mount@shared copygate-web
            qemu-io -f raw -c 'write -P 7 0 1M' {VOLUME}
            echo old >/mnt/shared/old
        """)
        before = machine.run(PIDS).stdout

        machine.upgrade()
        machine.run("apt-mark auto '?name(python3)'; apt-get autoremove --yes")
        use = f"""
            qemu-io -f raw -c 'read -P 7 0 1M' -c 'write 1M 1M' {VOLUME}
            cp -r /usr/share/doc/copygate /mnt/shared
            sync /mnt/shared
            diff -r /usr/share/doc/copygate /mnt/shared/copygate
            grep old /mnt/shared/old
            token=$(copygate web token create test$$)
            curl --fail --oauth2-bearer $token http://127.0.0.1:6780/volumes | grep vol1
        """
        machine.run(use)
        assert machine.run(PIDS).stdout == before
        machine.run(f"for pid in $({PIDS}); do test -e $(readlink /proc/$pid/exe); done")

        machine.run("systemctl stop copygate-mount@shared; systemctl restart copygate")
        machine.run("systemctl restart copygate-mount@shared copygate-web")
        machine.run(use)
        assert not machine.succeeds("grep -qs /usr/lib/python3 /proc/[0-9]*/maps")
