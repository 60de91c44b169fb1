# SPDX-License-Identifier: BSD-3-Clause
"""The life of the packages on a system without a compiler."""

import json
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support.libnbd import close, connect
from support.nspawn import Booted
from support.tools import run, same
from support.waiting import wait_until

pytestmark = pytest.mark.timeout(3600)

BLOCK, BLOCKS = 64 << 10, 64
INSTALL = "cd {} && apt-get install --yes ./copygate*.deb ./libcopygate*.deb"
# Builds the packages of another version from the installed ones.
REPACK = r"""
mkdir /{version}; cd /{version}
for package in /packages/*.deb; do
    dpkg-deb --raw-extract $package tree
    old=$(dpkg-deb --field $package Version)
    sed -i "s/${{old}}/{version}-1/" tree/DEBIAN/control
    find tree -path '*/copygate-*.dist-info/METADATA' -exec \
        sed -i 's/^Version: .*/Version: {version}/' {{}} +
    dpkg-deb -Znone --build tree .
    rm -r tree
done
"""
PLUGIN = "/usr/share/copygate/nbdkit-plugin.py"
AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"
# Loads all compiled modules of the standard library, before or after librbd.
PROBE = """
import ctypes, json, sys
from pathlib import Path
if sys.argv[1] == "librbd":
    ctypes.CDLL("librbd.so.1")
import encodings.idna, gateway.core, ssl
for path in Path(ssl._ssl.__file__).parent.glob("*.so"):
    __import__(path.name.split(".")[0])
ctypes.CDLL("librbd.so.1")
mapped = {line.split()[-1] for line in Path("/proc/self/maps").read_text().splitlines()}
print(json.dumps({
    "authorities": ssl.create_default_context().cert_store_stats()["x509"],
    "libraries": [path for path in mapped if Path(path).name.startswith("lib")],
    "modules": [module.__file__ for module in (encodings.idna, gateway.core, ssl, ssl._ssl)],
}))
"""


class Load:
    """Writes and verifies on one NBD connection, which is never reopened."""

    def __init__(self, uri):
        self.blocks, self.writes, self.stop = {}, 0, threading.Event()
        self._uri = uri

    def __call__(self):
        handle, rng = connect(self._uri), random.Random(1)
        while not self.stop.wait(0.005):
            offset = rng.randrange(BLOCKS) * BLOCK
            assert same(handle.pread(BLOCK, offset), self.blocks.get(offset, bytes(BLOCK)))
            self.blocks[offset] = rng.randbytes(BLOCK)
            handle.pwrite(self.blocks[offset], offset)
            self.writes += 1
        close(handle)

    def verify(self, uri):
        handle = connect(uri)
        for offset, data in self.blocks.items():
            assert same(handle.pread(BLOCK, offset), data)
        close(handle)


@pytest.fixture
def system(tmp_path, release, packages):
    booted = Booted(tmp_path, release, packages)
    try:
        booted.boot()
        yield booted
    finally:
        booted.power_off()


def uri(system, volume, socket="/run/copygate/nbd.sock"):
    return f"nbd+unix:///{volume}?socket={system.path(socket)}"


def main_pid(system, unit):
    return system.sh(f"systemctl show -P MainPID {unit}")


def status(system):
    return json.loads(system.sh("copygate status --json"))


def waiting(system):
    """The kinds of daemons that need a restart."""
    return {daemon["kind"] for daemon in status(system)["daemons"] if daemon["needs_restart"]}


def over_iscsi(system, command):
    def url():
        (export,) = json.loads(system.sh("copygate iscsi list --json"))["exports"]
        (gateway,), (unit,) = export["gateways"], export["luns"]
        address = f"iscsi://{gateway['portals'][0]}/{export['iqn']}/{unit['lun']}"
        return gateway["state"] == "serving" and address

    done = system.in_network("qemu-io", "-f", "raw", "-c", command, wait_until(url, interval=0.5))
    assert "failed" not in done.stdout


def check_installation(system):
    assert system.sh("command -v cc gcc || true") == ""
    assert system.sh("ss -Hltun") == ""
    assert system.sh("systemctl list-units --plain --no-legend 'copygate*'") == ""
    assert system.sh("systemctl is-enabled tgt", status=1) == "disabled"
    system.sh("""
        ls $(sed -n 's|^Documentation=file://||p' /lib/systemd/system/copygate*)
        cd /usr/share
        ls man/man1/copygate.1.gz man/man5/copygate.toml.5.gz bash-completion/completions/copygate
        ls copygate/monitoring/copygate-rules.yml /lib/udev/rules.d/60-copygate.rules
        ls copygate/drop-ins/rdma.conf copygate/drop-ins/rdma-memlock.conf
        ls copygate/helm/copygate-csi/Chart.yaml copygate/helm/copygate-csi/templates/node.yaml
        ls /usr/include/copygate.h /usr/lib/*/pkgconfig/copygate.pc /usr/lib/*/libcopygate.so.0
        /opt/copygate/bin/python -c 'import copygate'
    """)


def check_nbdkit(system):
    """Both plugins for volumes, and the one for backups."""
    system.sh("copygate volume create kit 1G")
    for plugin in ("copygate", f"python {PLUGIN}"):
        system.sh(f"""
            seq $RANDOM 500000 >/data; truncate --size 2M /data
            nbdkit -U - {plugin} volume=kit --run 'nbdcopy --flush /data $uri'
            nbdkit -U - {plugin} volume=kit --run 'nbdcopy $uri /copy'
            cmp -n 2M /data /copy
        """)
    system.sh("""
        mkdir /backups; copygate backup create kit /backups
        systemd-run --unit=backup copygate backup serve /backups kit --listen unix:/run/backup.sock
    """)
    backup = "'nbd+unix:///?socket=/run/backup.sock'"
    wait_until(lambda: system.sh(f"nbdinfo --size {backup}", status=None), interval=0.5)
    system.sh(f"rm /copy; nbdcopy {backup} /copy; cmp -n 2M /data /copy; systemctl stop backup")


def check_renewal(system):
    """The Python plugin starts the command that renews its certificate, also without PATH."""
    system.sh("""
        systemctl stop 'copygate*'
        systemd-run -p Type=notify copygate mds --data /secured --listen 127.0.0.1:6700
        copygate cluster init
        copygate user create kit --role gateway --output /kit
    """)
    options = "mds=127.0.0.1:6700 identity=/kit"
    system.sh(f"systemd-run --unit=kit -E PATH=/none nbdkit -fU /run/kit python {PLUGIN} {options}")
    command = "/opt/copygate/bin/copygate --config"
    wait_until(lambda: command in system.sh("systemctl status --full kit"), interval=0.5)


def check_python(system):
    """It is whole, trusts what Debian trusts, and keeps its libraries to itself."""
    assert "python" not in system.sh("dpkg-query -W -f '${Depends}' copygate")
    copyright_text = system.sh("cat /usr/share/doc/copygate/copyright")
    assert all(word in copyright_text for word in ("PSF", "OpenSSL", "Expat", "Stefan Krah"))
    for first in ("ssl", "librbd"):
        found = json.loads(system.sh(f"/opt/copygate/bin/python - {first} <<'END'\n{PROBE}END"))
        assert found["authorities"] == int(system.sh(f"grep -c BEGIN {AUTHORITIES}")) > 0
        private = {path for path in found["libraries"] if "/opt/copygate/" in path}
        assert all("/releases/" in path for path in private)
        assert {Path(path).name.split(".")[0] for path in private} == {
            f"libcopygate-{name}" for name in ("crypto", "expat", "mpdec", "ssl")
        }
        assert any(
            path.startswith("/usr/lib/") for path in found["libraries"] if "/libcrypto." in path
        )
        assert all("/releases/" in path for path in found["modules"])


def check_fio(system):
    engine = "--ioengine=/usr/lib/copygate/fio-copygate.so"
    system.sh("ls /usr/share/copygate/fio/verify.fio")
    assert "err= 0" in system.sh(f"fio {engine} --name=job --volume=one --rw=read --size=1M")


def check_web(system, token):
    curl = ["curl", "--fail", "--noproxy", "*", "--oauth2-bearer", token]
    for path, text in (
        ("volumes", "/one"),
        ("api/v1/volumes/one", '"used"'),
        ("static/style.css", "body"),
    ):
        assert text in system.in_network(*curl, f"http://127.0.0.1:6780/{path}").stdout


def upgrade(system, loads):
    """Upgrades twice, so that the files of the first version would be gone."""
    kept = {unit: main_pid(system, unit) for unit in ("copygate", "copygate-iscsi")}
    for version in ("90.0", "91.0"):
        system.sh(REPACK.format(version=version))
        server = main_pid(system, "copygate-nbd@two")
        said = system.sh(INSTALL.format(f"/{version}"))
        assert "copygate.service runs the previous version" in said
        wait_until(lambda old=server: main_pid(system, "copygate-nbd@two") != old, interval=0.2)
        for load, running in loads:
            wait_until(lambda a=load, b=running, n=load.writes: a.writes > n + 10 or b.done())
    assert {unit: main_pid(system, unit) for unit in kept} == kept
    maps = system.sh(f"grep /opt/copygate /proc/{kept['copygate']}/maps")
    deleted = {line.split()[-2] for line in maps.splitlines() if line.endswith("(deleted)")}
    assert deleted == {"/opt/copygate/bin/python"}
    assert system.sh("copygate --version") == "copygate 91.0"


def test_install_upgrade_reboot_and_purge(system):
    system.sh(INSTALL.format("/packages"))
    check_installation(system)
    check_python(system)

    system.sh("systemctl enable --now copygate")
    system.sh("for name in one two lun; do copygate volume create $name 1G; done")
    assert system.sh("ss -Hltun") == ""
    system.sh("systemctl enable --now copygate-nbd@two copygate-iscsi; copygate iscsi export lun")
    check_nbdkit(system)
    check_fio(system)
    system.sh("systemctl enable --now copygate-web")
    token = system.sh("copygate web token create test")
    over_iscsi(system, "write -P 0x5a 0 1M")
    as_member = "setpriv --reuid=nobody --regid=copygate --clear-groups --reset-env copygate"
    assert "iscsi serve" not in system.sh(f"{as_member} iscsi list")
    assert "may not ask" in system.sh(f"{as_member} iscsi sessions 2>&1 || true")

    own_socket = "/run/copygate-nbd/two/nbd.sock"
    one, two = Load(uri(system, "one")), Load(uri(system, "two", own_socket))
    with ThreadPoolExecutor() as pool:
        loads = [(load, pool.submit(load)) for load in (one, two)]
        try:
            upgrade(system, loads)
        finally:
            one.stop.set()
            two.stop.set()
        for _, running in loads:
            running.result()
    wait_until(lambda: waiting(system) >= {"mds", "chunkserver", "iscsi"}, interval=0.5)
    check_web(system, token)  # its first requests: it loads the templates after the upgrade

    system.power_off()
    system.boot()
    system.sh("systemctl start copygate-nbd@two copygate-web; copygate status --check")
    check_web(system, token)
    daemons = [daemon for daemon in status(system)["daemons"] if daemon["kind"] != "client"]
    assert {(daemon["version"], daemon["needs_restart"]) for daemon in daemons} == {("91.0", False)}
    one.verify(uri(system, "one"))
    two.verify(uri(system, "two", own_socket))
    over_iscsi(system, "read -P 0x5a 0 1M")
    assert system.sh("ss -Hltn 'not src 127.0.0.1'") == ""

    system.sh("apt-get purge --yes '?name(copygate)'")
    assert system.sh("grep -ls /opt/copygate /proc/[0-9]*/maps || true") == ""
    assert not system.path("/opt/copygate").exists()
    assert system.sh("find /etc -name 'copygate*' ! -type d") == ""

    system.sh(REPACK.format(version="0.6.0"))
    system.sh(INSTALL.format("/0.6.0") + " && systemctl start copygate")
    refusal = system.sh("dpkg --install /packages/copygate_*.deb 2>&1", status=1)
    assert "to 0.7.0 first" in refusal
    assert main_pid(system, "copygate") in refusal
    assert system.sh("copygate --version") == "copygate 0.6.0"
    one.verify(uri(system, "one"))
    system.sh("systemctl stop 'copygate*'")
    system.sh(INSTALL.format("/packages") + " && systemctl start copygate")
    one.verify(uri(system, "one"))
    check_renewal(system)


def test_program_builds_with_pkg_config(tmp_path, packages):
    for package in packages.glob("libcopygate*.deb"):
        run("dpkg-deb", "--extract", package, tmp_path)
    (description,) = tmp_path.glob("usr/lib/*/pkgconfig/copygate.pc")
    variables = {
        "PKG_CONFIG_PATH": str(description.parent),
        "PKG_CONFIG_SYSROOT_DIR": str(tmp_path),
    }
    flags = run("pkg-config", "--cflags", "--libs", "copygate", env=variables).stdout.split()
    source = tmp_path / "program.c"
    source.write_text("#include <copygate.h>\nint main(void) { return !cg_version(); }\n")
    # The library may need a newer C library than this machine has.
    run("cc", source, "-o", tmp_path / "program", *flags, "-Wl,--allow-shlib-undefined")
    assert "libcopygate.so.0" in run("readelf", "--dynamic", tmp_path / "program").stdout
