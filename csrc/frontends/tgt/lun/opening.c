// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/lun/opening.h"

#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "frontends/tgt/lun/client.h"
#include "frontends/tgt/lun/lun.h"

#define MOMENT_NS    (300 * CG_NS_PER_MS)
#define UNCLAIMED_NS (60 * CG_NS_PER_S)
#define ERROR_SIZE   512U

struct opening {
    struct cg_list node;
    struct bs_client *client;
    char *name;
    unsigned flags;
    uint64_t wanted_ns; // when somebody last asked for it
    bool ended;
    int result;
    struct cg_volume *volume;
    char error[ERROR_SIZE];
};

static struct cg_list openings = {&openings, &openings};

static void forget(struct opening *opening) {
    cg_list_remove(&opening->node);
    free(opening->name);
    free(opening);
}

static void on_opened(void *user, int result, struct cg_volume *volume, const char *error) {
    struct opening *opening = user;
    opening->ended = true;
    opening->result = result;
    opening->volume = volume;
    snprintf(opening->error, sizeof(opening->error), "%s", error);
}

static struct opening *find(const struct bs_lun *lun, unsigned flags) {
    CG_LIST_FOREACH (node, &openings) {
        struct opening *opening = CG_CONTAINER_OF(node, struct opening, node);
        if (opening->client == lun->client && opening->flags == flags &&
            strcmp(opening->name, lun->name) == 0) {
            return opening;
        }
    }
    return NULL;
}

static int begin(struct bs_lun *lun, const struct cg_volume_options *options,
                 struct opening **out) {
    struct opening *opening = calloc(1, sizeof(*opening));
    char *name = strdup(lun->name);
    if (opening == NULL || name == NULL) {
        free(opening);
        free(name);
        return -ENOMEM;
    }
    opening->client = lun->client;
    opening->name = name;
    opening->flags = options->flags;
    cg_list_push_back(&openings, &opening->node);
    int result = cg_volume_open_start(bs_client_core(lun->client), options, on_opened, opening);
    if (result != 0) {
        forget(opening);
        return result;
    }
    *out = opening;
    return 0;
}

static void drive(struct bs_lun *lun, const struct opening *opening, uint64_t until) {
    struct cg_client *core = bs_client_core(lun->client);
    while (!opening->ended && cg_now_ns() < until) {
        struct pollfd descriptor = {.fd = cg_client_fd(core), .events = POLLIN};
        if (cg_client_progress(core) < 0) {
            return; // as at every later call, the module logs it
        }
        (void)poll(&descriptor, 1, 10);
    }
}

int bs_opening_wait(struct bs_lun *lun, struct cg_volume **out, char *error, size_t error_size) {
    const struct bs_options *given = &lun->options;
    // Whoever stands by must not take the volume from the active gateway.
    struct cg_volume_options options =
        bs_lun_volume_options(lun, !given->read_only && !given->standby);
    struct opening *opening = find(lun, options.flags);
    if (opening == NULL) {
        int result = begin(lun, &options, &opening);
        if (result != 0) {
            snprintf(error, error_size, "%s", strerror(-result));
            return result;
        }
    }
    opening->wanted_ns = cg_now_ns();
    drive(lun, opening,
          bs_lun_others_would_wait(lun) ? opening->wanted_ns + MOMENT_NS : UINT64_MAX);
    if (!opening->ended) {
        snprintf(error, error_size, "it is still being opened: the cluster has not responded yet");
        return -EINPROGRESS;
    }
    int result = opening->result;
    *out = opening->volume;
    snprintf(error, error_size, "%s", opening->error);
    forget(opening);
    return result;
}

static void let_go(struct opening *opening) {
    if (!opening->ended) {
        cg_volume_open_cancel(bs_client_core(opening->client), opening);
    }
    bs_lun_let_go(opening->volume);
    forget(opening);
}

void bs_openings_expire(const struct bs_client *client) {
    CG_LIST_FOREACH_SAFE (node, following, &openings) {
        struct opening *opening = CG_CONTAINER_OF(node, struct opening, node);
        if (client != NULL ? opening->client == client
                           : cg_now_ns() - opening->wanted_ns > UNCLAIMED_NS) {
            let_go(opening);
        }
    }
}
