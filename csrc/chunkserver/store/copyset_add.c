// SPDX-License-Identifier: BSD-3-Clause
//
// Copysets: the folder chunks/<pool>-<copyset> is what says that a copyset is here, and the file
// "member" in it as whom.
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/chunks/space.h"
#include "chunkserver/store/state.h"

// Other members' data may fill the log up to this part of its capacity. The log can grow to twice
// its capacity, and the rest is for the records that let it be recycled: votes, no-ops, and the end
// of a state copy.
#define RECEIVED_QUARTERS 7U

// ---- From the other replicas

// Whether all entries can be applied here: what is in the log once cannot be refused any more.
static bool make_sense(struct cg_store *store, const struct cg_raft_message *message,
                       struct cg_log_entry *const *entries) {
    if (message->type != CG_RAFT_APPEND) {
        return true;
    }
    for (uint32_t i = 0; i < message->count; i++) {
        const struct cg_log_entry *entry = entries[i];
        struct cg_chunk_op decoded;
        if (entry->type != CG_ENTRY_NOOP && entry->type != CG_ENTRY_CONFIG &&
            cg_chunk_op_decode(entry->type, entry->meta, entry->meta_length, entry->payload_length,
                               store->format.chunk_size, &decoded) != 0) {
            return false;
        }
    }
    return true;
}

static void tell_nonsense(struct cg_store *store, const struct cg_copyset *copyset, uint64_t from) {
    uint64_t now = cg_reactor_now(store->reactor);
    if (store->nonsense_told_ns == 0 || now - store->nonsense_told_ns > CG_NS_PER_S) {
        store->nonsense_told_ns = now;
        cg_log(CG_LOG_WARNING,
               "copyset %" PRIu32 "-%" PRIu32 ": member %" PRIx64
               " sent invalid or unsupported entries",
               copyset->pool, copyset->id, from);
    }
}

static bool has_payload(const struct cg_raft_message *message,
                        struct cg_log_entry *const *entries) {
    for (uint32_t i = 0; i < message->count; i++) {
        if (entries[i]->payload_length > 0) {
            return true;
        }
    }
    return false;
}

// The log is for the other copysets too. A stalled replica ignores probes as well, because it could
// not copy the state either.
static bool has_log_space(struct cg_copyset *copyset, const struct cg_raft_message *message,
                          struct cg_log_entry *const *entries) {
    struct cg_store *store = copyset->store;
    if (cg_wal_used(store->wal) > cg_wal_capacity(store->wal) / 4 * RECEIVED_QUARTERS &&
        has_payload(message, entries)) {
        cg_store_want_checkpoint(store);
        return false;
    }
    return !cg_copyset_stalled(copyset) ||
           !cg_copyset_fills_log(copyset, cg_copyset_log_undelivered(copyset->log));
}

bool cg_store_receive(struct cg_store *store, uint64_t group, const struct cg_raft_message *message,
                      struct cg_log_entry *const *entries) {
    struct cg_copyset *copyset = cg_copyset_of_group(store, group);
    if (copyset == NULL) {
        return false;
    }
    if (!make_sense(store, message, entries)) {
        tell_nonsense(store, copyset, message->from);
    } else if (message->type != CG_RAFT_APPEND || has_log_space(copyset, message, entries)) {
        cg_copyset_log_receive(copyset->log, message, entries);
    } // else as if they were lost
    return true;
}

void cg_store_peer(struct cg_store *store, uint32_t chunkserver, bool up) {
    for (uint32_t i = 0; i < store->copyset_count; i++) {
        cg_copyset_log_peer(store->copysets[i]->log, chunkserver, up);
    }
}

// ---- Events of the log

static void role_changed(void *context) {
    struct cg_copyset *copyset = context;
    const struct cg_store_events *events = &copyset->store->options.events;
    cg_ops_leader_changed(copyset);
    if (events->role_changed != NULL) {
        events->role_changed(events->context, copyset);
    }
}

static void send_snapshot(void *context, uint64_t member) {
    struct cg_copyset *copyset = context;
    const struct cg_store_events *events = &copyset->store->options.events;
    if (events->send_snapshot != NULL) {
        events->send_snapshot(events->context, copyset, member);
    }
}

static void lease(void *context, uint64_t end_ns) {
    struct cg_copyset *copyset = context;
    if (copyset->store->share != NULL) {
        cg_local_share_lease(copyset->store->share, copyset->group, end_ns);
    }
}

int cg_copyset_make_log(struct cg_copyset *copyset) {
    struct cg_copyset_log_options options = {
        .group = copyset->group,
        .self = copyset->member.self,
        .set = copyset->store->log_set,
        .events = {.committed = cg_commit,
                   .outlined = cg_commit_outline,
                   .role_changed = role_changed,
                   .send_snapshot = send_snapshot,
                   .lease = lease,
                   .context = copyset},
        .home = &cg_ops_home,
    };
    // No checkpoint knows of it yet.
    if (copyset->base.config.count == 0) {
        copyset->base.config = copyset->member.founders;
    }
    cg_copyset_saved_begin(copyset);
    return cg_copyset_log_create(&options, &copyset->base, &copyset->log);
}

// ---- Coming into being

static bool founds(const struct cg_copyset_spec *spec) {
    for (uint32_t i = 0; i < spec->founder_count; i++) {
        if (spec->founders[i] == spec->self) {
            return true;
        }
    }
    return false;
}

static int make_member(const struct cg_copyset_spec *spec, struct cg_member *out) {
    *out = (struct cg_member){.self = spec->self};
    if (spec->self == 0 || spec->founder_count > CG_RAFT_MEMBERS_MAX ||
        (spec->founder_count > 0 && !founds(spec))) {
        return -EINVAL;
    }
    out->founders.count = spec->founder_count;
    for (uint32_t i = 0; i < spec->founder_count; i++) {
        out->founders.member[i].id = spec->founders[i];
    }
    return 0;
}

// A member file may be written on a full disk: the reserve is for what cannot wait.
static int save_member(struct cg_store *store, const char *folder, const struct cg_member *member) {
    int result;
    do {
        result = cg_member_save(store->disk, folder, member);
    } while (cg_space_make_room(store, result));
    if (result != 0) {
        (void)cg_store_fault(store, CG_CALL_WRITE, result, "saving a replica's identity");
    }
    return result;
}

static int note_chunk(void *context, const char *name) {
    (void)context;
    return strncmp(name, "chunk_", 6) == 0 ? 1 : 0;
}

// 1 if there are any, else 0 or -errno.
static int has_chunks(struct cg_store *store, const char *folder) {
    return store->disk->ops->list(store->disk, folder, note_chunk, NULL);
}

// Makes the folder and the file in it, durably. The log on disk may hold records of a predecessor.
static int make_files(struct cg_store *store, const struct cg_copyset_spec *spec,
                      struct cg_member *member) {
    char folder[CG_CHUNK_PATH_MAX];
    snprintf(folder, sizeof(folder), "chunks/%" PRIu32 "-%" PRIu32, spec->pool, spec->copyset);
    int result = store->disk->ops->mkdir(store->disk, folder);
    if (result == 0) {
        result = store->disk->ops->sync_directory(store->disk, "chunks");
    }
    if (result == 0) {
        result = has_chunks(store, folder);
    }
    if (result == 0) {
        member->from_lsn = cg_wal_tail(store->wal);
        result = save_member(store, folder, member);
    }
    return result > 0 ? -EEXIST : result; // a predecessor could not be removed
}

// What cannot be started is not there; the next try finds its files, and begins anew with them.
static int start_new(struct cg_store *store, const struct cg_copyset_spec *spec,
                     const struct cg_member *member) {
    struct cg_copyset *copyset;
    int result = cg_copyset_create(store, spec->pool, spec->copyset, &copyset);
    if (result != 0) {
        return result;
    }
    copyset->member = *member;
    result = cg_copyset_make_log(copyset);
    if (result == 0) {
        result = cg_copyset_log_start(copyset->log);
    }
    if (result != 0) {
        cg_copyset_destroy(copyset);
    }
    return result;
}

int cg_store_add_copyset(struct cg_store *store, const struct cg_copyset_spec *spec) {
    struct cg_member member;
    int result = make_member(spec, &member);
    if (result != 0) {
        return result;
    }
    const struct cg_copyset *copyset = cg_store_copyset(store, spec->pool, spec->copyset);
    if (copyset != NULL) {
        return copyset->member.self == spec->self ? 0 : -EEXIST;
    }
    if (store->disk_error != 0) {
        return -store->disk_error;
    }
    if (cg_store_removing(store, (uint64_t)spec->pool << 32 | spec->copyset)) {
        return -EAGAIN;
    }
    if (store->copyset_count >= CG_COPYSETS_MAX) {
        return -ENOSPC;
    }
    result = make_files(store, spec, &member);
    return result == 0 ? start_new(store, spec, &member) : result;
}

// ---- At the start

static int note_gone(struct cg_store *store, uint64_t group) {
    uint64_t *larger = realloc(store->gone, (store->gone_count + 1) * sizeof(*larger));
    if (larger == NULL) {
        return -ENOMEM;
    }
    store->gone = larger;
    store->gone[store->gone_count++] = group;
    return 0;
}

struct scan {
    struct cg_store *store;
    char *error;
    size_t error_size;
};

static int note_id(void *context, const char *name) {
    uint64_t id;
    int used = 0;
    if (sscanf(name, "chunk_%" SCNu64 "%n", &id, &used) != 1 || name[used] != '\0') {
        return 0;
    }
    return cg_chunk_table_append(context, id);
}

int cg_copyset_list(const struct cg_copyset *copyset, struct cg_chunk_table *out) {
    struct cg_disk *disk = copyset->store->disk;
    char folder[CG_CHUNK_PATH_MAX];
    cg_copyset_folder(copyset, folder);
    int result = disk->ops->list(disk, folder, note_id, out);
    cg_chunk_table_sort(out);
    return result;
}

// What a checkpoint knows of the chunks is better, if it is of a version that knew it.
static int list_chunks(struct cg_copyset *copyset) {
    int result = cg_copyset_list(copyset, &copyset->table);
    uint32_t count = copyset->table.count;
    if (count > 0) {
        cg_chunk_met(copyset->store, copyset->table.entry[count - 1].id);
    }
    return result;
}

static int open_folder(struct cg_store *store, uint32_t pool, uint32_t id) {
    char folder[CG_CHUNK_PATH_MAX];
    snprintf(folder, sizeof(folder), "chunks/%" PRIu32 "-%" PRIu32, pool, id);
    struct cg_member member;
    int result = cg_member_load(store->disk, folder, &member);
    if (result == 0 && member.from_lsn == CG_MEMBER_GONE) {
        result = cg_remove_files(store->disk, folder);
        return result == 0 ? note_gone(store, (uint64_t)pool << 32 | id) : result;
    }
    if (result == 0 && member.self == 0) {
        result = has_chunks(store, folder);
        return result > 0 ? -ENOENT : result; // 0: there never was a replica in it
    }
    struct cg_copyset *copyset;
    if (result == 0) {
        result = cg_copyset_create(store, pool, id, &copyset);
    }
    if (result == 0) {
        copyset->member = member;
        result = cg_snapshot_found(copyset);
    }
    if (result == 0) {
        result = list_chunks(copyset);
    }
    return result;
}

static int found_folder(void *context, const char *name) {
    struct scan *scan = context;
    uint32_t pool;
    uint32_t id;
    int used = 0;
    if (sscanf(name, "%" SCNu32 "-%" SCNu32 "%n", &pool, &id, &used) != 2 || name[used] != '\0') {
        snprintf(scan->error, scan->error_size, "chunks/%.100s is not a copyset directory", name);
        return -EBADMSG;
    }
    int result = open_folder(scan->store, pool, id);
    if (result == -ENOENT) {
        snprintf(scan->error, scan->error_size,
                 "copyset %.100s has chunks but no \"member\" file: the file is lost, or the data "
                 "directory is from an old version and must first be opened with an intermediate "
                 "version",
                 name);
        return -EBADMSG;
    }
    if (result != 0) {
        snprintf(scan->error, scan->error_size, "cannot open copyset %.100s: %s", name,
                 result == -EBADMSG ? "its \"member\" or \"copy\" file is damaged"
                                    : strerror(-result));
    }
    return result;
}

int cg_copysets_scan(struct cg_store *store, char *error, size_t error_size) {
    struct scan scan = {store, error, error_size};
    snprintf(error, error_size, "cannot read the \"chunks\" directory");
    int result = store->disk->ops->mkdir(store->disk, "chunks");
    if (result == 0) {
        result = store->disk->ops->sync_directory(store->disk, "");
    }
    if (result == 0) {
        result = store->disk->ops->list(store->disk, "chunks", found_folder, &scan);
    }
    return result;
}
