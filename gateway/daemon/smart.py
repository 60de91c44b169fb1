# SPDX-License-Identifier: BSD-3-Clause
"""Finds the physical disks below a directory, and reads their names and health with smartctl."""

import contextlib
import json
import re
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from gateway.proto.devices_pb2 import DeviceReport, DiskReport

WORN_PERCENT = 90
ANSWER_S = 60
TEXT_MAX, DEVICES_MAX = 255, 64
_LIFE_LEFT = re.compile(r"Wear_Leveling_Count|Media_Wearout_Indicator|.*Life(time)?_(Left|Remain)")
"""ATA attributes whose normalized value falls from 100 to 0."""
_PENDING = ("Current_Pending_Sector", "Pending_Sector_Count")
"""The names of ATA attribute 197 where it counts unreadable sectors. Its other names in smartctl's
database stand for totals that never fall, or for values that healthy disks report too."""

Json = Mapping[str, Any]


def inspect(chunkserver: int, data: str) -> DiskReport:
    """Has no devices if the directory is on none, as in a container."""
    report = DiskReport(chunkserver_id=chunkserver)
    # Not this process's own mounts, to which a unit's sandbox adds some.
    listing = "findmnt", "--json", "--list", "--task=1", "--nofsroot", "--output=TARGET,SOURCE"
    for mount in _run(*listing, "--target", data).get("filesystems", ())[-1:]:
        report.mount_point = _text(mount["target"])
        if (mount["source"] or "").startswith("/dev/"):
            report.devices.extend(map(_read, _devices(mount["source"])))
    return report


def _devices(source: str) -> Sequence[Json]:
    listing = "lsblk", "--json", "--list", "--inverse", "--paths", "--output=NAME,TYPE,MODEL,SERIAL"
    layers = _run(*listing, source).get("blockdevices", ())
    return [*{one["name"]: one for one in layers if one["type"] == "disk"}.values()][:DEVICES_MAX]


def _read(device: Json) -> DeviceReport:
    options = "--json", "--info", "--health", "--attributes", "--log=ssd"
    return describe(device, _run("smartctl", *options, device["name"]))


def _run(*command: str) -> Json:
    """Empty if the program is missing or hangs. smartctl fails for a bad disk, and still prints."""
    with contextlib.suppress(OSError, ValueError, subprocess.TimeoutExpired):
        done = subprocess.run(command, capture_output=True, check=False, timeout=ANSWER_S)
        return dict(json.loads(done.stdout.decode(errors="replace")))
    return {}


def describe(device: Json, smart: Json) -> DeviceReport:
    """Combines a line of `lsblk --json` with the output of `smartctl --json`. Pure."""
    model = smart.get("model_name") or smart.get("scsi_model_name") or device.get("model")
    serial = smart.get("serial_number") or device.get("serial")
    report = DeviceReport(name=_text(device["name"]), model=_text(model), serial=_text(serial))
    # A RAID controller or hypervisor can pass the health check of a disk that has no SMART.
    if "smart_status" not in smart or not smart.get("smart_support", {}).get("available", True):
        return report
    report.health = "good"
    if (wear := next(_wear(smart), None)) is not None:
        report.wear_percent = wear
    if reasons := ", ".join(_failures(smart)):
        report.health, report.reason = "failing", _text(reasons)
    elif report.wear_percent >= WORN_PERCENT:
        report.health, report.reason = "worn", f"{wear}% of its endurance is used"
    return report


def _failures(smart: Json) -> Iterator[str]:
    """Error counters never fall, so they would warn forever. Pending sectors go when rewritten."""
    status = smart["smart_status"]
    if status.get("passed") is False:
        causes = [one["name"] for one in _attributes(smart) if one.get("when_failed") == "now"]
        causes += [flag for flag, is_set in status.get("nvme", {}).items() if is_set is True]
        causes += filter(None, [status.get("scsi", {}).get("ie_string")])
        yield "SMART check failed" + f" ({', '.join(causes).replace('_', ' ')})" * bool(causes)
    for one in _attributes(smart):
        if one["name"] in _PENDING and one["raw"]["value"]:
            yield f"{one['raw']['value']} unreadable sectors"


def _wear(smart: Json) -> Iterator[int]:
    """The used endurance in percent, the standardized sources first."""
    if "percentage_used" in (log := smart.get("nvme_smart_health_information_log", {})):
        yield log["percentage_used"]
    if "scsi_percentage_used_endurance_indicator" in smart:
        yield smart["scsi_percentage_used_endurance_indicator"]
    for page in smart.get("ata_device_statistics", {}).get("pages", ()):
        for one in page.get("table", ()):
            if one["name"] == "Percentage Used Endurance Indicator" and "value" in one:
                yield one["value"]
    for one in _attributes(smart):
        if _LIFE_LEFT.match(one["name"]) and 0 < one.get("value", 0) <= 100:
            yield 100 - one["value"]


def _attributes(smart: Json) -> Sequence[Json]:
    return list(smart.get("ata_smart_attributes", {}).get("table", ()))


def _text(value: str | None) -> str:
    """A firmware can return any bytes."""
    return "".join(filter(str.isprintable, " ".join((value or "").split())))[:TEXT_MAX]
