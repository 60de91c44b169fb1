// SPDX-License-Identifier: BSD-3-Clause
//
// The volumes of a store, found folder by folder.
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "gateway/proto/nameserver2.pb.h"
#include "volume/io/io.h"
#include "volume/loop/client.h"

#define NAMES_MAX   10000U // as many as nbdkit puts in one list
#define DEPTH_MAX   8U
#define TIMEOUT_NS  (5 * CG_NS_PER_S)
#define RECYCLE_BIN "RecycleBin"

struct folder {
    char *path; // "/" or "/a/b"
    unsigned depth;
};

struct listing {
    struct cg_task task;
    struct cg_client *client;
    struct cg_mds_call call;
    int result;
    struct folder *folders; // not asked for yet, the last one is next
    size_t folder_count;
    struct folder asked; // its answer is awaited
    char after[CG_MDS_NAME_MAX + 1];
    char **names;
    unsigned name_count;
    cg_names_done *done;
    void *user;
};

static void ask_next(struct listing *listing);

// For one page of the folder, behind the name `after` (NULL: the first one).
static void ask(struct listing *listing, const char *after) {
    listing->call.path = listing->asked.path;
    listing->call.after = after;
    listing->call.deadline_ns = cg_reactor_now(listing->client->reactor) + TIMEOUT_NS;
    cg_mds_call_start(&listing->call);
}

static int add_folder(struct listing *listing, char *path, unsigned depth) {
    struct folder *grown =
        realloc(listing->folders, (listing->folder_count + 1) * sizeof(*listing->folders));
    if (grown == NULL) {
        free(path);
        return -ENOMEM;
    }
    listing->folders = grown;
    listing->folders[listing->folder_count++] = (struct folder){path, depth};
    return 0;
}

static int take_entry(struct listing *listing, const struct folder *folder,
                      const struct cg_mds_entry *entry) {
    const char *parent = strcmp(folder->path, "/") == 0 ? "" : folder->path;
    bool goes_down = entry->type == curve_mds_FileType_INODE_DIRECTORY &&
                     folder->depth < DEPTH_MAX &&
                     !(folder->depth == 0 && strcmp(entry->name, RECYCLE_BIN) == 0);
    bool is_volume = entry->type == curve_mds_FileType_INODE_PAGEFILE;
    if (!goes_down && !is_volume) {
        return 0;
    }
    char *path = NULL;
    if (asprintf(&path, "%s/%s", parent, entry->name) < 0) {
        return -ENOMEM;
    }
    if (goes_down) {
        return add_folder(listing, path, folder->depth + 1);
    }
    listing->names[listing->name_count++] = path;
    return 0;
}

// A folder's answer has come: `call` has its entries.
static void on_answer(struct cg_mds_call *call, int result) {
    struct listing *listing = CG_CONTAINER_OF(call, struct listing, call);
    const struct folder *folder = &listing->asked;
    if (result == -EACCES && folder->depth == 0) {
        cg_log(CG_LOG_ERROR, "cannot list the volumes: access denied: %s", call->last_text);
    }
    result = result != 0 ? result : cg_mds_status_errno(call->status);
    if (result == -EACCES && folder->depth > 0) {
        result = 0; // another owner's: nothing in it could be opened
        call->next[0] = '\0';
    }
    for (uint32_t i = 0; result == 0 && i < call->entry_count; i++) {
        if (listing->name_count < NAMES_MAX) {
            result = take_entry(listing, folder, &call->entries[i]);
        }
    }
    cg_mds_call_free(call);
    listing->result = result;
    if (result == 0 && call->next[0] != '\0' && listing->name_count < NAMES_MAX) {
        memcpy(listing->after, call->next, sizeof(listing->after));
        ask(listing, listing->after);
        return;
    }
    free(listing->asked.path);
    ask_next(listing);
}

static int by_name(const void *a, const void *b) {
    return strcmp(*(char *const *)a, *(char *const *)b);
}

static void finish(struct listing *listing) {
    while (listing->folder_count > 0) {
        free(listing->folders[--listing->folder_count].path);
    }
    free(listing->folders);
    if (listing->result != 0) {
        cg_volume_names_free(listing->names, listing->name_count);
        listing->names = NULL;
        listing->name_count = 0;
    } else {
        qsort((void *)listing->names, listing->name_count, sizeof(char *), by_name);
    }
    listing->done(listing->user, listing->result, listing->names, listing->name_count);
    free(listing);
}

static void ask_next(struct listing *listing) {
    if (listing->result != 0 || listing->folder_count == 0) {
        finish(listing);
        return;
    }
    listing->asked = listing->folders[--listing->folder_count];
    ask(listing, NULL);
}

static void begin(struct cg_task *task) {
    ask_next(CG_CONTAINER_OF(task, struct listing, task));
}

// `done` comes once, on the driver, if this returns 0.
static int start(struct cg_client *client, cg_names_done *done, void *user) {
    struct listing *listing = calloc(1, sizeof(*listing));
    if (listing == NULL) {
        return -ENOMEM;
    }
    *listing = (struct listing){
        .task.run = begin,
        .client = client,
        .call = {.mds = &client->mds, .op = CG_MDS_LIST, .done = on_answer},
        .names = calloc(NAMES_MAX, sizeof(char *)),
        .done = done,
        .user = user,
    };
    char *root = strdup("/");
    if (listing->names == NULL || root == NULL || add_folder(listing, root, 0) != 0) {
        free((void *)listing->names);
        free(listing);
        return -ENOMEM;
    }
    cg_client_post(client, &listing->task);
    return 0;
}

CG_API void cg_volume_names_free(char **names, unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        free(names[i]);
    }
    free((void *)names);
}

CG_API int cg_volume_names_start(struct cg_client *client, cg_names_done *done, void *user) {
    return client->mode == CG_CLIENT_FOREIGN_LOOP ? start(client, done, user) : -ENOTSUP;
}

struct blocking_names {
    struct cg_client *client;
    struct cg_waiter waiter;
    int result;
    char **names;
    unsigned count;
};

static void blocking_names_done(void *user, int result, char **names, unsigned count) {
    struct blocking_names *blocking = user;
    blocking->result = result;
    blocking->names = names;
    blocking->count = count;
    cg_waiter_done(blocking->client, &blocking->waiter);
}

CG_API int cg_volume_names(struct cg_client *client, char ***names, unsigned *count) {
    struct blocking_names blocking = {.client = client};
    cg_waiter_init(&blocking.waiter);
    int result = start(client, blocking_names_done, &blocking);
    if (result != 0) {
        return result;
    }
    cg_client_wait(client, &blocking.waiter);
    if (blocking.result == 0) {
        *names = blocking.names;
        *count = blocking.count;
    }
    return blocking.result;
}
