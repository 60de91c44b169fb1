// SPDX-License-Identifier: BSD-3-Clause
//
// What is counted of a volume, for cg_volume_stats and Prometheus.
#ifndef CG_VOLUME_METRICS_H
#define CG_VOLUME_METRICS_H

#include <stdatomic.h>
#include <stdint.h>

#include "base/list.h"
#include "base/metrics.h"
#include "rpc/rdma.h"
#include "volume/util/limiter.h"

struct vol_shown;

// Counters with one writer at a time, the driver; other threads read them.
struct vol_metrics {
    const _Atomic uint64_t *size; // the volume's
    uint64_t opened_boot_ns;      // set by vol_metrics_show
    struct cg_latency reads, writes, others;
    _Atomic uint64_t read_bytes, written_bytes, errors, failures;
    _Atomic uint64_t requests, retries, redirects, timeouts, overloads, inflight;
    _Atomic uint64_t served_requests;   // by a chunkserver, as it said last: not a count of ours
    _Atomic uint64_t delayed, delay_ns; // IO that has waited for a limit
    _Atomic uint64_t map_incomplete;    // 1: the segment map is not loaded
    _Atomic uint64_t limits[CG_LIMIT_KINDS]; // per second; 0: none
    // Any thread counts these: reads that a caller did by itself, at once, and all that needed no
    // request.
    struct cg_latency direct_reads;
    _Atomic uint64_t direct_bytes, local_reads;

    struct cg_list node; // of `shown`
    struct vol_shown *shown;
};

// From now on the process's metrics have the volume of this path; until vol_metrics_hide. Any
// thread. When memory is short it is not shown.
void vol_metrics_show(struct vol_metrics *metrics, const char *path);
void vol_metrics_hide(struct vol_metrics *metrics);

// The process has one more client, one less: as long as there are some, its metrics are served
// where the environment says (copygate.h, cg_metrics).
void vol_metrics_serve(void);
void vol_metrics_unserve(void);

// Where they are to be served, if that is an address that others reach; else NULL.
const char *vol_metrics_address(void);

// Of all clients of this process.
extern struct cg_rdma_counts vol_rdma_counts;
extern _Atomic uint64_t vol_checksum_errors; // see cg_channel_options

#endif
