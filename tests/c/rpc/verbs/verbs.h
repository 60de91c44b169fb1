// SPDX-License-Identifier: BSD-3-Clause
//
// A simulation of librdmacm and libibverbs on Unix sockets, which works within a process and
// between processes. It delays events and completions at random, and fails on request. It aborts
// where a device would fail or hang: a send without a posted receive, a full queue, memory that is
// not registered or is open to the peer, and an object that is destroyed while in use.
//
// A test that links it sets the fields of `verbs`. For another process, SIMULATED_VERBS names a
// directory, in which the files "cut" and "no_device" have the effect of those fields.
#ifndef TESTS_RPC_VERBS_H
#define TESTS_RPC_VERBS_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

extern struct simulated_verbs {
    uint64_t seed;
    _Atomic unsigned steps; // calls and transfers that can fail
    unsigned fail_at;       // this step fails; 0: none
    unsigned silent_at;     // this step sets `silent`
    bool no_device;
    bool cut;       // nothing arrives, and sends fail
    bool silent;    // nothing arrives, and nothing fails
    uint32_t mtu;   // longer messages fail; 0: none do
    size_t memlock; // 0: no limit
    _Atomic size_t pinned;
    _Atomic int objects; // that were created and not destroyed
    _Atomic unsigned messages;
} verbs;

// Tells all IDs on the device that it is removed. A new device appears unless `no_device` is set.
// Returns a descriptor that is at its end of file once the old device is no longer open.
int verbs_remove_device(void);

#endif
