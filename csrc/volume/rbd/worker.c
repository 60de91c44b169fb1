// SPDX-License-Identifier: BSD-3-Clause
//
// The threads that make a volume's blocking calls to Ceph: one worker, and helpers that exist only
// while they have jobs.
#include <assert.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "volume/rbd/rbd.h"

void vol_rbd_unref(struct vol_rbd *rbd) {
    if (atomic_fetch_sub(&rbd->references, 1) == 1) {
        close(rbd->image.event_fd);
        vol_rbd_gate_free(rbd);
        pthread_cond_destroy(&rbd->wake);
        pthread_cond_destroy(&rbd->progress);
        pthread_mutex_destroy(&rbd->mutex);
        free(rbd);
    }
}

static void worker_run(struct vol_rbd *rbd, struct rbd_job *job) {
    uint64_t size;
    bool follows = rbd->image.watching && job != &rbd->disconnecting;
    int result = follows ? vol_rbd_refresh(&rbd->image, &size) : 0;
    job->result = result != 0 ? result : job->run(rbd, job);
    memcpy(job->error, rbd->image.error, sizeof(job->error));
}

// Under the mutex. A job without `done` is a helper's call.
static void job_finish(struct vol_rbd *rbd, struct rbd_job *job) {
    if (job->done == NULL) {
        job->busy = false;
        pthread_cond_broadcast(&rbd->progress);
    } else {
        cg_list_push_back(&rbd->finished, &job->node);
        eventfd_write(rbd->image.event_fd, 1);
    }
}

static void *worker_main(void *context) {
    struct vol_rbd *rbd = context;
    pthread_setname_np(pthread_self(), "cg-rbd");
    for (struct rbd_job *job = NULL; job != &rbd->disconnecting;) {
        struct cg_list *node;
        pthread_mutex_lock(&rbd->mutex);
        while ((node = cg_list_pop_front(&rbd->queued)) == NULL) {
            pthread_cond_wait(&rbd->wake, &rbd->mutex);
        }
        pthread_mutex_unlock(&rbd->mutex);
        job = CG_CONTAINER_OF(node, struct rbd_job, node);
        worker_run(rbd, job);
        pthread_mutex_lock(&rbd->mutex);
        job_finish(rbd, job);
        pthread_mutex_unlock(&rbd->mutex);
    }
    vol_rbd_unref(rbd);
    return NULL;
}

// The worker outlives the helpers, so they need no reference.
static void *helper_main(void *context) {
    struct vol_rbd *rbd = context;
    pthread_setname_np(pthread_self(), "cg-rbd-helper");
    struct cg_list *node;
    pthread_mutex_lock(&rbd->mutex);
    while (!rbd->stopping && (node = cg_list_pop_front(&rbd->queued_beside)) != NULL) {
        pthread_mutex_unlock(&rbd->mutex);
        struct rbd_job *job = CG_CONTAINER_OF(node, struct rbd_job, node);
        job->result = job->run(rbd, job);
        pthread_mutex_lock(&rbd->mutex);
        job_finish(rbd, job);
    }
    rbd->helpers--;
    pthread_cond_broadcast(&rbd->progress);
    pthread_mutex_unlock(&rbd->mutex);
    return NULL;
}

// Ceph's threads inherit the mask, and so leave signals to the host program.
static int thread_start(struct vol_rbd *rbd, void *(*function)(void *)) {
    pthread_t thread;
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int error = pthread_create(&thread, NULL, function, rbd);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    if (error == 0) {
        pthread_detach(thread);
    }
    return -error;
}

int vol_rbd_create(struct cg_volume *volume, const curve_mds_RbdLink *link, struct vol_rbd **out) {
    uint32_t count = volume->sending.inflight_max;
    struct vol_rbd *rbd = calloc(1, sizeof(*rbd) + count * sizeof(rbd->requests[0]));
    if (rbd == NULL || (rbd->image.event_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)) < 0) {
        int error = -errno;
        free(rbd);
        return error;
    }
    rbd->volume = volume;
    rbd->image.link = *link;
    rbd->request_count = count;
    rbd->references = 2; // the volume and the worker
    pthread_mutex_init(&rbd->mutex, NULL);
    pthread_cond_init(&rbd->wake, NULL);
    pthread_cond_init(&rbd->progress, NULL);
    cg_list_init(&rbd->copies.active);
    cg_list_init(&rbd->queued);
    cg_list_init(&rbd->queued_beside);
    cg_list_init(&rbd->finished);
    int error = thread_start(rbd, worker_main);
    if (error != 0) {
        rbd->references = 1;
        vol_rbd_unref(rbd);
        return error;
    }
    *out = rbd;
    return 0;
}

void vol_rbd_adopt(struct vol_rbd *rbd) {
    struct cg_volume *volume = rbd->volume;
    cg_list_init(&volume->sending.free);
    for (uint32_t i = 0; i < rbd->request_count; i++) {
        cg_list_push_back(&volume->sending.free, &rbd->requests[i].node);
    }
    volume->rbd = rbd;
}

void vol_rbd_run(struct vol_rbd *rbd, struct rbd_job *job,
                 int (*run)(struct vol_rbd *, struct rbd_job *),
                 void (*done)(struct vol_rbd *, struct rbd_job *)) {
    assert(!job->busy);
    job->busy = true;
    job->run = run;
    job->done = done;
    bool urgent = job == &rbd->verifying || job == &rbd->fencing || job == &rbd->disconnecting;
    pthread_mutex_lock(&rbd->mutex);
    (urgent ? cg_list_push_front : cg_list_push_back)(&rbd->queued, &job->node);
    pthread_cond_signal(&rbd->wake);
    pthread_mutex_unlock(&rbd->mutex);
}

void vol_rbd_run_beside(struct vol_rbd *rbd, struct rbd_job *job,
                        int (*run)(struct vol_rbd *, struct rbd_job *),
                        void (*done)(struct vol_rbd *, struct rbd_job *)) {
    assert(!job->busy && done != NULL);
    *job = (struct rbd_job){.run = run, .done = done, .busy = true};
    bool urgent = job == &rbd->rekey.checking; // all helpers may be waiting for a dead connection
    pthread_mutex_lock(&rbd->mutex);
    if (!rbd->stopping && (urgent || rbd->helpers < RBD_HELPERS_MAX) &&
        thread_start(rbd, helper_main) == 0) {
        rbd->helpers++;
    }
    if (rbd->helpers > 0) {
        (urgent ? cg_list_push_front : cg_list_push_back)(&rbd->queued_beside, &job->node);
    } else {
        job->result = -EAGAIN;
        snprintf(job->error, sizeof(job->error), "cannot start a thread");
        job_finish(rbd, job);
    }
    pthread_mutex_unlock(&rbd->mutex);
}

int vol_rbd_call(struct vol_rbd *rbd, struct rbd_job *job,
                 int (*run)(struct vol_rbd *, struct rbd_job *)) {
    *job = (struct rbd_job){.run = run, .busy = true, .result = -ECANCELED};
    pthread_mutex_lock(&rbd->mutex);
    bool is_worker = rbd->helpers == 0;
    cg_list_push_back(&rbd->queued, &job->node);
    pthread_cond_signal(&rbd->wake);
    while (job->busy && !rbd->stopping) {
        pthread_cond_wait(&rbd->progress, &rbd->mutex);
    }
    if (job->busy) {
        cg_list_remove(&job->node);
    }
    pthread_mutex_unlock(&rbd->mutex);
    if (is_worker) {
        worker_run(rbd, job);
    }
    return job->result;
}

void vol_rbd_stop_helpers(struct vol_rbd *rbd) {
    pthread_mutex_lock(&rbd->mutex);
    rbd->stopping = true;
    pthread_cond_broadcast(&rbd->progress);
    while (rbd->helpers > 0) {
        pthread_cond_wait(&rbd->progress, &rbd->mutex);
    }
    pthread_mutex_unlock(&rbd->mutex);
}

void vol_rbd_reap_jobs(struct vol_rbd *rbd) {
    // Without `closed`, the volume may be gone.
    while (!rbd->closing || rbd->closed != NULL) {
        pthread_mutex_lock(&rbd->mutex);
        struct cg_list *node = cg_list_pop_front(&rbd->finished);
        pthread_mutex_unlock(&rbd->mutex);
        if (node == NULL) {
            return;
        }
        struct rbd_job *job = CG_CONTAINER_OF(node, struct rbd_job, node);
        job->busy = false;
        if (!rbd->closing || job == &rbd->disconnecting) {
            job->done(rbd, job);
        }
    }
}
