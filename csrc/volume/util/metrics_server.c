// SPDX-License-Identifier: BSD-3-Clause
//
// Serves the process's metrics, on a thread of its own: whoever asks for them holds up no IO.
#include <errno.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>

#include "base/log.h"
#include "base/reactor.h"
#include "copygate.h"
#include "rpc/server.h"
#include "volume/util/metrics.h"

#define WHERE           "COPYGATE_METRICS"
#define CONNECTIONS_MAX 16U

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static unsigned clients;
static struct cg_reactor *reactor; // NULL: not served
static struct cg_server *server;
static pthread_t thread;

static char *answer(void *context) {
    (void)context;
    return cg_metrics();
}

static int listen_at(const char *address) {
    const struct cg_reactor_options options = {.backend = CG_REACTOR_EPOLL};
    const struct cg_server_options server_options = {
        .connections_max = CONNECTIONS_MAX,
        .metrics = answer,
    };
    struct cg_endpoint endpoint;
    int result = cg_endpoint_parse(address, &endpoint);
    if (result == 0) {
        result = cg_reactor_create(&options, &reactor);
    }
    if (result != 0) {
        reactor = NULL;
        return result;
    }
    result = cg_server_create(reactor, &server_options, &server);
    if (result == 0) {
        result = cg_server_listen(server, &endpoint, NULL);
    }
    return result;
}

static void *run(void *context) {
    (void)context;
    int result = cg_reactor_run(reactor);
    if (result != 0) {
        cg_log(CG_LOG_ERROR, "stopped serving metrics: %s", strerror(-result));
    }
    return NULL;
}

static int start_thread(void) {
    // The host program's signals are not ours to take.
    sigset_t signals;
    sigset_t old;
    sigfillset(&signals);
    pthread_sigmask(SIG_SETMASK, &signals, &old);
    int error = pthread_create(&thread, NULL, run, NULL);
    pthread_sigmask(SIG_SETMASK, &old, NULL);
    return -error;
}

static void end(void) {
    cg_server_destroy(server);
    server = NULL;
    if (reactor != NULL) {
        cg_reactor_destroy(reactor);
    }
    reactor = NULL;
}

const char *vol_metrics_address(void) {
    const char *address = getenv(WHERE);
    return address != NULL && address[0] != '\0' && strncmp(address, "unix:", 5) != 0 ? address
                                                                                      : NULL;
}

void vol_metrics_serve(void) {
    const char *address = getenv(WHERE);
    pthread_mutex_lock(&lock);
    clients++;
    if (reactor == NULL && address != NULL && address[0] != '\0') {
        int result = listen_at(address);
        if (result == 0) {
            result = start_thread();
        }
        if (result != 0) {
            cg_log(CG_LOG_ERROR, "cannot serve metrics at %s: %s", address, strerror(-result));
            end();
        }
    }
    pthread_mutex_unlock(&lock);
}

void vol_metrics_unserve(void) {
    pthread_mutex_lock(&lock);
    if (--clients == 0 && reactor != NULL) {
        cg_reactor_stop(reactor);
        pthread_join(thread, NULL);
        end();
    }
    pthread_mutex_unlock(&lock);
}
