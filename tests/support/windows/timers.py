# SPDX-License-Identifier: BSD-3-Clause
"""The timers of the model, with the defaults and registry names of Windows."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Timers:
    # The iSCSI initiator. It sends no NOP-Out, so only a command's timeout detects a silent target.
    login_s: float = 15  # TCPConnectTime; assumed to limit the login too
    reconnect_s: float = 5  # DelayBetweenReconnect
    link_down_s: float = 15  # LinkDownTime
    request_hold_s: float = 60  # MaxRequestHoldTime, which replaces LinkDownTime without MPIO
    retransmit_s: float = 0  # until TCP gives up; 0 leaves that to Linux, which takes minutes
    timeout_delta_s: float = 15  # SrbTimeoutDelta, added to every command's timeout
    reset_s: float = 20  # for the response to a LUN RESET; assumed
    busy_pause_s: float = 0.25  # BusyPauseTime

    # MPIO. Periodic path verification is off.
    retry_s: float = 1  # RetryInterval
    remove_disk_s: float = 20  # PDORemovePeriod
    path_recovery_s: float = 40  # PathRecoveryInterval
    port_groups_s: float = 10  # REPORT and SET TARGET PORT GROUPS at the head of the queue
    pass_through_s: float = 20  # other commands that the multipath module sends by itself
    reservation_retry_s: float = 3  # DsmMaximumRetryTimeDuringStateTransition

    disk_s: float = 60  # TimeOutValue
    defence_s: float = 3  # DiskArbInterval


# For networks that lose frames. Assumed: five retransmissions, from 0.3 s on, and a last wait.
WITH_TCP_LIMIT = Timers(retransmit_s=19)
