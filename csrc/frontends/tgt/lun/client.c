// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/lun/client.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/timerfd.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "base/secret_file.h"
#include "frontends/tgt/lun/dispatch.h"
#include "frontends/tgt/lun/pursuit.h"
#include "frontends/tgt/lun/reach.h"
#include "frontends/tgt/lun/reset.h"
#include "frontends/tgt/lun/task_set.h"
#include "volume/settings.h"

#define PUT_OFF_MAX 16U
#define WATCH_NS    (100 * CG_NS_PER_MS)

struct bs_client {
    struct cg_list node;
    struct cg_list luns;
    struct cg_client *core;
    int fd;
    int timer;     // a timerfd
    bool watching; // it runs
    struct host_work *turn;
    unsigned submitted;  // commands, since the last turn
    unsigned put_off;    // turns in a row
    bool management_due; // tgtd has received a task management request
    char *mds;
    char *owner;
    char *password_file; // NULL: none
    char *identity;      // NULL: the core's default
};

static struct cg_list clients = {&clients, &clients};

struct cg_client *bs_client_core(struct bs_client *client) {
    return client->core;
}

static void log_line(void *context, int level, const char *line) {
    (void)context;
    if (level >= 3) {
        host_log_error("copygate: %s", line);
    } else if (level >= 1) {
        host_log_warning("copygate: %s", line);
    }
}

static void abort_marked(struct bs_client *client) {
    CG_LIST_FOREACH (node, &client->luns) {
        struct bs_lun *lun = CG_CONTAINER_OF(node, struct bs_lun, node);
        if (lun->opened) {
            bs_reset_unlink(lun);
            bs_task_set_abort_marked(lun);
        }
    }
}

void bs_clients_expect_management(const struct flow_management *request) {
    CG_LIST_FOREACH (node, &clients) {
        struct bs_client *client = CG_CONTAINER_OF(node, struct bs_client, node);
        abort_marked(client);
        CG_LIST_FOREACH (one, &client->luns) {
            bs_reset_expect(CG_CONTAINER_OF(one, struct bs_lun, node), request);
        }
        client->management_due = true;
        bs_client_kick(client);
    }
}

void bs_clients_session_changed(uint64_t logs_out) {
    CG_LIST_FOREACH (node, &clients) {
        struct bs_client *client = CG_CONTAINER_OF(node, struct bs_client, node);
        CG_LIST_FOREACH (one, &client->luns) {
            struct bs_lun *lun = CG_CONTAINER_OF(one, struct bs_lun, node);
            for (unsigned i = 0; lun->opened && bs_extensions[i] != NULL; i++) {
                if (bs_extensions[i]->session_changed != NULL) {
                    bs_extensions[i]->session_changed(lun, logs_out);
                }
            }
        }
        bs_client_kick(client);
    }
}

static void progress(struct bs_client *client) {
    if (client->management_due) {
        client->management_due = false;
        abort_marked(client);
    }
    client->submitted = 0;
    client->put_off = 0;
    host_work_cancel(client->turn);
    int handled = cg_client_progress(client->core);
    if (handled < 0) {
        host_log_error("copygate: the event loop failed: %s", strerror(-handled));
    }
    CG_LIST_FOREACH_SAFE (node, following, &client->luns) {
        struct bs_lun *lun = CG_CONTAINER_OF(node, struct bs_lun, node);
        if (!lun->opened) {
            continue;
        }
        bs_lun_refresh(lun);
        for (unsigned i = 0; bs_extensions[i] != NULL; i++) {
            if (bs_extensions[i]->progress != NULL) {
                bs_extensions[i]->progress(lun);
            }
        }
        bs_reset_advance(lun);
        bs_task_set_resume(lun);
        if (bs_reach_must_probe(lun)) {
            bs_client_watch(client);
        }
    }
}

static void set_timer(struct bs_client *client, bool on) {
    const struct timespec pause = {0, on ? WATCH_NS : 0};
    const struct itimerspec setting = {pause, pause};
    client->watching = timerfd_settime(client->timer, 0, &setting, NULL) == 0 && on;
}

void bs_client_watch(struct bs_client *client) {
    if (!client->watching) {
        set_timer(client, true);
    }
}

static void on_time(int fd, int events, void *data) {
    (void)events;
    struct bs_client *client = data;
    uint64_t count;
    if (read(fd, &count, sizeof(count)) != (ssize_t)sizeof(count)) {
        return; // it was set anew meanwhile
    }
    bool busy = false;
    CG_LIST_FOREACH_SAFE (node, following, &client->luns) {
        struct bs_lun *lun = CG_CONTAINER_OF(node, struct bs_lun, node);
        busy |= lun->opened && bs_reach_check(lun);
        busy |= lun->opened && bs_pursuit_check(lun);
        busy |= !cg_list_empty(&lun->resets) || lun->awaits_hosts;
        busy |= lun->volume == NULL && !lun->retired; // the open is retried
    }
    // A module that is not preloaded does not see requests arrive.
    client->management_due = true;
    if (!busy) {
        set_timer(client, false);
    }
    progress(client);
}

bool bs_client_serves_others(const struct bs_lun *lun) {
    CG_LIST_FOREACH (node, &lun->client->luns) {
        const struct bs_lun *other = CG_CONTAINER_OF(node, const struct bs_lun, node);
        if (other != lun && other->opened) {
            return true;
        }
    }
    return false;
}

struct bs_lun *bs_client_lun_of(const struct cg_volume *volume) {
    CG_LIST_FOREACH (client, &clients) {
        CG_LIST_FOREACH (node, &CG_CONTAINER_OF(client, struct bs_client, node)->luns) {
            struct bs_lun *lun = CG_CONTAINER_OF(node, struct bs_lun, node);
            if (lun->volume == volume) {
                return lun;
            }
        }
    }
    return NULL;
}

static void on_readable(int fd, int events, void *data) {
    (void)fd;
    (void)events;
    progress(data);
}

// tgtd takes one command of a connection in a round of its loop. While every round brings one, the
// core waits for the next, so that they leave in one message to the chunkserver.
static void on_turn(void *data) {
    struct bs_client *client = data;
    if (client->submitted > 0 && client->put_off < PUT_OFF_MAX) {
        client->submitted = 0;
        client->put_off++;
        (void)host_work_schedule(client->turn);
        return;
    }
    progress(client);
}

void bs_client_hurry(struct bs_client *client) {
    client->put_off = PUT_OFF_MAX;
}

void bs_client_kick(struct bs_client *client) {
    client->submitted++;
    if (host_work_schedule(client->turn)) {
        cg_client_will_progress(client->core);
    }
}

static int make_core(struct bs_client *client, char *error, size_t error_size) {
    char password[CG_SECRET_SIZE] = "";
    struct cg_client_options options = {
        .struct_size = sizeof(options),
        .mode = CG_CLIENT_FOREIGN_LOOP,
        .mds = client->mds,
        .owner = client->owner,
        .log = log_line,
        .identity = client->identity,
        .error = error,
        .error_size = error_size,
    };
    if (client->password_file != NULL) {
        int failure = cg_secret_read(client->password_file, password);
        if (failure != 0) {
            snprintf(error, error_size, "password-file=%s: %s", client->password_file,
                     cg_secret_strerror(failure));
            return failure;
        }
        options.root_password = password;
    } else if (strcmp(client->owner, "root") == 0) {
        options.root_password = getenv(CG_PASSWORD_VARIABLE);
    }
    int result = cg_client_create_as_given(&options, &client->core);
    explicit_bzero(password, sizeof(password));
    if (result == -EINVAL && strstr(error, "[,HOST:PORT") != NULL) { // tgtd splits at commas
        snprintf(error, error_size, "invalid mds=%s: use HOST:PORT, or several separated by |",
                 client->mds);
    }
    return result;
}

static int attach(struct bs_client *client, char *error, size_t error_size) {
    client->fd = cg_client_fd(client->core);
    client->timer = timerfd_create(CLOCK_MONOTONIC, TFD_CLOEXEC | TFD_NONBLOCK);
    bool watched = client->timer >= 0 && host_watch(client->timer, on_time, client);
    if (watched && !host_watch(client->fd, on_readable, client)) {
        host_unwatch(client->timer);
        watched = false;
    }
    if (!watched) {
        snprintf(error, error_size,
                 "cannot add the IO core's file descriptors to tgtd's event loop");
        if (client->timer >= 0) {
            close(client->timer);
        }
        cg_client_destroy(client->core);
        return -EIO;
    }
    return 0;
}

static void free_client(struct bs_client *client) {
    host_work_destroy(client->turn);
    free(client->mds);
    free(client->owner);
    free(client->password_file);
    free(client->identity);
    free(client);
}

static bool same(const char *a, const char *b) {
    return a == NULL || b == NULL ? a == b : strcmp(a, b) == 0;
}

static struct bs_client *find(const struct bs_options *options) {
    CG_LIST_FOREACH (node, &clients) {
        struct bs_client *client = CG_CONTAINER_OF(node, struct bs_client, node);
        if (same(client->mds, options->mds) && same(client->owner, options->owner) &&
            same(client->password_file, options->password_file) &&
            same(client->identity, options->identity)) {
            return client;
        }
    }
    return NULL;
}

static int make(const struct bs_options *options, struct bs_client **out, char *error,
                size_t error_size) {
    struct bs_client *client = calloc(1, sizeof(*client));
    if (client == NULL) {
        snprintf(error, error_size, "out of memory");
        return -ENOMEM;
    }
    cg_list_init(&client->luns);
    client->turn = host_work_create(on_turn, client);
    client->mds = strdup(options->mds);
    client->owner = strdup(options->owner);
    client->password_file = options->password_file != NULL ? strdup(options->password_file) : NULL;
    client->identity = options->identity != NULL ? strdup(options->identity) : NULL;
    int result = -ENOMEM;
    if (client->turn == NULL || client->mds == NULL || client->owner == NULL ||
        (options->password_file != NULL && client->password_file == NULL) ||
        (options->identity != NULL && client->identity == NULL)) {
        snprintf(error, error_size, "out of memory");
    } else {
        result = make_core(client, error, error_size);
    }
    if (result == 0) {
        result = attach(client, error, error_size);
    }
    if (result != 0) {
        free_client(client);
        return result;
    }
    cg_list_push_back(&clients, &client->node);
    *out = client;
    return 0;
}

int bs_client_join(struct bs_lun *lun, char *error, size_t error_size) {
    struct bs_client *client = find(&lun->options);
    if (client == NULL) {
        int result = make(&lun->options, &client, error, error_size);
        if (result != 0) {
            return result;
        }
    }
    lun->client = client;
    cg_list_push_back(&client->luns, &lun->node);
    return 0;
}

void bs_client_leave(struct bs_lun *lun) {
    struct bs_client *client = lun->client;
    if (client == NULL) {
        return;
    }
    lun->client = NULL;
    cg_list_remove(&lun->node);
    if (!cg_list_empty(&client->luns)) {
        return;
    }
    cg_list_remove(&client->node);
    host_unwatch(client->fd);
    host_unwatch(client->timer);
    close(client->timer);
    cg_client_destroy(client->core);
    free_client(client);
}
