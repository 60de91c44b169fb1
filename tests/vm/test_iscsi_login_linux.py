# SPDX-License-Identifier: BSD-3-Clause
"""open-iscsi with CHAP for discovery and header digests, and a disk whose LUN is reused."""

import contextlib
import re

import pytest
from support import iscsi, iscsi_guest, vm
from support.iscsi_service import Iscsi, secret_file

pytestmark = [pytest.mark.vm, pytest.mark.timeout(400)]

USER, SECRET = "alice", "secret-of-alice"

GUEST = """
discovery() {{ iscsiadm -m discoverydb -t sendtargets -p $guest_host:{port} "$@"; }}
discovery -o new
if discovery --discover -o nonpersistent; then exit 1; fi
discovery -o update -n discovery.sendtargets.auth.authmethod -v CHAP
discovery -o update -n discovery.sendtargets.auth.username -v {user}
discovery -o update -n discovery.sendtargets.auth.password -v {secret}
show targets "$(discovery --discover -o nonpersistent)"

node {port} 1 node.session.auth.authmethod CHAP node.session.auth.username {user} \\
    node.session.auth.password {secret} node.session.auth.chap_algs SHA3-256,SHA256,SHA1,MD5 \\
    'node.conn[0].iscsi.HeaderDigest' CRC32C
login {port}
show digest "$(iscsiadm -m session -P 2 | grep HeaderDigest)"
old=$(disk {port} 2)
dd if=/dev/urandom of=/tmp/data bs=1M count=8
dd if=/tmp/data of=$old bs=4M oflag=direct
cmp /tmp/data <(dd if=$old bs=4M count=2 iflag=direct)
udevadm settle
quiet_kernel

host reuse
if dd if=/tmp/data of=$old bs=4096 count=1 oflag=direct; then exit 1; fi
echo 1 > /sys/block/${{old##*/}}/device/delete
udevadm settle
iscsiadm -m session --rescan
new=$(disk {port} 2)
cmp <(head -c 4096 /dev/zero) <(dd if=$new bs=4096 count=1 iflag=direct)
dd if=/tmp/data of=$new bs=4096 count=1 oflag=direct
"""


def test_linux_discovers_with_chap_uses_digests_and_spares_a_reused_lun(stack, tmp_path):
    if reason := iscsi.missing() or iscsi_guest.missing():
        pytest.skip(reason)
    for name in ("a", "old", "new"):
        stack.create_volume(name, "1G")
    chap = ["--chap", USER, "--chap-secret-file", secret_file(tmp_path, SECRET)]
    with contextlib.closing(Iscsi(stack)) as gateway:
        gateway.daemon.start()
        export = gateway.export("a", *chap, "--discovery-chap")
        target, port = export["iqn"], export["portals"][0].rpartition(":")[2]
        gateway.export_as_is("old", "--iqn", target)

        def reuse() -> None:
            gateway.command("unexport", "old", "--force")
            gateway.export_as_is("new", "--iqn", target, "--lun", "2", "--force")

        script = iscsi_guest.prelude(target) + GUEST.format(port=port, user=USER, secret=SECRET)
        output = vm.run_guest(script, tmp_path, actions={"reuse": reuse})
    shown = dict(re.findall(r"^GUEST-(\w+): (.*)$", output.replace("\r", ""), re.MULTILINE))
    assert target in shown["targets"]
    assert shown["digest"] == "HeaderDigest: CRC32C"
