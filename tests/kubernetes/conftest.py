# SPDX-License-Identifier: BSD-3-Clause
"""One cluster and one writing pod for all tests. TEST_IMAGE=FILE skips `make image`."""

import os
from pathlib import Path

import pytest
from support.kubernetes import DRIVER
from support.kubernetes.api import CLASSES
from support.kubernetes.cluster import missing, running
from support.kubernetes.workloads import Writer, create_claim
from support.tools import ROOT, run
from support.waiting import LIMIT_S


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item):
    report = (yield).get_result()
    if report.failed and (cluster := (item.funcargs or {}).get("cluster")):
        report.sections.append((f"Kubernetes in {cluster.folder}", cluster.report()))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    if reason := missing():
        pytest.skip(reason)
    if not (image := os.environ.get("TEST_IMAGE")):
        run("make", "-C", ROOT, "image", timeout=20 * LIMIT_S)
        image = ROOT / "dist/copygate-image.tar"
    with running(tmp_path_factory.mktemp("kubernetes"), Path(image)) as started:
        yield started


@pytest.fixture(scope="module")
def api(cluster):
    cluster.wait_for_driver()
    return cluster.api


@pytest.fixture(scope="module")
def writer(cluster, api):
    xfs = {"csi.storage.k8s.io/fstype": "xfs"}
    api.create(CLASSES, "xfs", provisioner=DRIVER, allowVolumeExpansion=True, parameters=xfs)
    create_claim(api, "ext4", "64Mi")
    create_claim(api, "xfs", "300Mi", "xfs")
    create_claim(api, "raw", "64Mi")
    create_claim(api, "shared", "64Mi", "copygate-shared", "ReadWriteMany")
    started = Writer(cluster)
    started.start()
    return started
