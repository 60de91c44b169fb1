// SPDX-License-Identifier: BSD-3-Clause
//
// A long read begins at a replica on this machine, if its copyset has one (decision 118). The
// request then goes to the leader as usual, and says which data the client holds already. The
// leader leaves the data out if it is current.
#include <stdlib.h>
#include <string.h>

#include "volume/chunks/local/local.h"
#include "volume/chunks/requests/requests.h"

// A replica that takes longer than this is left alone for SLOW_NS.
#define WAIT_NS (250 * CG_NS_PER_MS)
#define SLOW_NS (10 * CG_NS_PER_S)
// After the leader has sent data that the client had read already.
#define BEHIND_NS (200 * CG_NS_PER_MS)

struct replica_read {
    struct cg_local_wish wish;
    struct cg_timer timer; // while the chunkserver is asked
    struct vol_request *request;
    void (*send)(struct vol_request *request);
    struct vol_server *server;
    struct cg_local_door *door;
    struct cg_local_ask ask;
    const struct cg_local_slot *slot; // valid until on_read() returns
    uint64_t version;
    uint64_t began_ns;
    uint64_t until_ns;
};

static void copy_out(const struct cg_rpc_call *call, const uint8_t *data) {
    for (int i = 0; i < call->receive_iovcnt; i++) {
        memcpy(call->receive_iov[i].iov_base, data, call->receive_iov[i].iov_len);
        data += call->receive_iov[i].iov_len;
    }
}

// `data` is NULL if the replica has given none.
static void go_on(void *user, struct cg_buffer *data) {
    struct replica_read *read = user;
    struct vol_request *request = read->request;
    uint64_t now = cg_reactor_now(request->volume->reactor);
    if (data != NULL) {
        // Not yet for the caller's memory, into which the channel may receive any reply's bytes.
        request->held_data = cg_buffer_ref(data);
        request->held = read->wish.held;
    } else if (now - read->began_ns >= WAIT_NS) {
        read->server->slow_until_ns = now + SLOW_NS;
    }
    read->send(request);
    free(read);
}

// The leader would never notice a follower's damage. A write that has overtaken the read is none.
static void on_read(void *user, struct cg_buffer *data) {
    struct replica_read *read = user;
    bool in_time = cg_reactor_now(read->request->volume->reactor) < read->until_ns;
    if (data == NULL && in_time && atomic_load(&read->slot->version) == read->version) {
        cg_local_suspect(read->door, read->ask);
    }
    go_on(read, data);
}

static void on_timer(struct cg_timer *timer) {
    struct replica_read *read = CG_CONTAINER_OF(timer, struct replica_read, timer);
    cg_local_unwish(read->door, &read->wish);
    go_on(read, NULL);
}

static void on_answer(struct cg_local_wish *wish, struct cg_local_pending *pending) {
    struct replica_read *read = CG_CONTAINER_OF(wish, struct replica_read, wish);
    struct cg_volume *volume = read->request->volume;
    if (pending != NULL && vol_disk_start(volume, pending, read->until_ns, on_read, read)) {
        read->slot = pending->slot;
        read->version = pending->version;
        cg_timer_disarm(&read->timer);
    } else {
        vol_timer_expire(volume, &read->timer); // no IO may complete inside the door's code
    }
}

// Returns false if no usable replica is on this machine.
static bool find_replica(struct replica_read *read) {
    const struct vol_copyset *copyset = read->request->copyset;
    for (unsigned i = 0; i < copyset->peer_count; i++) {
        read->server = copyset->peers[i].server;
        if (read->server != NULL && read->began_ns >= read->server->slow_until_ns) {
            read->door = cg_local_door_get(read->request->volume->local, read->server->address);
            if (read->door != NULL && cg_local_door_is_open(read->door)) {
                return true;
            }
        }
    }
    return false;
}

bool vol_replica_read(struct vol_request *request, void (*send)(struct vol_request *request)) {
    struct cg_volume *volume = request->volume;
    const struct vol_copyset *copyset = request->copyset;
    if (request->length < CG_LOCAL_LONG || volume->local == NULL || copyset->peer_count < 2 ||
        (request->chunk_offset | request->length) % VOL_BLOCK != 0) {
        return false;
    }
    uint64_t now = cg_reactor_now(volume->reactor), deadline = request->transfer->deadline_ns;
    struct replica_read found = {
        .wish = {.done = on_answer},
        .request = request,
        .send = send,
        .began_ns = now,
        .until_ns = now + WAIT_NS,
    };
    if (now < copyset->behind_until_ns || deadline < now + 2 * WAIT_NS || !find_replica(&found)) {
        return false;
    }
    struct replica_read *read = malloc(sizeof(*read));
    if (read == NULL) {
        return false;
    }
    *read = found;
    read->timer.fire = on_timer;
    read->ask = (struct cg_local_ask){
        .pool = copyset->pool,
        .copyset = copyset->id,
        .chunk_id = request->chunk_id,
        .first = (uint16_t)(request->chunk_offset / VOL_BLOCK),
        .count = (uint16_t)(request->length / VOL_BLOCK),
    };
    if (cg_timer_arm(volume->reactor, &read->timer, read->until_ns) != 0 ||
        !cg_local_wish(read->door, read->ask, &read->wish)) {
        cg_timer_disarm(&read->timer);
        free(read);
        return false;
    }
    return true;
}

bool vol_replica_read_ended(struct vol_request *request, const struct vol_reply *reply) {
    if (request->held_data == NULL) {
        return false;
    }
    if (reply->unchanged) {
        copy_out(&request->call, request->held_data->data);
        vol_local_count(request->volume);
    } else {
        request->copyset->behind_until_ns = cg_reactor_now(request->volume->reactor) + BEHIND_NS;
    }
    return reply->unchanged;
}
