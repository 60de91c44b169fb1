// SPDX-License-Identifier: BSD-3-Clause
//
// A disk may hang for a minute, while its firmware or a controller recovers, or take a hundred
// times as long as it used to, and no call fails. What this server leads would wait for it, though
// the others have it all. So they are to lead, if a majority has made durable what this disk is
// still writing. On disks that are all as slow nobody is ahead for long, and nothing is moved.
#include "base/clock.h"
#include "base/log.h"
#include "chunkserver/state.h"

#define CHECK_NS (500 * CG_NS_PER_MS)
#define HANGS_NS CG_NS_PER_S

// A write that takes so long while others are ahead counts against the disk; it is slow when it did
// in so many more checks than it did not.
#define SLOW_NS  (50 * CG_NS_PER_MS)
#define SLOW_MAX 8U

static bool others_are_ahead(struct cg_store *store) {
    for (uint32_t i = 0; i < cg_store_copyset_count(store); i++) {
        struct cg_copyset_log_status status;
        cg_copyset_log_status(cg_copyset_raft(cg_store_copyset_at(store, i)), &status);
        if (status.role == CG_RAFT_LEADER && status.commit_index > status.durable_index) {
            return true;
        }
    }
    return false;
}

static void tell_of_hanging(struct cg_chunkserver *server, uint64_t since_ns, uint64_t now_ns) {
    if (since_ns != 0 && server->disk_hangs_ns == 0) {
        cg_log(CG_LOG_WARNING, "slow disk: a log write has been pending for a second");
        server->disk_hangs_ns = since_ns;
    } else if (since_ns == 0 && server->disk_hangs_ns != 0) {
        cg_log(CG_LOG_INFO, "the disk responds again after %.1f s",
               (double)(now_ns - server->disk_hangs_ns) / CG_NS_PER_S);
        server->disk_hangs_ns = 0;
    }
}

// Whether what it has been writing for `waited_ns` is one time too many.
static bool is_slow(struct cg_chunkserver *server, uint64_t waited_ns) {
    if (waited_ns > SLOW_NS) {
        server->disk_slow++;
    } else {
        server->disk_slow -= server->disk_slow > 0;
    }
    if (server->disk_slow < SLOW_MAX) {
        return false;
    }
    server->disk_slow = 0;
    cg_log(CG_LOG_WARNING,
           "the disk is slower than those of the other replicas: transferring leadership");
    return true;
}

static void check(struct cg_timer *timer) {
    struct cg_chunkserver *server = CG_CONTAINER_OF(timer, struct cg_chunkserver, disk_check);
    uint64_t now = cg_reactor_now(server->reactor);
    uint64_t since = cg_store_logging_since(server->store);
    uint64_t waited = since != 0 ? now - since : 0;
    bool hangs = waited > HANGS_NS;
    tell_of_hanging(server, hangs && !cg_wal_blocked(server->store->wal) ? since : 0, now);
    bool ahead = waited > SLOW_NS && others_are_ahead(server->store);
    if (is_slow(server, ahead ? waited : 0) || (hangs && ahead)) {
        cg_hand_over_all(server);
    }
    cg_reopen_check(server);
    // At once: the place that this one had among the timers is free.
    (void)cg_timer_arm(server->reactor, timer, now + CHECK_NS);
}

int cg_watch_disk(struct cg_chunkserver *server) {
    server->disk_check.fire = check;
    return cg_timer_arm(server->reactor, &server->disk_check,
                        cg_reactor_now(server->reactor) + CHECK_NS);
}
