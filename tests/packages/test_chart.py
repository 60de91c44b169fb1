# SPDX-License-Identifier: BSD-3-Clause
"""The Helm chart renders, and its containers call `copygate` with options that exist."""

import re
from importlib.metadata import version

import pytest
from support.tools import ROOT, copygate, run, which

CHART = ROOT / "packaging/helm/copygate-csi"
NEEDED = ("--set", "mds={a:6700,b:6700}", "--set", "image.repository=example.org/copygate")

pytestmark = pytest.mark.skipif(which("helm") is None, reason="helm is not installed")


def render(*options, status=0):
    done = run("helm", "template", "r", CHART, "--kube-version=1.34", *options, status=status)
    return done.stdout + done.stderr


def test_containers_use_this_version_and_its_options():
    text = render(*NEEDED, "--set", "recycleBin=true,shared.enabled=true")
    assert text.count(f'"example.org/copygate:{version("copygate")}"') == 4
    assert text.count('value: "a:6700,b:6700"') == 4
    calls = re.findall(r"- (csi|csi\s+- mounts|nbd\s+- serve)\n((?:\s+- \"?--.*\n)+)", text)
    assert len(calls) == 4
    for command, options in calls:
        known = re.findall(r"--[a-z-]+", copygate(*re.findall(r"\w+", command), "--help").stdout)
        assert set(re.findall(r"- \"?(--[a-z-]+)", options)) <= set(known)


def test_shared_claims_add_a_class_and_pods_that_an_upgrade_leaves_running():
    without = render(*NEEDED)
    options = "shared.enabled=true,shared.storageClass.parameters.trash=7d"
    objects = render(*NEEDED, "--set", options).split("---\n")
    storage_class, pods = (one for one in objects if one.strip() not in without)
    assert 'name: "copygate-shared"' in storage_class
    assert '  type: shared\n  "trash": "7d"' in storage_class
    assert "updateStrategy: {type: OnDelete}" in pods


def test_values_of_an_earlier_release_can_be_reused():
    assert render(*NEEDED, "--set", "shared=null") == render(*NEEDED)


def test_only_the_start_is_probed():
    text = render(*NEEDED, "--set", "shared.enabled=true")
    assert re.findall(r"\w+Probe", text) == ["startupProbe"] * 3
    assert re.findall(r"test, -e, (.*)]", text) == re.findall("--ready-file=(.*)", text)


def test_snapshots_follow_the_installed_api():
    assert "VolumeSnapshotClass" not in render(*NEEDED)
    assert "VolumeSnapshotClass" in render(*NEEDED, "--api-versions=snapshot.storage.k8s.io/v1")


def test_large_number_stays_a_whole_number(tmp_path):
    (tmp_path / "values.yaml").write_text("storageClass: {parameters: {iops: 1000000}}\n")
    assert '"iops": "1000000"' in render(*NEEDED, "--values", tmp_path / "values.yaml")


def test_missing_or_misspelt_value_is_refused():
    assert "set mds" in render(*NEEDED[2:], status=1)
    assert "attachby" in render(*NEEDED, "--set", "node.attachby=ublk", status=1)
