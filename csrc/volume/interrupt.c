// SPDX-License-Identifier: BSD-3-Clause
#include "volume/interrupt.h"

#include "volume/io/io.h"
#include "volume/loop/client.h"

#define CHECK_NS (50 * CG_NS_PER_MS)

static _Thread_local cg_wait_check *thread_check;

void cg_wait_check_set(cg_wait_check *check) {
    thread_check = check;
}

void vol_interrupt(struct cg_volume *volume) {
    if (volume->end.ios == 0) {
        return;
    }
    volume->end.ios++; // the interruption must not end halfway through
    cg_count(&volume->metrics.inflight, 1);
    volume->interrupted = true;
    vol_io_fail_all(volume);
    vol_io_delivered(volume);
}

struct stopping {
    struct cg_task task;
    struct cg_waiter waiter;
    struct cg_client *client;
    struct cg_volume *volume;
    struct cg_waiter *stopped; // NULL: no call in particular
    void (*stop)(struct cg_volume *volume);
};

static void run_stop(struct cg_task *task) {
    struct stopping *stopping = CG_CONTAINER_OF(task, struct stopping, task);
    if (stopping->stopped == NULL || atomic_load(&stopping->stopped->state) != CG_WAITER_DONE) {
        stopping->stop(stopping->volume);
    }
    cg_waiter_done(stopping->client, &stopping->waiter);
}

static void stop_on_driver(struct cg_client *client, struct cg_waiter *stopped,
                           void (*stop)(struct cg_volume *volume), struct cg_volume *volume) {
    struct stopping stopping = {
        .task.run = run_stop,
        .client = client,
        .volume = volume,
        .stopped = stopped,
        .stop = stop,
    };
    cg_waiter_init(&stopping.waiter);
    cg_client_post(client, &stopping.task);
    cg_client_wait(client, &stopping.waiter);
}

void cg_volume_interrupt(struct cg_volume *volume) {
    stop_on_driver(volume->client, NULL, vol_interrupt, volume);
}

void vol_wait(struct cg_client *client, struct cg_waiter *waiter,
              void (*stop)(struct cg_volume *volume), struct cg_volume *volume) {
    cg_wait_check *check = thread_check;
    if (check != NULL && client->mode == CG_CLIENT_OWN_THREAD) {
        uint64_t began_ns = cg_now_ns();
        uint64_t now_ns = began_ns;
        do {
            if (cg_client_wait_until(client, waiter, now_ns + CHECK_NS)) {
                return;
            }
            now_ns = cg_now_ns();
        } while (check((double)(now_ns - began_ns) / (double)CG_NS_PER_S) == 0);
        stop_on_driver(client, waiter, stop, volume);
    }
    cg_client_wait(client, waiter);
}
