#!/bin/bash
# SPDX-License-Identifier: BSD-3-Clause
# The guest's network, with Soft-RoCE devices that are named after their interfaces.
#
#   cluster  10.67.0.1, fd67::1   for processes that share one device
#   near     10.67.1.1            the two ends of a cable, on which nftables can drop packets
#   far      10.67.1.2
set -euo pipefail

if [[ "${COPYGATE_TEST_GUEST:-}" != rdma ]]; then
    echo "network.sh changes the routing rules, so it runs only in the guest of 'make test-rdma'" >&2
    exit 1
fi

modprobe --all crc32_generic rdma_rxe rdma_ucm veth
ip -batch - <<END
link set lo up
link add cluster type veth peer name unused
link add near address 02:00:00:00:00:01 type veth peer name far address 02:00:00:00:00:02
address add 10.67.0.1/32 dev cluster
address add fd67::1/64 dev cluster nodad
address add 10.67.1.1/32 dev near
address add 10.67.1.2/32 dev far
link set cluster up mtu 4200
link set near up mtu 4200
link set far up mtu 4200
link set unused up
END

# Soft-RoCE works only in the first network namespace, where both ends of the cable are local
# addresses. A table that precedes the local one sends outgoing packets through the cable anyway.
sysctl --quiet --write net.ipv4.conf.{near,far}.accept_local=1
ip -batch - <<END
neighbour add 10.67.1.2 dev near lladdr 02:00:00:00:00:02
neighbour add 10.67.1.1 dev far lladdr 02:00:00:00:00:01
route add 10.67.1.2 dev near src 10.67.1.1 table 67
route add 10.67.1.1 dev far src 10.67.1.2 table 67
rule add priority 1 iif near table local
rule add priority 1 iif far table local
rule add priority 2 table 67
rule add priority 3 table local
rule delete priority 0
END

for interface in cluster near far; do
    rdma link add "rxe_$interface" type rxe netdev "$interface"
done
