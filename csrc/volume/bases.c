// SPDX-License-Identifier: BSD-3-Clause
#include "volume/bases.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "gateway/proto/nameserver2.pb.h"
#include "volume/loop/client.h"
#include "volume/mds/mds.h"

#define TIMEOUT_NS (5 * CG_NS_PER_S)

struct base_listing {
    struct cg_mds_call call;
    char *volume;   // its path
    char *snapshot; // the name of the snapshot to compare; NULL: the volume itself
    cg_names_done *done;
    void *user;
};

const char *cg_volume_path_end(const char *path) {
    const char *separator = strrchr(path, '@');
    return separator != NULL && strchr(separator, '/') == NULL ? separator : path + strlen(path);
}

// NULL if the entry is not named VOLUME@NAME, as on CurveBS.
static const char *bases_entry_name(const struct cg_mds_entry *entry) {
    const char *end = cg_volume_path_end(entry->name);
    return *end == '@' ? end + 1 : NULL;
}

// Returns how many of the entries, which are sorted by age, are not newer than the compared path.
static uint32_t bases_count_candidates(const struct base_listing *listing) {
    const struct cg_mds_call *call = &listing->call;
    if (listing->snapshot == NULL) {
        return call->entry_count;
    }
    for (uint32_t i = 0; i < call->entry_count; i++) {
        const char *name = bases_entry_name(&call->entries[i]);
        if (name != NULL && !call->entries[i].deleting && strcmp(name, listing->snapshot) == 0) {
            return i + 1;
        }
    }
    return 0;
}

static int bases_collect(const struct base_listing *listing, char ***out, unsigned *out_count) {
    const struct cg_mds_call *call = &listing->call;
    uint32_t candidates =
        call->status == curve_mds_StatusCode_kOK ? bases_count_candidates(listing) : 0;
    char **names = calloc(candidates + 1, sizeof(*names));
    unsigned count = 0;
    if (names == NULL) {
        return -ENOMEM;
    }
    for (uint32_t i = 0; i < candidates; i++) {
        const struct cg_mds_entry *entry = &call->entries[i];
        const char *name = bases_entry_name(entry);
        if (name == NULL || entry->deleting || entry->suspect) {
            continue;
        }
        names[count] = strdup(name);
        if (names[count] == NULL) {
            cg_volume_names_free(names, count);
            return -ENOMEM;
        }
        count++;
    }
    *out = names;
    *out_count = count;
    return 0;
}

static void bases_free(struct base_listing *listing) {
    cg_mds_call_free(&listing->call);
    free(listing->volume);
    free(listing->snapshot);
    free(listing);
}

static void bases_on_reply(struct cg_mds_call *call, int result) {
    struct base_listing *listing = CG_CONTAINER_OF(call, struct base_listing, call);
    char **names = NULL;
    unsigned count = 0;
    if (result == 0) {
        result = bases_collect(listing, &names, &count);
    }
    listing->done(listing->user, result, names, count);
    bases_free(listing);
}

int cg_volume_bases_start(struct cg_client *client, const char *path, cg_names_done *done,
                          void *user) {
    struct base_listing *listing = calloc(1, sizeof(*listing));
    if (listing == NULL) {
        return -ENOMEM;
    }
    path += strspn(path, "/");
    const char *end = cg_volume_path_end(path);
    if (asprintf(&listing->volume, "/%.*s", (int)(end - path), path) < 0) {
        listing->volume = NULL;
    }
    listing->snapshot = *end == '@' ? strdup(end + 1) : NULL;
    if (listing->volume == NULL || (*end == '@' && listing->snapshot == NULL)) {
        bases_free(listing);
        return -ENOMEM;
    }
    listing->done = done;
    listing->user = user;
    listing->call = (struct cg_mds_call){
        .mds = &client->mds,
        .op = CG_MDS_SNAPSHOTS,
        .path = listing->volume,
        .deadline_ns = cg_reactor_now(client->reactor) + TIMEOUT_NS,
        .done = bases_on_reply,
    };
    cg_mds_call_start(&listing->call);
    return 0;
}
