// SPDX-License-Identifier: BSD-3-Clause
//
// The metrics of all volumes that are open in this process, whichever client opened them. The lock
// is for the list of them: counting takes none.
#include "volume/util/metrics.h"

#include <inttypes.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "copygate.h"

#define PREFIX "copygate_volume_"

// A path: its volume may be open several times, and a counter must not fall when one is closed.
struct vol_shown {
    struct cg_list node;
    struct cg_list openings; // vol_metrics
    struct vol_metrics past; // of openings that were closed
    char *path;
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct cg_list all = {&all, &all};
static unsigned count;

struct cg_rdma_counts vol_rdma_counts;
_Atomic uint64_t vol_checksum_errors;

static uint64_t get(const _Atomic uint64_t *counter) {
    return atomic_load_explicit(counter, memory_order_relaxed);
}

static void merge(struct vol_metrics *into, const struct vol_metrics *from) {
    cg_latency_merge(&into->reads, &from->reads);
    cg_latency_merge(&into->reads, &from->direct_reads);
    cg_latency_merge(&into->writes, &from->writes);
    cg_latency_merge(&into->others, &from->others);
    cg_count(&into->read_bytes, get(&from->read_bytes) + get(&from->direct_bytes));
    cg_count(&into->written_bytes, get(&from->written_bytes));
    cg_count(&into->failures, get(&from->failures));
    cg_count(&into->requests, get(&from->requests));
    cg_count(&into->retries, get(&from->retries));
    cg_count(&into->redirects, get(&from->redirects));
    cg_count(&into->timeouts, get(&from->timeouts));
    cg_count(&into->overloads, get(&from->overloads));
    cg_count(&into->inflight, get(&from->inflight));
    cg_count(&into->local_reads, get(&from->local_reads));
    cg_count(&into->delayed, get(&from->delayed));
    cg_count(&into->delay_ns, get(&from->delay_ns));
}

// ---- Which volumes there are

static struct vol_shown *find(const char *path) {
    CG_LIST_FOREACH (node, &all) {
        struct vol_shown *shown = CG_CONTAINER_OF(node, struct vol_shown, node);
        if (strcmp(shown->path, path) == 0) {
            return shown;
        }
    }
    return NULL;
}

static struct vol_shown *add(const char *path) {
    struct vol_shown *shown = calloc(1, sizeof(*shown));
    char *copy = strdup(path);
    if (shown == NULL || copy == NULL) {
        free(shown);
        free(copy);
        return NULL;
    }
    shown->path = copy;
    cg_list_init(&shown->openings);
    cg_list_push_back(&all, &shown->node);
    count++;
    return shown;
}

void vol_metrics_show(struct vol_metrics *metrics, const char *path) {
    metrics->opened_boot_ns = cg_boottime_ns();
    pthread_mutex_lock(&lock);
    struct vol_shown *shown = find(path);
    if (shown == NULL) {
        shown = add(path);
    }
    metrics->shown = shown;
    if (shown != NULL) {
        cg_list_push_back(&shown->openings, &metrics->node);
    }
    pthread_mutex_unlock(&lock);
}

void vol_metrics_hide(struct vol_metrics *metrics) {
    struct vol_shown *shown = metrics->shown;
    if (shown == NULL) {
        return;
    }
    pthread_mutex_lock(&lock);
    cg_list_remove(&metrics->node);
    merge(&shown->past, metrics);
    if (cg_list_empty(&shown->openings)) {
        cg_list_remove(&shown->node);
        count--;
        free(shown->path);
        free(shown);
    }
    pthread_mutex_unlock(&lock);
    metrics->shown = NULL;
}

// ---- The text

struct total {
    char *path;
    uint64_t size;
    uint64_t limits[CG_LIMIT_KINDS];
    struct vol_metrics metrics;
};

static void take_total(struct total *total, const struct vol_shown *shown) {
    total->path = strdup(shown->path);
    merge(&total->metrics, &shown->past);
    CG_LIST_FOREACH (node, &shown->openings) {
        struct vol_metrics *metrics = CG_CONTAINER_OF(node, struct vol_metrics, node);
        merge(&total->metrics, metrics);
        cg_count(&total->metrics.map_incomplete, get(&metrics->map_incomplete));
        total->size = atomic_load_explicit(metrics->size, memory_order_relaxed);
        for (unsigned kind = 0; kind < CG_LIMIT_KINDS; kind++) {
            total->limits[kind] = get(&metrics->limits[kind]);
        }
    }
}

// What is counted now, so that nobody who opens or closes a volume waits for the text.
static struct total *take_totals(unsigned *length) {
    pthread_mutex_lock(&lock);
    struct total *totals = calloc(count + 1, sizeof(*totals));
    unsigned i = 0;
    if (totals != NULL) {
        CG_LIST_FOREACH (node, &all) {
            take_total(&totals[i++], CG_CONTAINER_OF(node, struct vol_shown, node));
        }
    }
    pthread_mutex_unlock(&lock);
    *length = i;
    return totals;
}

static const struct metric {
    const char *name; // a counter if it ends with _total
    const char *help;
    size_t offset; // in struct total
} metrics_table[] = {
#define METRIC(name, help, member) {PREFIX name, help, offsetof(struct total, member)}
    METRIC("size_bytes", "Size of the volume.", size),
    METRIC("read_bytes_total", "Bytes that were read.", metrics.read_bytes),
    METRIC("written_bytes_total", "Bytes that were written.", metrics.written_bytes),
    METRIC("inflight_operations", "IO operations in flight.", metrics.inflight),
    METRIC("failures_total",
           "IO operations that failed in the cluster: timeout, no space or disk error.",
           metrics.failures),
    METRIC("local_reads_total",
           "Reads served directly from a chunkserver's files on the same machine.",
           metrics.local_reads),
    METRIC("requests_total", "Requests to chunkservers.", metrics.requests),
    METRIC("retries_total", "Requests that were sent again.", metrics.retries),
    METRIC("redirects_total", "Requests sent to a chunkserver that was not the leader.",
           metrics.redirects),
    METRIC("timeouts_total", "Requests that timed out.", metrics.timeouts),
    METRIC("overloads_total", "Requests rejected by an overloaded chunkserver.", metrics.overloads),
    METRIC("limit_iops", "Limit on operations per second; 0: none.", limits[CG_LIMIT_IOPS]),
    METRIC("limit_read_iops", "Limit on reads per second; 0: none.", limits[CG_LIMIT_READ_IOPS]),
    METRIC("limit_write_iops", "Limit on writes per second; 0: none.", limits[CG_LIMIT_WRITE_IOPS]),
    METRIC("limit_bandwidth_bytes", "Limit on bytes per second; 0: none.", limits[CG_LIMIT_BYTES]),
    METRIC("limit_read_bandwidth_bytes", "Limit on bytes read per second; 0: none.",
           limits[CG_LIMIT_READ_BYTES]),
    METRIC("limit_write_bandwidth_bytes", "Limit on bytes written per second; 0: none.",
           limits[CG_LIMIT_WRITE_BYTES]),
    METRIC("delayed_operations_total", "IO operations that waited for a limit.", metrics.delayed),
    METRIC("incomplete_maps", "Open handles that have not loaded the whole segment map.",
           metrics.map_incomplete),
#undef METRIC
};

static void write_metric(FILE *out, const struct metric *metric, const struct total *totals,
                         unsigned length) {
    bool counts = strcmp(metric->name + strlen(metric->name) - 6, "_total") == 0;
    cg_metrics_head(out, metric->name, counts ? "counter" : "gauge", metric->help);
    for (unsigned i = 0; i < length; i++) {
        uint64_t value;
        memcpy(&value, (const char *)&totals[i] + metric->offset, sizeof(value));
        fprintf(out, "%s{", metric->name);
        cg_metrics_label(out, "volume", totals[i].path);
        fprintf(out, "} %" PRIu64 "\n", value);
    }
}

static void write_latency(FILE *out, const struct total *total, const char *operation,
                          const struct cg_latency *latency) {
    char *labels = NULL;
    size_t size = 0;
    FILE *text = open_memstream(&labels, &size);
    if (text == NULL) {
        return;
    }
    cg_metrics_label(text, "volume", total->path);
    fprintf(text, ",operation=\"%s\"", operation);
    if (fclose(text) == 0) {
        cg_metrics_latency(out, PREFIX "operation_duration_seconds", labels, latency);
    }
    free(labels);
}

static void write_delays(FILE *out, const struct total *totals, unsigned length) {
    cg_metrics_head(out, PREFIX "delay_seconds_total", "counter",
                    "Time that IO operations waited for a limit, added up.");
    for (unsigned i = 0; i < length; i++) {
        uint64_t ns = get(&totals[i].metrics.delay_ns);
        fputs(PREFIX "delay_seconds_total{", out);
        cg_metrics_label(out, "volume", totals[i].path);
        fprintf(out, "} %" PRIu64 ".%09" PRIu64 "\n", (uint64_t)(ns / CG_NS_PER_S),
                (uint64_t)(ns % CG_NS_PER_S));
    }
}

static void write_all(FILE *out, const struct total *totals, unsigned length) {
    for (size_t i = 0; i < sizeof(metrics_table) / sizeof(metrics_table[0]); i++) {
        write_metric(out, &metrics_table[i], totals, length);
    }
    write_delays(out, totals, length);
    cg_metrics_head(out, PREFIX "operation_duration_seconds", "histogram",
                    "Time from submitting an IO operation to its completion.");
    for (unsigned i = 0; i < length; i++) {
        write_latency(out, &totals[i], "read", &totals[i].metrics.reads);
        write_latency(out, &totals[i], "write", &totals[i].metrics.writes);
        write_latency(out, &totals[i], "other", &totals[i].metrics.others);
    }
}

static void write_checksum_errors(FILE *out) {
    const char *name = "copygate_client_network_checksum_errors_total";
    cg_metrics_head(out, name, "counter", "Replies and written data that arrived damaged.");
    fprintf(out, "%s %" PRIu64 "\n", name, get(&vol_checksum_errors));
}

CG_API char *cg_metrics(void) {
    unsigned length;
    struct total *totals = take_totals(&length);
    bool complete = totals != NULL;
    for (unsigned i = 0; i < length; i++) {
        complete = complete && totals[i].path != NULL;
    }
    char *text = NULL;
    size_t size = 0;
    FILE *out = complete ? open_memstream(&text, &size) : NULL;
    if (out != NULL) {
        write_all(out, totals, length);
        write_checksum_errors(out);
        cg_rdma_write_metrics(out, "copygate_client_", &vol_rdma_counts);
        bool failed = ferror(out) != 0;
        if (fclose(out) != 0 || failed) {
            free(text);
            text = NULL;
        }
    }
    for (unsigned i = 0; i < length; i++) {
        free(totals[i].path);
    }
    free(totals);
    return text;
}
