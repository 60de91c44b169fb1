// SPDX-License-Identifier: BSD-3-Clause
//
// Allocates a volume, and takes its shape from the metadata server.
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "base/limit.h"
#include "volume/loop/client.h"
#include "volume/session/session.h"

#define FEATURE_NATIVE 1U // FileInfo.features: operations and fields from 1000 on

static char *normal_path(const char *path) {
    size_t length = path != NULL ? strlen(path) : 0;
    if (length == 0 || length > CG_MDS_PATH_MAX || path[length - 1] == '/') {
        return NULL;
    }
    char *out = malloc(length + 2);
    if (out != NULL) {
        snprintf(out, length + 2, "%s%s", path[0] == '/' ? "" : "/", path);
    }
    return out;
}

int vol_create(struct cg_client *client, const struct cg_volume_options *options,
               struct cg_volume **out) {
    struct cg_volume *volume = calloc(1, sizeof(*volume));
    if (volume == NULL) {
        return -ENOMEM;
    }
    volume->client = client;
    volume->reactor = client->reactor;
    volume->flags = vol_open_mode(options);
    volume->allows_mixed = (options->flags & CG_OPEN_ALLOW_MIXED) != 0;
    volume->forces = (options->flags & CG_OPEN_FORCE) != 0;
    volume->reads_only = (options->flags & CG_OPEN_ON_WRITE) != 0;
    volume->exclusive = (volume->flags & ~(uint32_t)CG_OPEN_NO_TAKEOVER) == 0;
    volume->send_epoch = (options->flags & (CG_OPEN_READ_ONLY | CG_OPEN_ON_WRITE)) == 0;
    volume->io_timeout_ns = options->io_timeout_ms * CG_NS_PER_MS; // 0: set with the engine
    volume->sending.inflight_max = cg_limit(options->inflight_max, VOL_INFLIGHT_DEFAULT, 1);
    volume->path = normal_path(options->path);
    vol_events_init(volume, options);
    cg_list_init(&volume->node);
    cg_list_init(&volume->sending.unsettled);
    cg_list_init(&volume->sending.free);
    cg_list_init(&volume->sending.queue);
    cg_list_init(&volume->sending.paused);
    cg_list_init(&volume->sending.unsure);
    cg_list_init(&volume->snapshots.waiting);
    cg_list_init(&volume->first_write.waiting);
    vol_throttle_init(volume, vol_first_write_expect, vol_session_refresh_now);
    volume->metrics.size = &volume->size;
    cg_list_init(&volume->shared.calls);
    cg_range_lock_init(&volume->merging.ranges);
    volume->sending.next_sequence = 1;
    bool random = getrandom(&volume->sending.client_id, sizeof(volume->sending.client_id), 0) ==
                  (ssize_t)sizeof(volume->sending.client_id);
    volume->sending.client_id |= 1; // never 0, which reads as absent
    volume->random = (uint32_t)(volume->sending.client_id >> 32);
    if (volume->path == NULL || !random) {
        vol_free(volume);
        return -ENOMEM;
    }
    *out = volume;
    return 0;
}

void vol_free(struct cg_volume *volume) {
    vol_metrics_hide(&volume->metrics);
    if (volume->engine != NULL) {
        volume->engine->free(volume);
    }
    free(volume->access.ticket);
    free(volume->path);
    free(volume);
}

// "the same on every gateway": a UUID of version 8 out of the file's id, where none was told.
static void derive_uuid(uint64_t id, uint8_t uuid[16]) {
    static const uint8_t prefix[8] = {'c', 'g', 'v', 'o', 'l', 0, 0x80, 0};
    memcpy(uuid, prefix, sizeof(prefix));
    for (unsigned i = 0; i < 8; i++) {
        uuid[8 + i] = (uint8_t)(id >> (56 - 8 * i));
    }
    uuid[8] = (uint8_t)((uuid[8] & 0x3f) | 0x80);
}

static bool sane(struct cg_volume *volume, const struct cg_mds_file *file) {
    if (cg_layout_init(&volume->layout, file->chunk_size, file->stripe_unit, file->stripe_count) !=
        0) {
        return false;
    }
    bool block_fits = file->block_size == 0 ||
                      (file->block_size <= VOL_BLOCK && VOL_BLOCK % file->block_size == 0);
    return block_fits && file->chunk_size % VOL_BLOCK == 0 &&
           volume->layout.stripe_unit % VOL_BLOCK == 0 && file->segment_size != 0 &&
           file->segment_size % file->chunk_size == 0 &&
           file->segment_size / file->chunk_size <= CG_MDS_CHUNKS_MAX &&
           file->length / file->segment_size <= VOL_SEGMENTS_MAX;
}

bool vol_take_file(struct cg_volume *volume, const struct cg_mds_file *file) {
    if (!sane(volume, file)) {
        return false;
    }
    volume->file_id = file->id;
    volume->size = file->length;
    volume->epoch = file->epoch;
    vol_writers_learn(volume, file);
    volume->seq = file->seq;
    volume->snapshots.newest = file->newest_snapshot;
    volume->snapshots.suspect = file->suspect;
    volume->block_size = VOL_BLOCK;
    volume->segment_size = file->segment_size;
    volume->chunks_per_segment = file->segment_size / file->chunk_size;
    volume->native = (file->features & FEATURE_NATIVE) != 0;
    volume->opened_id = volume->native ? file->id : 0;
    volume->max_request = volume->native ? VOL_REQUEST_NATIVE : VOL_REQUEST_CURVEBS;
    if (file->has_uuid) {
        memcpy(volume->uuid, file->uuid, sizeof(volume->uuid));
    } else {
        derive_uuid(file->id, volume->uuid);
    }
    return true;
}
