// SPDX-License-Identifier: BSD-3-Clause
//
// The end of a replica that its group has removed: (1) its log falls silent, and requests end; (2)
// its member file says that it is gone, durably: from then on the log's and the checkpoint's
// records of it are ignored; (3) what is under way ends, applied or not: on a full disk, or with a
// chunk that cannot be loaded, it would never be applied; (4) it leaves memory, and its files go;
// (5) a checkpoint is written that does not know it. A crash before (2) leaves it as it was.
//
// No step waits for the log on disk, which may itself wait for the space of (4) or for (5).
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/store/state.h"

#define QUIET_POLL_NS (5 * CG_NS_PER_MS)
#define NAMES_MAX     256U // files that are removed between two looks into the folder

struct removal {
    struct cg_list node; // of store->removals
    uint64_t group;
    struct cg_copyset *copyset;
    struct cg_store *store;
    struct cg_timer timer;
    struct cg_file_op op;
    char folder[CG_CHUNK_PATH_MAX];
    struct cg_member member;
    void (*done)(void *user, int status);
    void *user;
};

// ---- Files

struct names {
    const char *folder;
    uint32_t count;
    char name[NAMES_MAX][CG_CHUNK_PATH_MAX];
};

static int note_name(void *context, const char *name) {
    struct names *names = context;
    if (cg_member_owns(name)) {
        return 0;
    }
    if (names->count == NAMES_MAX) {
        return 1;
    }
    snprintf(names->name[names->count++], CG_CHUNK_PATH_MAX, "%s", name);
    return 0;
}

static int remove_some(struct cg_disk *disk, const struct names *names) {
    for (uint32_t i = 0; i < names->count; i++) {
        char path[2 * CG_CHUNK_PATH_MAX];
        snprintf(path, sizeof(path), "%s/%s", names->folder, names->name[i]);
        int result = disk->ops->unlink(disk, path);
        if (result != 0 && result != -ENOENT) {
            return result;
        }
    }
    return 0;
}

int cg_remove_files(struct cg_disk *disk, const char *folder) {
    struct names *names = malloc(sizeof(*names));
    if (names == NULL) {
        return -ENOMEM;
    }
    names->folder = folder;
    int result;
    bool any = false;
    do {
        names->count = 0;
        result = disk->ops->list(disk, folder, note_name, names);
        if (result >= 0) {
            any = any || names->count > 0;
            result = remove_some(disk, names);
        }
    } while (result == 0 && names->count > 0);
    free(names);
    return result == 0 && any ? disk->ops->sync_directory(disk, folder) : result;
}

// ---- Steps

static void end(struct removal *removal, int status) {
    struct cg_store *store = removal->store;
    void (*done)(void *user, int status) = removal->done;
    void *user = removal->user;
    cg_list_remove(&removal->node);
    free(removal);
    if (status == 0) {
        store->delivered++; // the checkpoint is not up to date
        cg_store_checkpoint(store);
    } else {
        (void)cg_store_fault(store, CG_CALL_WRITE, status, "removing a copyset");
    }
    done(user, status);
}

static void submit(struct removal *removal, void (*call)(struct cg_file_op *op),
                   void (*done)(struct cg_file_op *op)) {
    removal->op = (struct cg_file_op){.opcode = CG_FILE_CALL, .fd = -1, .call = call, .done = done};
    removal->store->disk->ops->submit(removal->store->disk, &removal->op);
}

static struct removal *removal_of(struct cg_file_op *op) {
    return CG_CONTAINER_OF(op, struct removal, op);
}

// Descriptors or memory were short: `step` is taken once more, for there is no way back. False: it
// ends with the operation's result.
static bool again(struct removal *removal, void (*step)(struct cg_timer *timer)) {
    struct cg_reactor *reactor = removal->store->reactor;
    removal->timer.fire = step;
    return removal->op.result != 0 &&
           cg_disk_fault(CG_CALL_WRITE, removal->op.result) == CG_FAULT_PASSING &&
           cg_timer_arm(reactor, &removal->timer, cg_reactor_now(reactor) + QUIET_POLL_NS) == 0;
}

// On a pool thread.
static void files_call(struct cg_file_op *op) {
    struct removal *removal = removal_of(op);
    op->result = cg_remove_files(removal->store->disk, removal->folder);
}

static void files_done(struct cg_file_op *op);

static void remove_files(struct cg_timer *timer) {
    submit(CG_CONTAINER_OF(timer, struct removal, timer), files_call, files_done);
}

static void files_done(struct cg_file_op *op) {
    struct removal *removal = removal_of(op);
    if (cg_space_make_room(removal->store, op->result)) {
        remove_files(&removal->timer);
    } else if (!again(removal, remove_files)) {
        end(removal, (int)op->result);
    }
}

// Nothing of the replica is under way, no list of copysets is being gone through.
static bool is_quiet(const struct removal *removal) {
    const struct cg_copyset *copyset = removal->copyset;
    struct cg_store *store = removal->store;
    if (!cg_scrub_idle(store) || cg_checkpoint_writing(store) ||
        !cg_list_empty(&copyset->unapplied) || !cg_log_set_may_abandon(copyset->log)) {
        return false;
    }
    // One that captures may wait for others, whose entries find no space; the files may give it.
    cg_checkpoint_cancel(store);
    cg_scrub_forget(store, copyset);
    return true;
}

static void leave(struct removal *removal) {
    cg_log_set_abandon(removal->copyset->log);
    removal->copyset->log = NULL;
    cg_copyset_destroy(removal->copyset);
    removal->copyset = NULL;
    remove_files(&removal->timer);
}

// On a pool thread.
static void mark_call(struct cg_file_op *op) {
    struct removal *removal = removal_of(op);
    op->result = cg_member_save(removal->store->disk, removal->folder, &removal->member);
}

static void mark_done(struct cg_file_op *op);

static void mark(struct cg_timer *timer) {
    submit(CG_CONTAINER_OF(timer, struct removal, timer), mark_call, mark_done);
}

static void look(struct cg_timer *timer);

static void mark_done(struct cg_file_op *op) {
    struct removal *removal = removal_of(op);
    if (again(removal, mark)) {
        return;
    }
    if (cg_space_make_room(removal->store, op->result)) {
        mark(&removal->timer);
    } else if (op->result != 0) {
        end(removal, (int)op->result);
    } else {
        removal->copyset->gone = true;
        removal->timer.fire = look;
        cg_copyset_give_up(removal->copyset);
        look(&removal->timer);
    }
}

static void look(struct cg_timer *timer) {
    struct removal *removal = CG_CONTAINER_OF(timer, struct removal, timer);
    struct cg_store *store = removal->store;
    if (is_quiet(removal) && cg_chunks_forget(removal->copyset)) {
        leave(removal);
    } else if (cg_timer_arm(store->reactor, &removal->timer,
                            cg_reactor_now(store->reactor) + QUIET_POLL_NS) != 0) {
        end(removal, -ENOMEM);
    }
}

bool cg_store_removing(struct cg_store *store, uint64_t group) {
    CG_LIST_FOREACH (node, &store->removals) {
        if (CG_CONTAINER_OF(node, struct removal, node)->group == group) {
            return true;
        }
    }
    return !cg_log_set_sweep(store->log_set, group);
}

// Also one whose removal has failed for lack of space, and which requests no longer find.
static struct cg_copyset *find(struct cg_store *store, uint32_t pool, uint32_t id) {
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        struct cg_copyset *copyset = store->copysets[i];
        if (copyset->pool == pool && copyset->id == id) {
            return cg_store_removing(store, copyset->group) ? NULL : copyset;
        }
    }
    return NULL;
}

void cg_store_remove_copyset(struct cg_store *store, uint32_t pool, uint32_t id, uint64_t self,
                             void (*done)(void *user, int status), void *user) {
    struct cg_copyset *copyset = find(store, pool, id);
    if (copyset == NULL) {
        done(user, 0);
        return;
    }
    if (copyset->member.self != self || self == 0) {
        done(user, -EEXIST);
        return;
    }
    struct removal *removal = calloc(1, sizeof(*removal));
    if (removal == NULL || store->disk_error != 0) {
        free(removal);
        done(user, store->disk_error != 0 ? -store->disk_error : -ENOMEM);
        return;
    }
    removal->copyset = copyset;
    removal->store = store;
    removal->member = copyset->member;
    removal->member.from_lsn = CG_MEMBER_GONE;
    removal->done = done;
    removal->user = user;
    cg_copyset_folder(copyset, removal->folder);
    removal->group = copyset->group;
    cg_list_init(&removal->node);
    cg_list_push_back(&store->removals, &removal->node);
    if (cg_list_linked(&copyset->bucket)) { // else this is another attempt
        cg_log(CG_LOG_INFO, "removing replica %s", removal->folder);
    }
    cg_list_remove(&copyset->bucket); // not to be found any more
    cg_copyset_log_stop(copyset->log);
    cg_leader_gate_fail(copyset, CG_STATUS(COPYSET_NOTEXIST));
    mark(&removal->timer);
}
