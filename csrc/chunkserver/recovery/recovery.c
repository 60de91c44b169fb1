// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/recovery/recovery.h"

#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "base/log.h"
#include "chunkserver/recovery/state.h"

#define TICK_NS (200 * CG_NS_PER_MS)

// ---- The end of what goes on with a copyset

static bool uses(const struct cg_recovery *recovery, const struct cg_copyset *copyset) {
    if (cg_snapshot_receive_of(recovery, copyset) != NULL ||
        recovery->compare.what.copyset == copyset) {
        return true;
    }
    CG_LIST_FOREACH (node, &recovery->sends) {
        if (CG_CONTAINER_OF(node, struct cg_snapshot_send, node)->copyset == copyset) {
            return true;
        }
    }
    CG_LIST_FOREACH (node, &recovery->offers) {
        if (CG_CONTAINER_OF(node, struct cg_snapshot_offer, node)->copyset == copyset) {
            return true;
        }
    }
    CG_LIST_FOREACH (node, &recovery->repairs) {
        if (CG_CONTAINER_OF(node, struct cg_repair, node)->copyset == copyset) {
            return true;
        }
    }
    CG_LIST_FOREACH (node, &recovery->entry_fetches) {
        if (CG_CONTAINER_OF(node, struct cg_entry_fetch, node)->copyset == copyset) {
            return true;
        }
    }
    return false;
}

bool cg_recovery_leaving(const struct cg_recovery *recovery, const struct cg_copyset *copyset) {
    CG_LIST_FOREACH (node, &recovery->forgets) {
        if (CG_CONTAINER_OF(node, struct cg_recovery_forget, node)->copyset == copyset) {
            return true;
        }
    }
    return cg_copyset_of_group(recovery->store, copyset->group) != copyset;
}

static struct cg_recovery_forget *first_over(const struct cg_recovery *recovery) {
    CG_LIST_FOREACH (node, &recovery->forgets) {
        struct cg_recovery_forget *forget = CG_CONTAINER_OF(node, struct cg_recovery_forget, node);
        if (!uses(recovery, forget->copyset)) {
            return forget;
        }
    }
    return NULL;
}

static void ended(struct cg_deferred *deferred) {
    struct cg_recovery *recovery = CG_CONTAINER_OF(deferred, struct cg_recovery, ended);
    struct cg_recovery_forget *forget;
    while ((forget = first_over(recovery)) != NULL) {
        cg_list_remove(&forget->node);
        forget->done(forget);
    }
}

void cg_recovery_forget(struct cg_recovery *recovery, struct cg_recovery_forget *forget) {
    cg_list_push_back(&recovery->forgets, &forget->node);
    struct cg_snapshot_receive *receive = cg_snapshot_receive_of(recovery, forget->copyset);
    if (receive != NULL) {
        cg_snapshot_receive_forget(receive);
    }
    cg_snapshot_send_stop(recovery, forget->copyset);
    cg_repair_stop(recovery, forget->copyset);
    cg_entry_fetch_stop(recovery, forget->copyset);
    cg_compare_stop(recovery, forget->copyset);
    cg_recovery_ended(recovery);
}

// ---- Time

static void tick(struct cg_timer *timer) {
    struct cg_recovery *recovery = CG_CONTAINER_OF(timer, struct cg_recovery, tick);
    struct cg_store *store = recovery->store;
    if (recovery->stopped) {
        return;
    }
    if (store->disk_error == 0) {
        cg_snapshot_receive_tick(recovery);
        cg_snapshot_send_tick(recovery);
        cg_retention_tick(recovery);
        cg_repair_tick(recovery);
        cg_entry_fetch_tick(recovery);
        cg_compare_tick(recovery);
    }
    cg_serve_pump(recovery);
    // The timer's place in the heap has just become free.
    cg_timer_arm(store->reactor, timer, cg_reactor_now(store->reactor) + TICK_NS);
}

// ---- Life

void cg_recovery_limit(struct cg_recovery *recovery, uint64_t rate) {
    uint64_t own = recovery->options.rate != 0 ? recovery->options.rate : CG_RECOVERY_RATE_DEFAULT;
    recovery->pace.rate = rate != 0 && rate < own ? rate : own;
}

int cg_recovery_create(const struct cg_recovery_options *options, struct cg_recovery **out) {
    struct cg_recovery *recovery = calloc(1, sizeof(*recovery));
    if (recovery == NULL) {
        return -ENOMEM;
    }
    recovery->options = *options;
    cg_recovery_limit(recovery, 0);
    recovery->tick.fire = tick;
    recovery->serve_timer.fire = cg_serve_timer;
    recovery->ended.run = ended;
    cg_list_init(&recovery->ended.node);
    // Not used before: a member that copied from a predecessor must not be taken for a present one.
    if (getrandom(&recovery->next_number, sizeof(recovery->next_number), 0) !=
        (ssize_t)sizeof(recovery->next_number)) {
        free(recovery);
        return -EIO;
    }
    recovery->next_number = recovery->next_number >> 1 | 1;
    cg_list_init(&recovery->receives);
    cg_list_init(&recovery->offers);
    cg_list_init(&recovery->sends);
    cg_list_init(&recovery->repairs);
    cg_list_init(&recovery->entry_fetches);
    cg_list_init(&recovery->serving);
    cg_list_init(&recovery->forgets);
    *out = recovery;
    return 0;
}

struct clearing {
    struct cg_disk *disk;
    const char *folder;
};

static int clear_one(void *context, const char *name) {
    const struct clearing *clearing = context;
    char path[CG_NEW_FILE_PATH_MAX];
    if (cg_new_file_is_temporary(name) &&
        snprintf(path, sizeof(path), "%s/%s", clearing->folder, name) < (int)sizeof(path)) {
        clearing->disk->ops->unlink(clearing->disk, path); // if it stays, it stays
    }
    return 0;
}

// Files that a copy which was cut short has left behind. On a pool thread.
static void clear_call(struct cg_file_op *op) {
    struct cg_recovery *recovery = CG_CONTAINER_OF(op, struct cg_recovery, clear_op);
    struct cg_disk *disk = recovery->store->disk;
    for (uint32_t i = 0; i < recovery->clear_count; i++) {
        struct clearing clearing = {disk, recovery->clear_folders[i]};
        disk->ops->list(disk, clearing.folder, clear_one, &clearing);
    }
    op->result = 0;
}

static void cleared(struct cg_file_op *op) {
    struct cg_recovery *recovery = CG_CONTAINER_OF(op, struct cg_recovery, clear_op);
    free(recovery->clear_folders);
    recovery->clear_folders = NULL;
    recovery->clearing = false;
}

static int clear(struct cg_recovery *recovery) {
    struct cg_store *store = recovery->store;
    recovery->clear_folders = calloc(store->copyset_count + 1, sizeof(*recovery->clear_folders));
    if (recovery->clear_folders == NULL) {
        return -ENOMEM;
    }
    recovery->clear_count = store->copyset_count;
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        cg_copyset_folder(store->copysets[i], recovery->clear_folders[i]);
    }
    recovery->clearing = true;
    recovery->clear_op =
        (struct cg_file_op){.opcode = CG_FILE_CALL, .call = clear_call, .done = cleared};
    store->disk->ops->submit(store->disk, &recovery->clear_op);
    return 0;
}

int cg_recovery_start(struct cg_recovery *recovery, struct cg_store *store) {
    recovery->store = store;
    recovery->stopped = false;
    int result = clear(recovery);
    if (result == 0) {
        result = cg_timer_arm(store->reactor, &recovery->tick, cg_reactor_now(store->reactor));
    }
    return result;
}

void cg_recovery_stop(struct cg_recovery *recovery) {
    if (recovery->store == NULL || recovery->stopped) {
        return;
    }
    recovery->stopped = true;
    cg_timer_disarm(&recovery->tick);
    cg_timer_disarm(&recovery->serve_timer);
    cg_snapshot_receive_stop(recovery);
    cg_snapshot_send_stop(recovery, NULL);
    cg_repair_stop(recovery, NULL);
    cg_entry_fetch_stop(recovery, NULL);
    cg_compare_stop(recovery, NULL);
    cg_serve_pump(recovery);
}

bool cg_recovery_idle(const struct cg_recovery *recovery) {
    return cg_list_empty(&recovery->receives) && cg_list_empty(&recovery->sends) &&
           cg_list_empty(&recovery->offers) && cg_list_empty(&recovery->repairs) &&
           cg_list_empty(&recovery->entry_fetches) && cg_list_empty(&recovery->serving) &&
           cg_list_empty(&recovery->forgets) && recovery->reads == 0 && !recovery->clearing &&
           recovery->compare.what.copyset == NULL;
}

void cg_recovery_destroy(struct cg_recovery *recovery) {
    assert(cg_recovery_idle(recovery));
    cg_reactor_undefer(&recovery->ended);
    free(recovery);
}

void cg_recovery_stats(const struct cg_recovery *recovery, struct cg_recovery_stats *out) {
    *out = recovery->stats;
    out->sending = recovery->send_count;
    out->receiving = 0;
    CG_LIST_FOREACH (node, &recovery->receives) {
        out->receiving += CG_CONTAINER_OF(node, struct cg_snapshot_receive, node)->done ? 0 : 1;
    }
}
