# SPDX-License-Identifier: BSD-3-Clause
"""Sends the state of copygate-network to the MDS. That privileged unit has no identity."""

import logging
import time

from gateway.errors import CopygateError
from gateway.network import files
from gateway.proto.network_pb2 import NetworkReport
from gateway.setup import state

log = logging.getLogger("gateway.setup")

REPORT_S = 2.0
SESSION_REPORTS = 30
"""A new session has the present servers and identity."""


def report_always() -> None:
    """In a thread of the follower, whose own steps can take minutes."""
    problem = ""
    while True:
        try:
            if files.read_state(files.RUN):
                _report()
            problem = ""
        except (CopygateError, OSError) as error:
            if str(error) != problem:
                log.warning("cannot report the second network: %s", problem := str(error))
        time.sleep(REPORT_S)


def _report() -> None:
    with state.session(state.load().servers, "machine") as mds:
        for number in range(SESSION_REPORTS):
            time.sleep(REPORT_S * bool(number))
            if (found := files.read_state(files.RUN)) is None:
                return
            mds.call(NetworkReport(second_address=found[0], obstacles=found[1]))
