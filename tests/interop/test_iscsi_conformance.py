# SPDX-License-Identifier: BSD-3-Clause
"""libiscsi's conformance suites against our units: every test's outcome is written down here.

A test that fails or is skipped and is not in the tables fails this test, and so does one that is in
a table and passes. docs/internals/iscsi-conformance.md has the same tables for readers, and a
test compares.
"""

import re
from pathlib import Path

import pytest
from support import conformance
from support.conformance import FAILED, HUNG, PASSED, SKIPPED, Result
from support.iscsi import Lun, Target
from support.iscsi_targets import Targets
from support.tools import ROOT
from support.waiting import LIMIT_S

LIMIT = 2 * LIMIT_S  # seconds for a suite; most take less than one
MUST_RUN = (
    *("CompareAndWrite", "GetLBAStatus", "Unmap", "WriteSame10", "WriteSame16"),
    *("PrinReadKeys", "PrinServiceactionRange", "PrinReportCapabilities"),
    *("ProutRegister", "ProutReserve", "ProutClear", "ProutPreempt"),
    *("ExtendedCopy", "ReceiveCopyResults"),
)


def _each(reason: str, **suites: str) -> dict[str, str]:
    """The same reason for tests, given as suite="TEST TEST"."""
    return {f"{suite}.{test}": reason for suite, tests in suites.items() for test in tests.split()}


EXPECTED_FAILURES = {
    "GetLBAStatus.UnmapSingle": (
        "Bug in the test: with eight logical blocks per physical block, it queries block n + 1 "
        "but expects n + 8. It passes on a 4Kn unit."
    ),
    "iSCSIdatasn.iSCSIDataSnInvalid": "tgtd does not check the DataSN of Data-Out PDUs.",
    **_each(
        "Bug in the test: it sends SendTargets=All, which RFC 7143 forbids in a normal session.",
        iSCSISendTargets="Simple Invalid",
    ),
}
"""Tests that fail, each with what fails and whose doing it is."""

NEWER_FAILURES = {
    "CompareAndWrite.InvalidDataOutSize": (
        "Bug in the test: its change to the command is never sent, so the sizes match."
    ),
}
"""Those that fail with libiscsi 1.20, besides."""

EXPECTED_SKIPS = {
    **_each(
        "SANITIZE is not supported, and iscsi-test-cu sends it only with --allow-sanitize.",
        Sanitize=(
            "BlockErase BlockEraseReserved CryptoErase CryptoEraseReserved ExitFailureMode "
            "InvalidServiceAction Overwrite OverwriteReserved Readonly Reservations Reset"
        ),
    ),
    **_each(
        "The test requires a removable medium.",
        PreventAllow="Simple Eject ITNexusLoss Logout WarmReset ColdReset LUNReset 2ITNexuses",
        StartStopUnit="Simple",
    ),
    **_each(
        "There is no defect list, because the cluster handles repairs itself.",
        ReadDefectData10="Simple",
        ReadDefectData12="Simple",
    ),
    **_each(
        "The target returns the expected INVALID FIELD IN CDB without a field pointer, so the "
        "test concludes that the command is not implemented.",
        ReportSupportedOpcodes="OneCommand",
    ),
    **_each("tgtd does not support target resets.", Reserve6="TargetColdReset TargetWarmReset"),
    **_each(
        "WRITE ATOMIC is optional and not supported.",
        WriteAtomic16="Simple BeyondEol ZeroBlocks WriteProtect DpoFua VPD",
    ),
    **_each(
        "A block count of zero (write to the end of the unit) is not supported, as the WSNZ bit "
        "in VPD page B0 reports.",
        WriteSame10="ZeroBlocks",
        WriteSame16="ZeroBlocks",
    ),
}
"""Tests that iscsi-test-cu skips by itself."""

THICK_ONLY_SKIPS = _each(
    "The test requires a thin unit and runs there.",
    CompareAndWrite="InvalidDataOutSize",
    GetLBAStatus="UnmapSingle",
    Inquiry="BlockLimits",
    Unmap="Simple VPD ZeroBlocks",
    WriteSame10="Unmap UnmapUnaligned UnmapUntilEnd InvalidDataOutSize",
    WriteSame16="Unmap UnmapUnaligned UnmapUntilEnd InvalidDataOutSize",
)
"""Those that it skips on a unit that is not thin provisioned, besides."""

NEWER_SKIPS = {
    **_each(
        "The test requires CHAP, which the test session does not use.", iSCSICHAP="Simple Invalid"
    ),
    **_each(
        "The previous test in the suite closes the session.",
        iSCSITMF="LUNResetSimpleAsync LogoutDuringIOAsync",
    ),
}
"""Those that libiscsi 1.20 skips, besides."""

READ_ONLY_SUITE = "ReadOnly"
"""It needs a write-protected unit, and skips itself on any other."""

SHORTER_FORMS = ("Read12", "Write12", "Verify10", "Verify12", "WriteVerify10", "WriteVerify12")
"""Long suites that repeat those of the 16-byte commands."""


def _run(target: Target, log: Path, suites: dict[str, list[str]]) -> list[Result]:
    urls = [target.url(portal=number) for number in range(len(target.ports))]
    results = []
    for suite, tests in suites.items():
        results += conformance.run_suite(suite, tests, urls, log, LIMIT)
        assert target.daemon.running, f"tgtd died in {suite}"
    return results


def _judge(results: list[Result], failures: dict[str, str], skips: dict[str, str]) -> None:
    """Compares with the tables; raises with everything that differs."""
    wrong = []
    expected = dict.fromkeys(failures, FAILED) | dict.fromkeys(skips, SKIPPED)
    for result in results:
        if result.outcome != expected.get(result.name, PASSED):
            text = f"{result.name}: {result.outcome}, not {expected.get(result.name, PASSED)}"
            wrong.append(f"{text}\n    {result.said[:600]}" if result.outcome != PASSED else text)
    counts = {o: sum(r.outcome == o for r in results) for o in (PASSED, FAILED, SKIPPED, HUNG)}
    print("iscsi-test-cu:", ", ".join(f"{count} {outcome}" for outcome, count in counts.items()))
    assert not wrong, f"{counts}\n" + "\n".join(wrong)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("kind", ["thin", "thick", "thin-without-shorter-forms"])
def test_every_conformance_test_ends_as_the_tables_say(
    targets: Targets, tmp_path: Path, kind: str
) -> None:
    """All suites, one process each, over two portals, which lets MultipathIO run."""
    reason = conformance.missing()
    if reason:
        pytest.skip(reason)
    targets.volume(size="256M")
    options = {"thin": "no"} if kind == "thick" else {}
    target = targets.target([Lun("disk", options=options)], portals=2)
    omitted = (READ_ONLY_SUITE, *(SHORTER_FORMS if kind == "thin-without-shorter-forms" else ()))
    suites = {
        suite: tests for suite, tests in conformance.list_tests().items() if suite not in omitted
    }
    results = _run(target, tmp_path / "iscsi-test-cu.log", suites)
    newer = "iSCSISendTargets" in suites  # of 1.20
    skips = {
        **EXPECTED_SKIPS,
        **(THICK_ONLY_SKIPS if kind == "thick" else {}),
        **(NEWER_SKIPS if newer else {}),
    }
    _judge(results, EXPECTED_FAILURES | (NEWER_FAILURES if newer else {}), skips)
    ran = {r.suite for r in results if r.outcome == PASSED}
    assert ran >= {*MUST_RUN, "MultipathIO"} - ({"Unmap"} if kind == "thick" else set())


def test_lba_status_suite_passes_on_a_4kn_unit(targets: Targets, tmp_path: Path) -> None:
    """Where a logical block is a physical one, the test that is wrong otherwise is right."""
    reason = conformance.missing()
    if reason:
        pytest.skip(reason)
    targets.volume(size="256M")
    target = targets.target([Lun("disk", options={"block": "4096"})])
    suite = {"GetLBAStatus": conformance.list_tests()["GetLBAStatus"]}
    results = _run(target, tmp_path / "iscsi-test-cu.log", suite)
    assert {r.outcome for r in results} == {PASSED}, results


def test_read_only_suite_passes_on_a_write_protected_unit(targets: Targets, tmp_path: Path) -> None:
    """Every writing command is refused with DATA PROTECT."""
    reason = conformance.missing()
    if reason:
        pytest.skip(reason)
    targets.volume(size="256M")
    target = targets.target([Lun("disk", options={"read-only": "yes"})])
    tests = conformance.list_tests()[READ_ONLY_SUITE]
    _judge(_run(target, tmp_path / "iscsi-test-cu.log", {READ_ONLY_SUITE: tests}), {}, {})


def test_tables_are_those_of_the_documentation() -> None:
    """Every entry is in iscsi-conformance.md with its reason, and nothing else is."""
    text = (ROOT / "docs/internals/iscsi-conformance.md").read_text()
    rows = re.findall(r"^\| `([\w.-]+)` \| (.+?) \|$", text, re.MULTILINE)
    tables = (EXPECTED_FAILURES, NEWER_FAILURES, EXPECTED_SKIPS, THICK_ONLY_SKIPS, NEWER_SKIPS)
    assert sorted(rows) == sorted(item for table in tables for item in table.items())
