# SPDX-License-Identifier: BSD-3-Clause
"""What the MDS concludes from the reports of file metadata services, and from their silence."""

from gateway.proto.daemons_pb2 import FileServiceReport
from gateway.proto.fs_pb2 import Registration

from gateway.health import faults, health
from gateway.mds.security.readiness import file_services_not_ready
from gateway.mds.volumes.file_services import SILENCE_MS, FileServices
from gateway.proto import cluster_pb2 as cl

LEADER = Registration(addresses=["unix:/a", "a:1"], mark=b"mark")


class Mds:
    def __init__(self):
        self.now_ms = 0
        self.services = FileServices(lambda: self.now_ms)

    def hear(self, address, **fields):
        self.services.note(FileServiceReport(address=address, data=address, **fields))

    def verdict(self, leader=LEADER):
        """The states, whether there is a fault, and whether `cluster secure` has to wait."""
        found = self.services.describe({"default": leader} if leader else {})
        status = health.describe(cl.ClusterStatusResponse(file_services=found), "", {})
        states = [one.state for one in status.file_services]
        return states, any(faults.of_file_services(status)), any(file_services_not_ready(found))


def test_silent_leader_is_a_fault_until_a_standby_leads():
    mds = Mds()
    assert mds.verdict() == (["unknown"], False, True)
    mds.hear("a:1", leads=True)
    assert mds.verdict() == (["leads"], False, False)
    mds.now_ms += SILENCE_MS
    mds.hear("b:1")
    assert mds.verdict() == (["offline", "standby"], True, False)
    mds.hear("b:1", leads=True)
    assert mds.verdict() == (["offline", "leads"], False, False)


def test_service_that_never_reports_is_a_fault_only_with_file_systems():
    mds = Mds()
    mds.now_ms += SILENCE_MS
    assert mds.verdict(Registration(addresses=["a:1"], mark=b"m", open=True))[1:] == (True, True)
    mds.hear("a:1", stopped=True, open=True)
    assert mds.verdict(None) == ([], False, False)


def test_registration_of_an_earlier_release_is_a_fault_until_the_service_reports():
    mds, leader = Mds(), Registration(addresses=["a:1"])
    mds.now_ms += SILENCE_MS
    assert mds.verdict(leader) == (["offline"], True, False)
    mds.hear("a:1", leads=True)
    assert mds.verdict(leader) == (["leads"], False, False)


def test_each_named_service_needs_its_own_leader():
    mds = Mds()
    leaders = {"default": LEADER, "b": Registration(name="b", addresses=["b:1"], mark=b"mark")}

    def status():
        found = mds.services.describe(leaders)
        return health.describe(cl.ClusterStatusResponse(file_services=found), "", {})

    mds.hear("a:1", leads=True, health={"file_systems": [{"name": "x", "stuck_slices": 1}]})
    assert (status().file_systems_wait, status().file_systems_unchecked) == (False, True)
    full = {"etcd": {"used": 9, "limit": 8, "quota": 10, "full": True}}
    mds.hear("b:1", name="b", leads=True, health=full | {"file_systems": [{"name": "y"}]})
    assert [one.name for one in status().file_systems] == ["y", "x"]
    what = [one.what for one in faults.of_file_systems(status())]
    assert ("of the service b cannot grow" in what[0], len(what)) == (True, 2)

    mds.now_ms += SILENCE_MS
    mds.hear("a:1", leads=True)
    assert status().unserved_file_services == ("b",)
    assert "--service b" in next(faults.of_file_services(status())).hint
