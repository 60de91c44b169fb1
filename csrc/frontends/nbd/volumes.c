// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbd/volumes.h"

#include <assert.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "base/limit.h"
#include "base/log.h"
#include "base/reactor.h"
#include "volume/claim.h"

#define INFLIGHT_MAX    128U // of a volume; the core would refuse more
#define OPEN_TIMEOUT_MS 10000U
#define AGAIN_NS        CG_NS_PER_S

// Opens, opens anew, closes or frees the volume: whatever its visits want next.
static void go_on(struct nbd_volume *volume);

static struct nbd_visit *visit_at(struct cg_list *node) {
    return CG_CONTAINER_OF(node, struct nbd_visit, node);
}

static void answer_all(struct nbd_volume *volume, struct cg_list *visits, int result,
                       const char *reason) {
    struct cg_list *node;
    while ((node = cg_list_pop_front(visits)) != NULL) {
        struct nbd_visit *visit = visit_at(node);
        visit->admitted = result == 0;
        volume->visitors += result == 0;
        if (!visit->inherited) {
            visit->position = volume->position;
        }
        if (result != 0) {
            visit->volume = NULL;
        }
        visit->answer(visit, result, reason);
    }
}

static void forget(struct nbd_volume *volume) {
    struct nbd_volumes *volumes = volume->volumes;
    cg_list_remove(&volume->node);
    volumes->count--;
    free(volume->session);
    free(volume->name);
    free(volume);
    if (volumes->count == 0 && volumes->emptied != NULL) {
        volumes->emptied(volumes);
    }
}

// ---- Opening and closing

static void on_event(void *user, struct cg_volume *handle, enum cg_event event) {
    struct nbd_volume *volume = user;
    (void)handle;
    volume->fenced |= event == CG_EVENT_FENCED;
}

static void open_volume(struct nbd_volume *volume);
static void on_opened(void *user, int result, struct cg_volume *handle, const char *error);

static void on_again(struct cg_timer *timer) {
    struct nbd_volume *volume = CG_CONTAINER_OF(timer, struct nbd_volume, again);
    if (volume->volumes->abandoning) {
        on_opened(volume, -ESHUTDOWN, NULL, "the server is shutting down");
    } else {
        open_volume(volume);
    }
}

// Whether it is known to be over with the session. All else may pass: a metadata server that cannot
// write, clocks that disagree.
static bool is_over(int result) {
    return result == -ESTALE || result == -ENOENT || result == -EINVAL || result == -ENOTSUP;
}

static bool try_again_later(struct nbd_volume *volume, const char *error) {
    struct cg_reactor *reactor = volume->volumes->reactor;
    if (!volume->told) {
        volume->told = true;
        cg_log(CG_LOG_WARNING, "cannot resume volume %s yet, so its clients must wait: %s",
               volume->name, error);
    }
    volume->again.fire = on_again;
    return cg_timer_arm(reactor, &volume->again, cg_reactor_now(reactor) + AGAIN_NS) == 0;
}

// Its clients were told that they are connected: they wait for the store as they would for an IO.
// True: it is tried again, or known to be lost.
static bool inherited(struct nbd_volume *volume, int result, const char *error) {
    if (volume->session == NULL || result == 0 || volume->volumes->abandoning) {
        free(volume->session);
        volume->session = NULL;
        return false;
    }
    if (result == -ETIMEDOUT) {
        open_volume(volume);
        return true;
    }
    if (!is_over(result) && try_again_later(volume, error)) {
        return true;
    }
    cg_log(CG_LOG_ERROR, "cannot resume volume %s: %s", volume->name, error);
    free(volume->session);
    volume->session = NULL;
    volume->busy = false;
    volume->lost = volume->fenced = true;
    answer_all(volume, &volume->asked, 0, NULL);
    go_on(volume);
    return true;
}

static void on_opened(void *user, int result, struct cg_volume *handle, const char *error) {
    struct nbd_volume *volume = user;
    char reason[640];
    if (inherited(volume, result, error)) {
        return;
    }
    volume->busy = false;
    volume->handle = handle;
    if (result != 0) {
        snprintf(reason, sizeof(reason), "cannot open volume %s (mds=%s): %s", volume->name,
                 volume->volumes->mds, error[0] != '\0' ? error : strerror(-result));
        cg_log(CG_LOG_ERROR, "%s", reason);
    }
    answer_all(volume, &volume->asked, result, reason);
    go_on(volume);
}

static void open_volume(struct nbd_volume *volume) {
    const struct nbd_volumes *volumes = volume->volumes;
    struct cg_volume_options options = {
        .struct_size = sizeof(options),
        .path = volume->name,
        .flags = volumes->flags,
        .inflight_max = INFLIGHT_MAX,
        .io_timeout_ms = volumes->timeout_ms,
        // A deadline shorter than the usual one holds for opening too.
        .open_timeout_ms = volumes->timeout_ms < OPEN_TIMEOUT_MS ? volumes->timeout_ms : 0,
        .on_event = on_event,
        .event_user = volume,
    };
    volume->fenced = false;
    volume->position = 0;
    int result =
        volume->session != NULL
            ? cg_volume_resume_start(volumes->client, &options, volume->session, on_opened, volume)
            : cg_volume_open_start(volumes->client, &options, on_opened, volume);
    if (result != 0) {
        on_opened(volume, result, NULL, "");
    }
}

static void on_reopened(void *user, int result) {
    struct nbd_volume *volume = user;
    char reason[512];
    volume->busy = false;
    if (result == -ESTALE || (result == 0 && volume->fenced)) {
        volume->fenced = true;
        cg_list_splice_back(&volume->waiting, &volume->asked);
    } else if (result != 0) {
        snprintf(reason, sizeof(reason), "cannot reopen volume %s: %s", volume->name,
                 strerror(-result));
        cg_log(CG_LOG_ERROR, "%s", reason);
    }
    answer_all(volume, &volume->asked, result, reason);
    go_on(volume);
}

static void refuse_fenced(struct nbd_volume *volume) {
    // Joining would take the volume back under connections that were told it is lost.
    char reason[512];
    snprintf(reason, sizeof(reason),
             "volume %s was taken over by another client: close all connections to it, then "
             "reconnect to take it back",
             volume->name);
    cg_log(CG_LOG_ERROR, "%s", reason);
    answer_all(volume, &volume->waiting, -ESTALE, reason);
}

static void on_closed(void *user) {
    struct nbd_volume *volume = user;
    volume->busy = false;
    volume->handle = NULL;
    volume->abandoned = false;
    go_on(volume);
}

static void close_volume(struct nbd_volume *volume) {
    bool abandon = volume->volumes->abandoning || volume->abandoned;
    assert(abandon || volume->inflight == 0);
    int result = abandon ? cg_volume_abandon(volume->handle, on_closed, volume)
                 : volume->volumes->leaving
                     ? cg_volume_leave_start(volume->handle, on_closed, volume)
                     : cg_volume_close_start(volume->handle, on_closed, volume);
    assert(result == 0);
    (void)result;
}

static void go_on(struct nbd_volume *volume) {
    bool wanted = !cg_list_empty(&volume->waiting);
    if (volume->busy) {
        return;
    }
    if (volume->volumes->abandoning && volume->handle != NULL) {
        volume->busy = true;
        close_volume(volume);
        return;
    }
    if (volume->fenced && volume->visitors > 0) {
        if (wanted) {
            refuse_fenced(volume);
        }
        return;
    }
    if (volume->leaving > 0 || (!wanted && volume->visitors > 0)) {
        return;
    }
    if (!wanted && volume->handle == NULL) {
        forget(volume);
        return;
    }
    volume->busy = true;
    if (volume->visitors == 0 && volume->handle != NULL) {
        close_volume(volume); // also when the next visitor waits: as if it had come later
        return;
    }
    cg_list_splice_back(&volume->asked, &volume->waiting);
    if (volume->handle == NULL) {
        open_volume(volume);
    } else if (cg_volume_join_start(volume->handle, &volume->position, on_reopened, volume) != 0) {
        on_reopened(volume, -ENOMEM);
    }
}

// ---- Visits

static struct nbd_volume *find(struct nbd_volumes *volumes, const char *name) {
    CG_LIST_FOREACH (node, &volumes->all) {
        struct nbd_volume *volume = CG_CONTAINER_OF(node, struct nbd_volume, node);
        if (strcmp(volume->name, name) == 0) {
            return volume;
        }
    }
    return NULL;
}

static struct nbd_volume *add(struct nbd_volumes *volumes, const char *name) {
    struct nbd_volume *volume = calloc(1, sizeof(*volume));
    char *copy = strdup(name);
    if (volume == NULL || copy == NULL || volumes->count >= NBD_VOLUMES_MAX) {
        free(copy);
        free(volume);
        return NULL;
    }
    volume->volumes = volumes;
    volume->name = copy;
    volume->inflight_max = cg_limit(0, INFLIGHT_MAX, 1);
    cg_list_init(&volume->waiting);
    cg_list_init(&volume->asked);
    cg_list_init(&volume->queries);
    cg_list_init(&volume->queue);
    cg_list_init(&volume->mds_queue);
    cg_list_push_back(&volumes->all, &volume->node);
    volumes->count++;
    return volume;
}

void nbd_visit_begin(struct nbd_volumes *volumes, const char *name, struct nbd_visit *visit) {
    assert(visit->volume == NULL);
    name += strspn(name, "/");
    struct nbd_volume *volume = find(volumes, name);
    if (volume == NULL) {
        volume = add(volumes, name);
    }
    if (volume == NULL) {
        visit->answer(visit, -ENOMEM, "too many open volumes, or out of memory");
        return;
    }
    visit->volume = volume;
    visit->admitted = false;
    cg_list_init(&visit->node);
    if (visit->inherited && (volume->busy || volume->handle != NULL || volume->lost)) {
        // It was here before; the volume must not count as opened anew for it.
        cg_list_push_back(&volume->asked, &visit->node);
        if (!volume->busy) {
            answer_all(volume, &volume->asked, 0, NULL);
        }
        return;
    }
    cg_list_push_back(&volume->waiting, &visit->node);
    go_on(volume);
}

void nbd_visit_leave(struct nbd_visit *visit) {
    if (visit->volume != NULL && visit->admitted && !visit->leaving) {
        visit->leaving = true;
        visit->volume->leaving++;
    }
}

void nbd_visit_set_querying(struct nbd_visit *visit, bool querying) {
    struct nbd_volume *volume = visit->volume;
    assert(volume != NULL && visit->admitted);
    if (querying && !visit->querying) {
        cg_list_push_back(&volume->queries, &visit->node);
        volume->query_count++;
    } else if (!querying && visit->querying) {
        cg_list_remove(&visit->node);
        volume->query_count--;
    }
    visit->querying = querying;
}

static void remove_visitor(struct nbd_visit *visit) {
    struct nbd_volume *volume = visit->volume;
    nbd_visit_set_querying(visit, false);
    volume->visitors--;
    volume->leaving -= visit->leaving;
    visit->leaving = false;
    visit->volume = NULL;
}

void nbd_visit_end(struct nbd_visit *visit) {
    struct nbd_volume *volume = visit->volume;
    if (volume == NULL) {
        return;
    }
    if (!visit->admitted) {
        visit->volume = NULL;
        cg_list_remove(&visit->node);
        return; // the answer to who asked comes all the same, and goes on
    }
    bool only_queries_remain = !visit->querying && volume->visitors == volume->query_count + 1;
    remove_visitor(visit);
    while (only_queries_remain && volume->query_count > 0) {
        remove_visitor(visit_at(volume->queries.next));
    }
    go_on(volume);
}

void nbd_volumes_inherited(struct nbd_volumes *volumes) {
    CG_LIST_FOREACH_SAFE (node, next, &volumes->all) {
        go_on(CG_CONTAINER_OF(node, struct nbd_volume, node));
    }
}

void nbd_volumes_lift_limits(struct nbd_volumes *volumes) {
    CG_LIST_FOREACH (node, &volumes->all) {
        struct nbd_volume *volume = CG_CONTAINER_OF(node, struct nbd_volume, node);
        if (volume->handle != NULL) {
            cg_volume_lift_limits(volume->handle);
        }
    }
}

void nbd_volumes_stay(struct nbd_volumes *volumes) {
    CG_LIST_FOREACH (node, &volumes->all) {
        struct nbd_volume *volume = CG_CONTAINER_OF(node, struct nbd_volume, node);
        if (volume->handle != NULL) {
            cg_volume_stay(volume->handle);
        }
    }
}

int nbd_volume_inherit(struct nbd_volumes *volumes, const char *name,
                       const struct cg_volume_session *session) {
    struct nbd_volume *volume = add(volumes, name);
    if (volume == NULL) {
        return -ENOMEM;
    }
    volume->lost = volume->fenced = session == NULL;
    if (session != NULL) {
        volume->session = malloc(sizeof(*session));
        if (volume->session == NULL) {
            forget(volume);
            return -ENOMEM;
        }
        *volume->session = *session;
    }
    return 0;
}

struct nbd_export_info nbd_volume_info(const struct nbd_volume *volume,
                                       const struct nbd_terms *terms) {
    struct cg_volume_info info;
    if (volume->lost) {
        return (struct nbd_export_info){.size = INT64_MAX, .name = volume->name};
    }
    cg_volume_info(volume->handle, &info);
    return (struct nbd_export_info){
        .size = info.size,
        .block_size = info.block_size,
        .flags =
            nbd_export_flags(info.read_only || terms->read_only, info.native, terms->structured),
        .name = volume->name,
        .seen = cg_volume_seen(volume->handle),
    };
}

int nbd_volume_reconnect(struct nbd_volume *volume, const struct cg_volume_seen *seen) {
    if (seen->opening == 0) {
        return 0; // it is new here
    }
    return volume->lost ? -ESTALE : cg_volume_reconnect(volume->handle, seen);
}

uint64_t nbd_volume_snapshot(const struct nbd_volume *volume) {
    struct cg_volume_info info = {0};
    if (!volume->lost) {
        cg_volume_info(volume->handle, &info);
    }
    return info.suspect ? 0 : info.snapshot;
}

// ---- IO

static void submit(struct nbd_volume *volume, struct nbd_io *io) {
    volume->inflight++;
    cg_submit(volume->handle, &io->io);
}

// IO that needs the MDS gets only a part of the core's slots, because it may keep them for long.
static void submit_or_queue(struct nbd_volume *volume, struct nbd_io *io) {
    io->needs_mds =
        volume->inflight >= volume->inflight_max / 4 && cg_io_needs_mds(volume->handle, &io->io);
    if (io->needs_mds && volume->mds_inflight > volume->inflight_max / 2) {
        cg_list_push_back(&volume->mds_queue, &io->node);
        return;
    }
    volume->mds_inflight += io->needs_mds;
    if (volume->inflight >= volume->inflight_max) {
        cg_list_push_back(&volume->queue, &io->node);
    } else {
        submit(volume, io);
    }
}

static void submit_queued(struct nbd_volume *volume) {
    if (!cg_list_empty(&volume->queue)) {
        submit(volume, CG_CONTAINER_OF(cg_list_pop_front(&volume->queue), struct nbd_io, node));
    }
    while (!cg_list_empty(&volume->mds_queue) && volume->mds_inflight <= volume->inflight_max / 2) {
        struct cg_list *node = cg_list_pop_front(&volume->mds_queue);
        submit_or_queue(volume, CG_CONTAINER_OF(node, struct nbd_io, node));
    }
}

static void drop_queue(struct nbd_volume *volume) {
    struct cg_list dropped;
    cg_list_init(&dropped);
    cg_list_splice_back(&dropped, &volume->queue);
    cg_list_splice_back(&dropped, &volume->mds_queue);
    struct cg_list *node;
    while ((node = cg_list_pop_front(&dropped)) != NULL) {
        struct nbd_io *io = CG_CONTAINER_OF(node, struct nbd_io, node);
        io->io.result = -ESHUTDOWN;
        io->done(io);
    }
}

static void on_done(struct cg_io *public) {
    struct nbd_io *io = CG_CONTAINER_OF(public, struct nbd_io, io);
    struct nbd_volume *volume = io->volume;
    volume->inflight--;
    volume->mds_inflight -= io->needs_mds;
    volume->deserted_s = 0;
    // Fast zero that would not be fast is no failure: the client wants to know.
    if (public->result != 0 && public->result != -ENOTSUP) {
        volume->fenced |= public->result == -ESTALE;
        cg_failures_log(&volume->failures, cg_reactor_now(volume->volumes->reactor), volume->name,
                        public);
    }
    if (volume->volumes->abandoning || volume->abandoned) {
        // The core waits for what it has, and for nothing that comes now.
        drop_queue(volume);
    } else {
        submit_queued(volume);
    }
    io->done(io); // its visit may end
}

static void claim(const struct nbd_visit *visit, const struct nbd_io *io) {
    if (nbd_io_changes(io)) {
        cg_volume_claim(visit->volume->handle, visit->position);
    }
}

bool nbd_volume_is_limited(const struct nbd_volume *volume) {
    return !volume->lost &&
           (cg_volume_is_limited(volume->handle) || cg_client_mds_is_down(volume->volumes->client));
}

void nbd_visit_admit(const struct nbd_visit *visit, struct nbd_io *io) {
    assert(visit->volume->handle != NULL && !visit->querying);
    claim(visit, io);
    cg_volume_admit(visit->volume->handle, &io->io);
}

void nbd_visit_submit(const struct nbd_visit *visit, struct nbd_io *io) {
    struct nbd_volume *volume = visit->volume;
    assert(volume->visitors > 0 && !visit->querying);
    io->volume = volume;
    if (volume->lost) {
        io->io.result = -ESHUTDOWN;
        io->done(io);
        return;
    }
    assert(volume->handle != NULL);
    claim(visit, io);
    io->io.done = on_done;
    cg_list_init(&io->node);
    submit_or_queue(volume, io);
}

void nbd_volume_abandon(struct nbd_volume *volume) {
    assert(volume->handle != NULL && !volume->busy);
    volume->busy = volume->abandoned = true;
    close_volume(volume);
}

void nbd_volumes_abandon(struct nbd_volumes *volumes) {
    volumes->abandoning = true;
    CG_LIST_FOREACH_SAFE (node, next, &volumes->all) {
        go_on(CG_CONTAINER_OF(node, struct nbd_volume, node));
    }
}
