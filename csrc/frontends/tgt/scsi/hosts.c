// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/scsi/hosts.h"

#include <assert.h>
#include <string.h>
#include <sys/param.h>

static unsigned position(const lun_hosts *hosts, const char *name) {
    unsigned i = 0;
    while (i < hosts->hosts_count && strcmp(hosts->hosts[i].name, name) != 0)
        i++;
    return i;
}

const lun_host *hosts_find(const lun_hosts *hosts, const char *name) {
    unsigned i = position(hosts, name);
    return i < hosts->hosts_count ? &hosts->hosts[i] : NULL;
}

static void remove_host(lun_hosts *hosts, unsigned i) {
    hosts->hosts_count--;
    memmove(&hosts->hosts[i], &hosts->hosts[i + 1], (hosts->hosts_count - i) * sizeof(lun_host));
}

static void make_room(lun_hosts *hosts) {
    unsigned i = 0;
    while (i < HOSTS_MAX && hosts->hosts[i].presence != HOST_GONE)
        i++;
    remove_host(hosts, i < HOSTS_MAX ? i : 0);
}

void hosts_merge(lun_hosts *hosts, const lun_host *host) {
    unsigned i = position(hosts, host->name);
    bool listed = i < hosts->hosts_count;
    if (host->presence == HOST_LOGGED_OUT) {
        if (listed)
            remove_host(hosts, i);
        return;
    }
    if (!listed && i == HOSTS_MAX)
        make_room(hosts);
    uint32_t generation = MAX(host->generation, listed ? hosts->hosts[i].generation : 0);
    lun_host *entry = &hosts->hosts[listed ? i : hosts->hosts_count++];
    *entry = *host;
    // Restored metadata can have an earlier generation than a session remembers.
    entry->generation = MIN(generation, hosts->generation);
}

enum hosts_verdict hosts_judge(const lun_hosts *hosts, const char *name, bool shared, bool writes,
                               const lun_host **other) {
    unsigned own = position(hosts, name);
    if (own < hosts->hosts_count && !hosts_is_current(hosts, &hosts->hosts[own]))
        return HOSTS_OUTDATED;
    if (shared)
        return HOSTS_ADMIT;
    bool is_only_writer = strcmp(hosts->writer, name) == 0;
    for (unsigned i = 0; i < hosts->hosts_count; i++) {
        const lun_host *host = &hosts->hosts[i];
        if (i == own || !hosts_is_current(hosts, host))
            continue;
        if (i < own && host->presence != HOST_GONE) {
            *other = host;
            return host->presence == HOST_MISSED ? HOSTS_AWAIT : HOSTS_OCCUPIED;
        }
        is_only_writer = false;
    }
    return writes && !is_only_writer ? HOSTS_CLAIM : HOSTS_ADMIT;
}

void hosts_claim(lun_hosts *hosts, const char *name) {
    unsigned own = position(hosts, name);
    assert(own < hosts->hosts_count);
    hosts->hosts[own].generation = ++hosts->generation;
    strcpy(hosts->writer, name);
}

bool hosts_equal(const lun_hosts *a, const lun_hosts *b) {
    bool equal = a->hosts_count == b->hosts_count && a->generation == b->generation &&
                 strcmp(a->writer, b->writer) == 0;
    for (unsigned i = 0; equal && i < a->hosts_count; i++) {
        const lun_host *x = &a->hosts[i], *y = &b->hosts[i];
        equal = x->presence == y->presence && x->generation == y->generation &&
                strcmp(x->name, y->name) == 0;
    }
    return equal;
}
