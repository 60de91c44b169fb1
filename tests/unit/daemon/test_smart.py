# SPDX-License-Identifier: BSD-3-Clause
"""The verdicts on real output of smartctl."""

import pytest
from gateway.proto.devices_pb2 import DiskReport
from support.smart import FAILING, sample

from gateway.daemon import smart
from gateway.health import devices

WORN_NVME = "nvme-null-INTEL_SSDPE2KX020T7-nvme6"
FAILED_NVME = "nvme-null-SAMSUNG_MZWLL3T2HAJQ-00005-nvme0"


def judge(output, **known):
    report = smart.describe({"name": "/dev/sda", **known}, output)
    return devices.describe(DiskReport(chunkserver_id=1, devices=[report]))[0]


@pytest.mark.parametrize(
    ("name", "model", "health", "wear"),
    [
        ("smart-ata", "WDC WD140EDFZ-11A0VA0", "good", None),
        ("smart-ata2", "X SSD 850 PRO 128GB", "good", 1),
        ("smart-ata-full", "Samsung SSD 860 EVO 500GB", "good", 19),
        ("smart-megaraid1", "WD4000FYYX", "good", None),
        (FAILING, "Hitachi HDS721050DLE630", "failing", None),
        ("smart-scsi", "SEAGATE ST4000NM0043", "good", None),
        ("HITACHI_H109060SESUN600G_9", "HITACHI H109060SESUN600G", "good", None),
        ("smart-nvme", "INTEL SSDPEKNW010T8", "good", 0),
        ("smart-nvme-failed", "Samsung SSD 970 EVO 500GB", "good", 3),  # only past media errors
        (WORN_NVME, "INTEL SSDPE2KX020T7", "good", 75),
        (FAILED_NVME, "SAMSUNG MZWLL3T2HAJQ-00005", "failing", 0),
        ("smart-raid", "Intel Raid 1 Volume", "unknown", None),
    ],
)
def test_real_disk_is_named_and_judged(name, model, health, wear):
    output = sample(name)
    found = judge(output)
    assert (found.model, found.health, found.wear_percent) == (model, health, wear)
    assert found.serial == output["serial_number"]
    assert bool(found.reason) == (health == "failing")


def test_failure_names_its_cause():
    assert "(Reallocated Sector Ct), 8 unreadable sectors" in judge(sample(FAILING)).reason
    assert "volatile memory backup failed" in judge(sample(FAILED_NVME)).reason


@pytest.mark.parametrize(
    ("name", "health"),
    [
        ("Current_Pending_Sector", "failing"),
        ("Pending_Sector_Count", "failing"),  # Intel
        ("Current_Pending_ECC_Cnt", "good"),  # a healthy Crucial MX500 reports 1 now and then
        ("Total_Pending_Sectors", "good"),  # it never falls
    ],
)
def test_pending_sectors_count_by_what_the_vendor_means(name, health):
    output = sample("smart-ata")
    [attribute] = (one for one in output["ata_smart_attributes"]["table"] if one["id"] == 197)
    attribute["name"], attribute["raw"]["value"] = name, 1
    assert judge(output).health == health


@pytest.mark.parametrize(("used", "health"), [(89, "good"), (90, "worn"), (255, "worn")])
def test_disk_is_worn_near_the_end_of_its_endurance(used, health):
    nvme, sas = sample(WORN_NVME), sample("smart-scsi")
    nvme["nvme_smart_health_information_log"]["percentage_used"] = used
    sas["scsi_percentage_used_endurance_indicator"] = used
    assert judge(nvme).health == judge(sas).health == health


def test_failed_sas_disk_is_failing():
    assert judge(sample("smart-scsi") | {"smart_status": {"passed": False}}).health == "failing"


def test_passed_check_without_smart_support_is_unknown():
    assert judge(sample("smart-scsi") | {"smart_support": {"available": False}}).health == "unknown"


@pytest.mark.parametrize("output", [{}, sample("smart-fail")], ids=["no smartctl", "no answer"])
def test_disk_without_smart_has_the_names_that_the_kernel_knows(output):
    found = judge(output, model="QEMU  HARDDISK\x1b ", serial="drive0")
    assert (found.model, found.serial, found.health) == ("QEMU HARDDISK", "drive0", "unknown")


def test_real_programs_find_the_mount_point():
    report = smart.inspect(1, "/proc/sys/kernel")
    assert report.mount_point.startswith("/proc")
    assert not report.devices
