# SPDX-License-Identifier: BSD-3-Clause
"""The order in which a machine starts and stops."""

from support.machines import boot, disk_options
from support.waiting import wait_until

URI = "nbd+unix:///vol1?socket=/run/copygate/nbd.sock"
# The pause lets every unit stop that does not wait for the guests.
GUESTS = f"""
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStop=/bin/sleep 5
ExecStop=/usr/bin/qemu-io -f raw -c 'write -P 7 0 32M' {URI}
TimeoutStopSec=30
[Install]
WantedBy=multi-user.target
"""
HANGING_DISK = "[Service]\nExecStartPre=/bin/sleep infinity\n"


def test_guests_stop_before_the_store_and_a_hanging_disk_keeps_no_gateway_down(network):
    with network:
        [one] = network.add(1)
        one.run("sed -i '/d2/s/,nofail//' /etc/fstab")
        summary = one.copygate(f"setup {disk_options()}")["summary"]
        assert ["/mnt/d2" in line for line in summary if "nofail" in line] == [True]
        one.copygate("volume create vol1 1G")
        one.run("cat >/etc/systemd/system/libvirt-guests.service", GUESTS)
        one.run("systemctl enable --now libvirt-guests")
        one.shut_down()
        boot(one)
        one.await_health()
        wait_until(lambda: one.succeeds("systemctl is-active copygate-nbd"), "NBD", interval=1)
        one.run(f"qemu-io -f raw -r -c 'read -P 7 0 32M' '{URI}'")

        drop_in = "/etc/systemd/system/copygate-chunkserver@disk3.service.d/hang.conf"
        one.run(f"cat >{drop_in}", HANGING_DISK)
        one.cut()
        boot(one)
        for unit in ("copygate-nbd", "copygate-iscsi", "libvirt-guests"):
            wait_until(lambda: one.succeeds(f"systemctl is-active {unit}"), unit, interval=1)  # noqa: B023
