# SPDX-License-Identifier: BSD-3-Clause
"""Why the second network is not used. The values are reported, and the cause comes first."""

from enum import StrEnum


class Obstacle(StrEnum):
    ADDRESS = "address"
    INTERFACE = "interface"
    RP_FILTER = "rp_filter"
    ARP = "arp"
    SYSTEM = "system"
    SUBNET = "subnet"
    BOTH_SILENT = "both_silent"
    LAN_SILENT = "lan_silent"
    SILENT = "silent"
    TCP = "tcp"
    WAITING = "waiting"


_WORDS = {
    Obstacle.ADDRESS: (
        "{machine} lacks its second address",
        "on {machine}, check the cable of the second port, and its address in `ip address`",
    ),
    Obstacle.INTERFACE: (
        "the second address of {machine} shares an interface or a subnet with its first",
        "give the second port of {machine} a subnet of its own",
    ),
    Obstacle.RP_FILTER: (
        "{machine} filters packets by their reverse path (rp_filter=1)",
        "on {machine}, set net.ipv4.conf.all.rp_filter=2 with sysctl, and in /etc/sysctl.d",
    ),
    Obstacle.ARP: (
        "both ports of {machine} are on one switch, and would answer ARP for each other",
        "separate the networks, or on {machine} set net.ipv4.conf.all.arp_ignore=1 and "
        "net.ipv4.conf.all.arp_announce=2 with sysctl, and in /etc/sysctl.d",
    ),
    Obstacle.SYSTEM: (
        "{machine} cannot open its probe port or change its routes",
        "on {machine}, see: journalctl -u copygate-network",
    ),
    Obstacle.SUBNET: (
        "the second addresses are in different subnets",
        "give {machine} and {peer} second addresses in one subnet",
    ),
    Obstacle.BOTH_SILENT: (
        "the probes pass neither network",
        "allow UDP port 6704 between {machine} and {peer} on both networks, and check the cables",
    ),
    Obstacle.LAN_SILENT: (
        "the LAN is silent",
        "check the LAN cables and ports of {machine} and {peer}, and allow UDP port 6704 there",
    ),
    Obstacle.SILENT: (
        "it is silent",
        "check the second ports of {machine} and {peer}: their cables, that their MTUs are equal, "
        "and that UDP port 6704 is allowed",
    ),
    Obstacle.TCP: (
        "it passes the probes, but not TCP from {machine}",
        "in the firewall of {peer}, allow the cluster's TCP ports also on the second interface, "
        "from and to the machines' first addresses",
    ),
    Obstacle.WAITING: (
        "it has not been stable for long enough",
        "wait for a minute; if this recurs, check the second ports and cables of {machine} and "
        "{peer}",
    ),
}


def words(obstacle: Obstacle, machine: str, peer: str = "") -> tuple[str, str]:
    """The reason and its remedy, for an obstacle that `machine` has found."""
    reason, remedy = (text.format(machine=machine, peer=peer) for text in _WORDS[obstacle])
    return reason, remedy
