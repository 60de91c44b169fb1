// SPDX-License-Identifier: BSD-3-Clause
//
// What a client reports about itself: which program it is, and how much IO it has done.
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/clock.h"
#include "gateway/proto/nameserver2.pb.h"
#include "volume/mds/gateway_name.h"
#include "volume/mds/mds_wire.h"
#include "volume/util/metrics.h"

static pthread_once_t once = PTHREAD_ONCE_INIT;
static char host[256];
static char program[32];
static char gateway[64];
static atomic_bool serves_nbd;

// The main thread's name: that of the script where a script runs, not its interpreter's.
static void read_names(void) {
    if (gethostname(host, sizeof(host) - 1) != 0) {
        host[0] = '\0';
    }
    FILE *file = fopen("/proc/self/comm", "re");
    if (file != NULL) {
        if (fgets(program, sizeof(program), file) != NULL) {
            program[strcspn(program, "\n")] = '\0';
        }
        fclose(file);
    }
}

void cg_mds_name_gateway(const char *name) {
    if (gateway[0] == '\0') {
        snprintf(gateway, sizeof(gateway), "%s", name);
    }
}

void cg_mds_name_nbd_server(void) {
    serves_nbd = true;
}

void cg_mds_describe_process(curve_mds_ClientProcess *out) {
    pthread_once(&once, read_names);
    out->host = cg_mds_text_field(host);
    out->program = cg_mds_text_field(program);
    out->version = cg_mds_text_field(COPYGATE_VERSION);
    if (gateway[0] != '\0') {
        out->gateway = cg_mds_text_field(gateway);
    }
    out->has_servesNbd = out->servesNbd = serves_nbd;
    out->has_pid = true;
    out->pid = (uint32_t)getpid();
    const char *metrics = vol_metrics_address();
    if (metrics != NULL) {
        out->metrics = cg_mds_text_field(metrics);
    }
}

bool cg_mds_describe_io(const struct vol_metrics *metrics, curve_mds_IoCounters *out) {
    if (metrics == NULL || metrics->opened_boot_ns == 0) {
        return false;
    }
    *out = (curve_mds_IoCounters){
        .opening = metrics->opened_boot_ns,
        .ageUs = (cg_boottime_ns() - metrics->opened_boot_ns) / CG_NS_PER_US,
        .reads = cg_latency_count(&metrics->reads) + cg_latency_count(&metrics->direct_reads),
        .writes = cg_latency_count(&metrics->writes),
        .readBytes = metrics->read_bytes + metrics->direct_bytes,
        .writeBytes = metrics->written_bytes,
        .readNs = metrics->reads.sum_ns + metrics->direct_reads.sum_ns,
        .writeNs = metrics->writes.sum_ns,
    };
    struct cg_rdma_report report;
    out->has_transport = cg_rdma_report(&vol_rdma_counts, &report);
    out->transport.rdma = report.rdma;
    out->transport.tcp = report.tcp;
    snprintf(out->transport.reason, sizeof(out->transport.reason), "%s", report.reason);
    snprintf(out->transport.detail, sizeof(out->transport.detail), "%s", report.detail);
    return true;
}
