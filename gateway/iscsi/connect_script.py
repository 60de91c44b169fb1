# SPDX-License-Identifier: BSD-3-Clause
"""Scripts that connect a Windows or Linux initiator to an export. Pure functions.

A script is a list of quoted variable assignments followed by fixed text. No name from an export
record appears anywhere else in it, not even in a comment. Each script is one compound command, so
that it can be pasted: the shell reads all of it before it prompts for a secret.
"""

import ipaddress
import re
import shlex
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from gateway.errors import InvalidArgumentError, NotFoundError
from gateway.iscsi import rules
from gateway.proto.iscsi_pb2 import ExportRecord, GatewayPortals


@dataclass(frozen=True)
class Portal:
    """An address at which the initiator reaches a gateway."""

    address: str
    port: int
    group: int

    def __str__(self) -> str:
        return rules.format_portal(self.address, self.port)

    @property
    def is_loopback(self) -> bool:
        return ipaddress.ip_address(self.address).is_loopback

    @property
    def is_wildcard(self) -> bool:
        return ipaddress.ip_address(self.address).is_unspecified


@dataclass(frozen=True)
class Connection:
    """What an initiator needs to reach one logical unit, except for the secrets."""

    iqn: str
    lun: int
    serial: str
    portals: tuple[Portal, ...]
    chap_user: str = ""
    mutual_user: str = ""
    acl: tuple[str, ...] = ()
    discovery_chap: bool = False
    floating: bool = False
    """The only portal moves between gateways, and the initiator has to wait for it."""

    @property
    def multipath(self) -> bool:
        return len(self.portals) > 1


def choose_portals(
    record: ExportRecord, addresses: Sequence[str], *, allow_loopback: bool
) -> tuple[Portal, ...]:
    """The portals that an initiator logs in to: at least one of every gateway, because any gateway
    can be the active one.

    `addresses` are values of --address, which replace a gateway's recorded portals. Recorded
    loopback portals are used only with `allow_loopback`, and only if the export has no others.
    Raises InvalidArgumentError or NotFoundError.
    """
    gateways = {entry.gateway: entry for entry in record.gateways if entry.portals}
    if not gateways:
        raise NotFoundError(
            "the export has no portal",
            context={"target": record.iqn},
            hint="Add one with copygate iscsi export VOLUME --portal ADDRESS:PORT.",
        )
    if record.floating:
        return (_floating_portal(record, addresses),)
    given: dict[str, list[Portal]] = {}
    for text in addresses:
        name, portal = _parse_address(text, gateways)
        given.setdefault(name, []).append(portal)
    use_loopback = allow_loopback and all(
        portal.is_loopback for entry in gateways.values() for portal in _recorded(entry)
    )
    chosen: dict[str, Portal] = {}
    for name, entry in gateways.items():
        for portal in given.get(name) or _reachable(entry, use_loopback=use_loopback):
            chosen.setdefault(str(portal), portal)
    return tuple(chosen.values())


def _floating_portal(record: ExportRecord, addresses: Sequence[str]) -> Portal:
    """One --address replaces the floating address, for an initiator behind address translation."""
    entry = record.gateways[0]
    if not addresses:
        return _recorded(entry)[0]
    if len(addresses) == 1 and "=" not in addresses[0]:
        _, portal = _parse_address(addresses[0], {entry.gateway: entry})
        if all(portal.address != one.address for one in record.gateways):
            return portal
    raise InvalidArgumentError(
        f"the export is served only at its floating address {record.floating}",
        hint="Omit --address, or give one ADDRESS[:PORT] that is forwarded to that address.",
    )


def _recorded(entry: GatewayPortals) -> list[Portal]:
    return [Portal(*rules.parse_portal(text), entry.group) for text in entry.portals]


def _reachable(entry: GatewayPortals, *, use_loopback: bool) -> list[Portal]:
    portals = _recorded(entry)
    if use_loopback:
        return portals[:1]  # a second path within one host adds no redundancy
    if remote := [p for p in portals if not p.is_loopback and not p.is_wildcard]:
        return remote
    if wildcard := next((p for p in portals if p.is_wildcard), None):
        raise InvalidArgumentError(
            f"gateway {entry.gateway} listens on {wildcard}, so its address is not known",
            hint=f"Give the address that the initiator uses: --address {entry.gateway}=ADDRESS",
        )
    raise InvalidArgumentError(
        f"gateway {entry.gateway} listens only on {portals[0]}, which other hosts cannot reach",
        hint=f"Run copygate iscsi export again with --gateway {entry.gateway} --portal "
        "ADDRESS:PORT --allow-remote, and with --chap or --acl. For a forwarded port, use "
        f"--address {entry.gateway}=ADDRESS:PORT.",
    )


def _parse_address(text: str, gateways: Mapping[str, GatewayPortals]) -> tuple[str, Portal]:
    """Parses [GATEWAY=]ADDRESS[:PORT] into the gateway's name and the portal."""
    name, _, value = text.rpartition("=")
    if not name and len(gateways) == 1:
        (name,) = gateways
    if name not in gateways:
        raise InvalidArgumentError(
            f"--address {text} does not name a gateway of the export",
            hint=f"Write GATEWAY=ADDRESS. The gateways are: {', '.join(gateways)}.",
        )
    if value.count(":") > 1 and not value.startswith("["):
        value = f"[{value}]"
    address, port = rules.parse_portal(value)
    if value.endswith("]") or ":" not in value:
        port = _default_port(gateways[name], address)
    portal = Portal(address, port, gateways[name].group)
    if portal.is_wildcard:
        raise InvalidArgumentError(
            f"--address {text} is a wildcard address",
            hint="Give the address at which the initiator reaches the gateway.",
        )
    return name, portal


def _default_port(entry: GatewayPortals, address: str) -> int:
    """The port of the portal that listens on `address`, or else of the gateway's first portal."""
    portals = _recorded(entry)
    listening = (p for p in portals if rules.overlap(str(p), rules.format_portal(address, p.port)))
    return next(listening, portals[0]).port


def quote_powershell(text: str) -> str:
    """A PowerShell expression for `text` that consists of printable ASCII characters.

    PowerShell also ends a string at the typographic quotes U+2018 to U+201B. Doubling them is not
    enough: Windows PowerShell reads a file in the ANSI code page, where bytes of other UTF-8
    characters are such quotes. So every other character is written as its UTF-16 code units.
    """
    terms = []
    # The first term is a string, even if it is empty, so that + concatenates.
    for index, part in enumerate(re.split(r"([^ -~])", text)):
        if index % 2:
            units = part.encode("utf-16-be").hex(" ", 2).split()
            terms += [f"[char]0x{unit}" for unit in units]
        elif part or index == 0:
            terms.append("'" + part.replace("'", "''") + "'")
    return terms[0] if len(terms) == 1 else f"({' + '.join(terms)})"


def _indent(sections: Sequence[str]) -> str:
    return textwrap.indent("".join(sections), "    ")


_WINDOWS_HEADER = """\
# Connects this host to a Copygate volume. Run it in PowerShell as an administrator.
# Existing sessions are kept, and the disk is not formatted.
"""

_WINDOWS_START = """
$ErrorActionPreference = 'Stop'
$login = @{ NodeAddress = $target; IsPersistent = $true }
$discovery = @{}
Set-Service -Name MSiSCSI -StartupType Automatic
Start-Service -Name MSiSCSI
"""

_WINDOWS_REMOVE_PERIOD = r"""
# MPIO has its own timer: it removes a disk that has had no path for PDORemovePeriod.
function Set-RemovePeriod {
    $mpio = Get-ItemProperty -Path 'HKLM:\SYSTEM\CurrentControlSet\Services\mpio\Parameters'
    $seconds = [long]$mpio.PDORemovePeriod
    if ($seconds -ge 0 -and $seconds -lt 180) {
        $timers = @{ NewPDORemovePeriod = 180 }
        # Otherwise MPIO would retry a failed path only after twice the new period.
        if (-not $mpio.UseCustomPathRecoveryInterval) {
            $timers += @{ CustomPathRecovery = 'Enabled'; NewPathRecoveryInterval = 40 }
        }
        Set-MPIOSetting @timers | Out-Null
        Write-Warning 'Raised PDORemovePeriod to 180 seconds. Restart Windows to apply it.'
    }
}
"""

_WINDOWS_MPIO = """
# Without MPIO, each path would appear as a separate disk.
if (-not (Get-Command -Name Get-WindowsFeature -ErrorAction SilentlyContinue)) {
    throw 'The export has several paths. They require MPIO, a feature of Windows Server.'
}
if (-not (Get-WindowsFeature -Name Multipath-IO).Installed) {
    throw 'Run "Install-WindowsFeature -Name Multipath-IO", restart, and run this script again.'
}
if (-not (Get-MSDSMSupportedHW | Where-Object { $_.VendorId -like 'COPYGATE*' })) {
    # MPIO also claims the disks that this host already has, such as those at a floating address.
    if (Get-Disk | Where-Object { $_.FriendlyName -like 'COPYGATE*' }) { Set-RemovePeriod }
    New-MSDSMSupportedHW -VendorId COPYGATE -ProductId VOLUME | Out-Null
    Update-MPIOClaimedHW -Confirm:$false | Out-Null
}
$login.IsMultipathEnabled = $true
"""

_WINDOWS_HOLD_TIME = r"""
# Without MPIO, Windows removes the disk if the address is unreachable for MaxRequestHoldTime.
$class = 'HKLM:\SYSTEM\CurrentControlSet\Control\Class\{4d36e97b-e325-11ce-bfc1-08002be10318}'
$path = "$class\0*\Parameters"
$keys = @(Get-ItemProperty -Path $path -Name MaxRequestHoldTime -ErrorAction SilentlyContinue)
if (-not $keys) {
    Write-Warning 'MaxRequestHoldTime was not found in the registry. Set it to 180 seconds.'
}
foreach ($key in $keys) {
    # PowerShell can return a DWORD of 2^31 or more as a negative number.
    if ($key.MaxRequestHoldTime -ge 0 -and $key.MaxRequestHoldTime -lt 180) {
        Set-ItemProperty -LiteralPath $key.PSPath -Name MaxRequestHoldTime -Value 180
        Write-Warning 'Raised MaxRequestHoldTime to 180 seconds. Restart Windows to apply it.'
    }
}
# MPIO also claims a disk with one path, if it is set to claim Copygate's or all iSCSI disks.
if (Get-Command -Name Get-MSDSMSupportedHW -ErrorAction SilentlyContinue) {
    $claims = Get-MSDSMSupportedHW -ErrorAction SilentlyContinue |
        Where-Object { $_.VendorId -like 'COPYGATE*' -or $_.ProductId -like 'iSCSIBusType*' }
    if ($claims) { Set-RemovePeriod }
}
"""

_WINDOWS_MISSING = """
function Test-Portal($portal, $address, $port) {
    ($address -as [ipaddress]) -eq $portal.Address -and $port -eq $portal.Port
}
$connections = @(Get-IscsiSession | Where-Object { $_.TargetNodeAddress -eq $target } |
    Get-IscsiConnection -ErrorAction SilentlyContinue)
$missing = @(foreach ($portal in $portals) {
    $open = $connections |
        Where-Object { Test-Portal $portal $_.TargetAddress $_.TargetPortNumber }
    if (-not $open) { $portal }
})
"""

_WINDOWS_CHAP = """
function Read-Secret($prompt) {
    $secure = Read-Host -Prompt $prompt -AsSecureString
    if ($secure.Length -lt 12 -or $secure.Length -gt 16) {
        throw 'A CHAP secret has 12 to 16 characters.'
    }
    [System.Net.NetworkCredential]::new('', $secure).Password
}
if ($missing) {
    $login.AuthenticationType = 'ONEWAYCHAP'
    $login.ChapUsername = $chapUser
    $login.ChapSecret = Read-Secret "CHAP secret of $chapUser"
}
"""

_WINDOWS_MUTUAL_CHAP = """\
if ($missing) {
    $login.AuthenticationType = 'MUTUALCHAP'
    Write-Host 'Windows has one mutual CHAP secret for all targets. This script replaces it.'
    Set-IscsiChapSecret -ChapSecret (Read-Secret "Mutual CHAP secret of $mutualUser") | Out-Null
}
"""

_WINDOWS_DISCOVERY_CHAP = """\
foreach ($key in 'AuthenticationType', 'ChapUsername', 'ChapSecret') {
    $discovery[$key] = $login[$key]
}
"""

_WINDOWS_LOGIN = """
$failed = 0
foreach ($portal in $missing) {
    $at = @{ TargetPortalAddress = $portal.Address; TargetPortalPortNumber = $portal.Port }
    try {
        $known = Get-IscsiTargetPortal |
            Where-Object { Test-Portal $portal $_.TargetPortalAddress $_.TargetPortalPortNumber }
        if ($known -and -not $discovery.Count) {
            $known | Update-IscsiTargetPortal | Out-Null
        } else {
            New-IscsiTargetPortal @discovery @at | Out-Null
        }
        Connect-IscsiTarget @login @at | Out-Null
    } catch {
        Write-Warning "Cannot log in to $($portal.Address), port $($portal.Port): $_"
        $failed++
    }
}
if ($failed) {
    if ($allowed) {
        Write-Warning "The export admits only these initiators: $allowed"
        Write-Warning "This host is: $((Get-InitiatorPort).NodeAddress)"
    }
    throw 'A login failed. On the gateway, "copygate iscsi sessions" lists rejected logins.'
}

Update-HostStorageCache
foreach ($attempt in 1..30) {
    $disks = @(Get-Disk | Where-Object { "$($_.SerialNumber)".Trim() -eq $serial })
    if ($disks) { break }
    Start-Sleep -Seconds 1
}
if (-not $disks) {
    throw "LUN $lun (serial number $serial) did not appear. Check ""copygate iscsi list""."
}
if ($disks.Count -gt 1) {
    throw 'MPIO has not combined the paths into one disk. Restart before you use the disk.'
}
if ($disks[0].Size -eq 0) {
    throw 'The LUN refuses this host. "copygate iscsi sessions" on the gateway shows why.'
}
Write-Host "LUN $lun of $target is disk $($disks[0].Number)."
"""


def windows_script(connection: Connection) -> str:
    """A script for Windows PowerShell 5.1 or later."""
    values = {"target": connection.iqn, "serial": connection.serial}
    values["allowed"] = " ".join(connection.acl)
    sections = [_WINDOWS_START]
    if connection.multipath or connection.floating:
        sections.append(_WINDOWS_REMOVE_PERIOD)
    if connection.multipath:
        sections.append(_WINDOWS_MPIO)
    if connection.floating:
        sections.append(_WINDOWS_HOLD_TIME)
    sections.append(_WINDOWS_MISSING)
    if connection.chap_user:
        values["chapUser"] = connection.chap_user
        sections.append(_WINDOWS_CHAP)
    if connection.mutual_user:
        values["mutualUser"] = connection.mutual_user
        sections.append(_WINDOWS_MUTUAL_CHAP)
    if connection.discovery_chap:
        sections.append(_WINDOWS_DISCOVERY_CHAP)
    sections.append(_WINDOWS_LOGIN)
    settings = [f"${name} = {quote_powershell(value)}" for name, value in values.items()]
    settings += [f"$lun = {connection.lun}", "$portals = @("]
    settings += [
        f"    @{{ Address = {quote_powershell(portal.address)}; Port = {portal.port} }}"
        for portal in connection.portals
    ]
    assignments = "".join(f"    {line}\n" for line in [*settings, ")"])
    return f"{_WINDOWS_HEADER}& {{\n{assignments}{_indent(sections)}}}\n"


_LINUX_HEADER = """\
#!/bin/sh
# Connects this host to a Copygate volume with open-iscsi. Run it as root.
# Existing sessions are kept, and the disk is not formatted.
"""

_LINUX_START = r"""
set -eu
fail() { printf '%s\n' "$@" >&2; exit 1; }
node() { iscsiadm -m node -T "$target" -p "$portal" "$@"; }
configure() { node -o update -n "$1" -v "$2"; }
has_session() {
    iscsiadm -m session 2>/dev/null | {
        while read -r _ _ address name _; do
            [ "${address%,*}" = "${portal%,*}" ] && [ "$name" = "$target" ] && exit 0
        done
        exit 1
    }
}
command -v iscsiadm >/dev/null || fail 'iscsiadm was not found. Install open-iscsi and run as root.'
"""

_LINUX_NO_CHAP = """
configure_authentication() { configure node.session.auth.authmethod None; }
"""

# The subshell of the command substitution limits the traps to the prompt.
_LINUX_CHAP = r"""
read_secret() {
    if [ -t 0 ]; then
        terminal=$(stty -g)
        trap 'stty "$terminal"; echo >&2' EXIT
        trap 'exit 130' INT TERM
        stty -echo
        printf '%s: ' "$1" >&2
    fi
    IFS= read -r line || [ -n "$line" ] ||
        fail 'Cannot read the secret. Save this script to a file and run the file.'
    [ ${#line} -ge 12 ] && [ ${#line} -le 16 ] || fail 'A CHAP secret has 12 to 16 characters.'
    printf '%s' "$line"
}
secret= mutual_secret=
configure_authentication() {
    [ -n "$secret" ] || secret=$(read_secret "CHAP secret of $chap_user")
    if [ -n "$mutual_user" ] && [ -z "$mutual_secret" ]; then
        mutual_secret=$(read_secret "Mutual CHAP secret of $mutual_user")
    fi
    configure node.session.auth.authmethod CHAP
    configure node.session.auth.username "$chap_user"
    configure node.session.auth.password "$secret"
    configure node.session.auth.username_in "$mutual_user"
    configure node.session.auth.password_in "$mutual_secret"
}
"""

_LINUX_MULTIPATH = r"""
# Without multipathd, each path would appear as a separate disk.
settings=$(multipathd show config) || fail 'Install multipath-tools and start multipathd.'
case $settings in
*COPYGATE*) ;;
*)
    mkdir -p /etc/multipath/conf.d
    printf '%s\n' 'devices {' '    device {' \
        '        vendor "COPYGATE"' \
        '        product "VOLUME"' \
        '        path_grouping_policy failover' \
        '        prio alua' \
        '        hardware_handler "1 alua"' \
        '        path_checker tur' \
        '        failback manual' \
        '        no_path_retry queue' \
        '    }' '}' >/etc/multipath/conf.d/copygate.conf
    multipathd reconfigure >/dev/null
    ;;
esac
"""

_LINUX_HOLD_TIME = r"""
# IO fails if the address is unreachable for replacement_timeout. The default of 120 s is enough,
# but hosts that use multipath often have a few seconds in iscsid.conf. A negative value is endless.
portal=$1 timer=node.session.timeo.replacement_timeout
node >/dev/null 2>&1 || node -o new >/dev/null
seconds=$(node | sed -n "s/^$timer = //p")
if [ "${seconds:-0}" -ge 0 ] && [ "${seconds:-0}" -lt 120 ]; then
    configure "$timer" 120
    ! has_session || echo 'Raised replacement_timeout to 120 s. Log in again to apply it.' >&2
fi
"""

_LINUX_LOGIN = r"""
failed=
for portal; do
    node >/dev/null 2>&1 || node -o new >/dev/null
    [ $# -eq 1 ] || configure node.session.timeo.replacement_timeout 5
    if has_session; then
        node --rescan >/dev/null
    else
        configure_authentication
        node --login >/dev/null || { failed="$failed ${portal%,*}"; continue; }
    fi
    configure node.startup automatic
done
if [ -n "$failed" ]; then
    [ -z "$allowed" ] || printf '%s\n' "The export admits only these initiators: $allowed" \
        'The name of this host is in /etc/iscsi/initiatorname.iscsi.' >&2
    fail "Cannot log in to:$failed" \
        'On the gateway, "copygate iscsi sessions" lists rejected logins.'
fi

wait_for() {
    seconds=0
    until [ -e "$1" ]; do
        [ $((seconds += 1)) -le 30 ] || fail "$1 did not appear." "$2"
        sleep 1
    done
}
disk=/dev/disk/by-path/ip-$(printf '%s' "${1%,*}" | tr -d '[]')-iscsi-$target-lun-$lun
wait_for "$disk" 'Check "copygate iscsi list".'
"""

_LINUX_MULTIPATH_DISK = r"""wwid=$(udevadm info -q property -n "$disk" | sed -n 's/^ID_SERIAL=//p')
disk=/dev/disk/by-id/dm-uuid-mpath-$wwid
if [ ! -e "$disk" ]; then
    # With "find_multipaths strict", multipathd ignores a disk that is not in its list.
    multipath -a "$wwid" >/dev/null
    multipathd reconfigure >/dev/null
    wait_for "$disk" 'Check "multipath -ll" and the blacklist in multipath.conf.'
fi
"""

_LINUX_END = r"""if [ "$(blockdev --getsize64 "$disk" 2>/dev/null)" = 0 ]; then
    fail 'The LUN refuses this host.' '"copygate iscsi sessions" on the gateway shows why.'
fi
printf 'LUN %s of %s is %s\n' "$lun" "$target" "$disk"
"""


def linux_script(connection: Connection) -> str:
    """A script for a POSIX shell, open-iscsi and multipath-tools."""
    values = {"target": connection.iqn, "lun": str(connection.lun)}
    values["allowed"] = " ".join(connection.acl)
    if connection.chap_user:
        values |= {"chap_user": connection.chap_user, "mutual_user": connection.mutual_user}
    sections = [_LINUX_START, _LINUX_CHAP if connection.chap_user else _LINUX_NO_CHAP]
    if connection.floating:
        sections.append(_LINUX_HOLD_TIME)
    if connection.multipath:
        sections += [_LINUX_MULTIPATH, _LINUX_LOGIN, _LINUX_MULTIPATH_DISK, _LINUX_END]
    else:
        sections += [_LINUX_LOGIN, _LINUX_END]
    portals = shlex.join(f"{portal},{portal.group}" for portal in connection.portals)
    settings = [f"{name}={shlex.quote(value)}" for name, value in values.items()]
    assignments = "".join(f"    {line}\n" for line in [*settings, f"set -- {portals}"])
    return f"{_LINUX_HEADER}(\n{assignments}{_indent(sections)})\n"
