// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbdkit_clients.h"

#include <errno.h>
#include <pthread.h>

#include "frontends/nbd/clients.h"
#include "frontends/nbdkit_peer.h"
#include "volume/home.h"

#define NBDKIT_API_VERSION 2
#include <nbdkit-plugin.h>

// The holder of the lock lends the record to the core's thread with cg_volume_call.
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct nbd_clients record;
static char record_path[PATH_MAX];
static bool running;

struct call {
    struct nbd_recorded *recorded;
    const char *name;
    char peer[NBD_PEER_SIZE];
    bool changes;
    int result;
};

static void record_save(void) {
    if (nbd_clients_begin_save(&record)) {
        nbd_clients_end_save(&record, nbd_clients_write(&record));
    }
}

void nbd_record_start(int listener) {
    if (listener >= 0) {
        nbd_clients_default_path(listener, record_path);
    }
    cg_list_init(&record.all);
    nbd_clients_start(&record, listener >= 0 ? record_path : NULL);
    running = true;
}

void nbd_record_stop(void) {
    pthread_mutex_lock(&lock);
    if (running) {
        record_save();
    }
    running = false;
    pthread_mutex_unlock(&lock);
}

static void record_run_enter(void *context) {
    struct call *call = context;
    struct nbd_recorded *recorded = call->recorded;
    if (!nbd_clients_can_record(recorded->volume)) {
        return;
    }
    recorded->client = nbd_clients_attach(&record, call->peer, call->name, recorded->volume);
    if (recorded->client != NULL) {
        nbd_client_return(&record, recorded->client, recorded->volume);
    } else {
        call->result = -1;
    }
}

int nbd_record_enter(struct nbd_recorded *recorded, const struct nbd_volume *volume) {
    struct call call = {.recorded = recorded, .name = volume->name};
    recorded->volume = volume->volume;
    pthread_mutex_lock(&lock);
    if (running) {
        nbd_clients_name_peer(&record, nbd_peer_socket(), nbd_peer_process(), call.peer);
        cg_volume_call(recorded->volume, record_run_enter, &call);
        record_save();
    }
    pthread_mutex_unlock(&lock);
    recorded->unchecked = recorded->client == NULL ? NBD_UNCHECKED_ALL : NBD_UNCHECKED_NONE;
    if (call.result != 0) {
        nbdkit_error("cannot open volume %s: out of memory", volume->name);
        nbdkit_set_error(ENOMEM);
    }
    return call.result;
}

static void record_run_check(void *context) {
    struct call *call = context;
    struct nbd_recorded *recorded = call->recorded;
    bool admitted = nbd_client_check(recorded->client, recorded->volume, call->changes);
    recorded->has_requested = true;
    recorded->unchecked = !admitted                      ? NBD_UNCHECKED_NONE
                          : recorded->client->unverified ? NBD_UNCHECKED_READS
                                                         : NBD_UNCHECKED_ALL;
    call->result = admitted ? 0 : -ECONNABORTED;
}

int nbd_record_check(struct nbd_recorded *recorded, bool changes) {
    struct call call = {.recorded = recorded, .changes = changes};
    pthread_mutex_lock(&lock);
    cg_volume_call(recorded->volume, record_run_check, &call);
    pthread_mutex_unlock(&lock);
    return call.result;
}

// nbdkit also opens and closes the plugin for a client that only queries the export.
static void record_run_leave(void *context) {
    struct nbd_recorded *recorded = context;
    (void)nbd_client_detach(&record, recorded->client, recorded->volume,
                            recorded->has_requested || recorded->was_reset,
                            recorded->was_reset ? NBD_RESET : NBD_CLOSED);
}

void nbd_record_leave(struct nbd_recorded *recorded) {
    pthread_mutex_lock(&lock);
    if (running && recorded->client != NULL) {
        cg_volume_call(recorded->volume, record_run_leave, recorded);
    }
    pthread_mutex_unlock(&lock);
}

void nbd_record_save(void) {
    pthread_mutex_lock(&lock);
    if (running) {
        record_save();
    }
    pthread_mutex_unlock(&lock);
}
