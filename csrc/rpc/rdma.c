// SPDX-License-Identifier: BSD-3-Clause
//
// The setting that enables RDMA, and what status and the metrics show of it.
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "base/metrics.h"
#include "rpc/rdma_internal.h"

static const struct {
    const char *name;
    const char *text;
} reasons[CG_RDMA_REASONS] = {
    [CG_RDMA_CONNECTING] = {"connecting", "the first attempt is under way"},
    [CG_RDMA_OFF] = {"off", "RDMA is off, or this version does not support it"},
    [CG_RDMA_NO_LIBRARY] = {"no_library", "librdmacm.so.1 cannot be loaded"},
    [CG_RDMA_NO_DEVICE] = {"no_device", "no accessible RDMA device has the local address"},
    [CG_RDMA_MEMLOCK] = {"memlock", "locked memory is used up (ulimit -l, LimitMEMLOCK=)"},
    [CG_RDMA_LIMIT] = {"limit", "the limit on connections is reached"},
    [CG_RDMA_FORKED] = {"forked", "the process was forked after its parent had used RDMA"},
    [CG_RDMA_FAILED] = {"failed", "an error occurred; see the log"},
    [CG_RDMA_PLAIN] = {"plain", "RDMA needs TLS in a secured cluster"},
    [CG_RDMA_UNREACHABLE] = {"unreachable", "the chunkserver does not answer RDMA packets"},
    [CG_RDMA_MTU] = {"mtu", "large RDMA packets are lost; check the MTU along the path"},
    [CG_RDMA_LOST] = {"lost", "the RDMA connection was lost"},
    [CG_RDMA_BUSY] = {"busy", "requests took too long for a change of the transport"},
};

// ---- The setting

static bool rdma_is_one_of(const char *value, size_t length, const char *const words[4]) {
    for (unsigned i = 0; i < 4; i++) {
        if (strlen(words[i]) == length && strncasecmp(value, words[i], length) == 0) {
            return true;
        }
    }
    return false;
}

int cg_rdma_setting(char *error, size_t error_size) {
    static const char *const on[] = {"on", "true", "yes", "1"};
    static const char *const off[] = {"off", "false", "no", "0"};
    static const char blanks[] = " \t\r\n";
    const char *value = getenv(CG_RDMA_VARIABLE);
    value = value != NULL ? value + strspn(value, blanks) : "";
    size_t length = strlen(value);
    while (length > 0 && strchr(blanks, value[length - 1]) != NULL) {
        length--;
    }
    if (length == 0 || rdma_is_one_of(value, length, off)) {
        return 0;
    }
    if (rdma_is_one_of(value, length, on)) {
        return 1;
    }
    snprintf(error, error_size, "invalid " CG_RDMA_VARIABLE " \"%.40s\": use on or off", value);
    return -ENOPROTOOPT;
}

int cg_rdma_create(struct cg_reactor *reactor, struct cg_rdma_counts *counts, struct cg_rdma **out,
                   char *error, size_t error_size) {
    *out = NULL;
    int setting = cg_rdma_setting(error, error_size);
    if (setting <= 0) {
        return setting;
    }
    struct cg_rdma *rdma = calloc(1, sizeof(*rdma));
    if (rdma == NULL) {
        snprintf(error, error_size, "out of memory");
        return -ENOMEM;
    }
    rdma->reactor = reactor;
    rdma->counts = counts;
    cg_list_init(&rdma->streams);
    cg_rdma_devices_init(rdma);
    counts->users++;
    *out = rdma;
    return 0;
}

void cg_rdma_destroy(struct cg_rdma *rdma) {
    if (rdma == NULL) {
        return;
    }
    cg_rdma_streams_stop(rdma);
    cg_rdma_devices_stop(rdma);
    rdma->counts->users--;
    free(rdma);
}

void cg_rdma_format(uint8_t out[CG_RDMA_FORMAT_SIZE]) {
    cg_put_u32(out, CG_RDMA_VERSION);
    cg_put_u32(out + 4, CG_RDMA_DATA_SLOTS);
    cg_put_u32(out + 8, CG_RDMA_SLOT_BYTES);
}

// ---- Reports

void cg_rdma_describe(unsigned reason, char *out, size_t size) {
    snprintf(out, size, "%s%s", reason >= CG_RDMA_PEER ? "at the remote end, " : "",
             reasons[reason % CG_RDMA_REASONS].text);
}

static void rdma_name(unsigned reason, char *out, size_t size) {
    snprintf(out, size, "%s%s", reason >= CG_RDMA_PEER ? "peer_" : "",
             reasons[reason % CG_RDMA_REASONS].name);
}

bool cg_rdma_report(const struct cg_rdma_counts *counts, struct cg_rdma_report *out) {
    *out = (struct cg_rdma_report){.rdma = counts->connections};
    uint32_t most = 0;
    for (unsigned reason = 0; reason < 2 * CG_RDMA_REASONS; reason++) {
        uint32_t count = counts->fallbacks[reason];
        out->tcp += count;
        if (count > 0 && count >= most) {
            most = reason == CG_RDMA_CONNECTING ? 0 : count; // any fault says more
            rdma_name(reason, out->reason, sizeof(out->reason));
            cg_rdma_describe(reason, out->detail, sizeof(out->detail));
        }
    }
    return counts->users > 0;
}

static void rdma_write_metric(FILE *out, const char *prefix, const char *suffix, const char *help,
                              uint64_t value) {
    char name[96];
    snprintf(name, sizeof(name), "%srdma_%s", prefix, suffix);
    cg_metrics_head(out, name, strstr(suffix, "_total") != NULL ? "counter" : "gauge", help);
    fprintf(out, "%s %" PRIu64 "\n", name, value);
}

void cg_rdma_write_metrics(FILE *out, const char *prefix, const struct cg_rdma_counts *counts) {
    if (counts->users == 0) {
        return;
    }
    rdma_write_metric(out, prefix, "connections", "RDMA connections, in both directions.",
                      counts->connections);
    rdma_write_metric(out, prefix, "sent_bytes_total", "Bytes sent over RDMA.", counts->sent_bytes);
    rdma_write_metric(out, prefix, "received_bytes_total", "Bytes received over RDMA.",
                      counts->received_bytes);
    rdma_write_metric(out, prefix, "pinned_bytes", "Memory that is pinned for RDMA buffers.",
                      counts->pinned_bytes);
    char name[96];
    snprintf(name, sizeof(name), "%srdma_fallback_connections", prefix);
    cg_metrics_head(out, name, "gauge", "Connections to chunkservers that use TCP, by reason.");
    for (unsigned reason = 0; reason < 2 * CG_RDMA_REASONS; reason++) {
        uint32_t count = counts->fallbacks[reason];
        if (count > 0 || reason == CG_RDMA_CONNECTING) {
            char label[24];
            rdma_name(reason, label, sizeof(label));
            fprintf(out, "%s{reason=\"%s\"} %" PRIu32 "\n", name, label, count);
        }
    }
}
