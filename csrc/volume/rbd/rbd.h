// SPDX-License-Identifier: BSD-3-Clause
//
// The engine for Ceph RBD images (docs/internals/decisions/0068-ceph.md).
//
// The reactor's thread submits IO and collects completions. Calls that block are jobs for the
// volume's worker thread. Nothing in librbd can be cancelled, so the worker may outlive the volume.
// Jobs and librbd therefore use only memory of struct vol_rbd.
#ifndef CG_VOLUME_RBD_RBD_H
#define CG_VOLUME_RBD_RBD_H

#include <pthread.h>

#include "volume/io/io.h"
#include "volume/rbd/holes.h"

extern const struct vol_engine vol_rbd_engine;

struct rbd_job {
    struct cg_list node;
    int (*run)(struct vol_rbd *rbd, struct rbd_job *job);   // on the worker
    void (*done)(struct vol_rbd *rbd, struct rbd_job *job); // on the reactor
    bool busy;
    int result;
    char error[RBD_ERROR_SIZE];
};

struct rbd_request {
    struct cg_list node;           // sending.free
    struct vol_rbd *rbd;           // while `copying`
    struct vol_transfer *transfer; // NULL: unused, or given up
    struct cg_timer timer;
    struct cg_range range; // held by a change that was given up
    uint64_t offset;
    uint32_t length;
    void *completion;       // librbd's
    uint8_t *buffer;        // READ: the data; BLOCK_STATUS: struct rbd_runs
    struct rbd_job job;     // BLOCK_STATUS, a confirmation, or a check in a full pool
    uint64_t since_boot_ns; // see vol_rbd_confirm
    bool thin;              // it zeroes the range without allocating it
    bool copying;           // `completion` is that of vol_rbd_copy_up
    atomic_bool copy_ended;
    uint64_t object; // which it copies
};

// Stripe units go round `width` objects. One such set of objects covers a `period` of the image.
struct rbd_clone {
    uint64_t object_size;
    uint64_t unit;
    uint64_t width;
    uint64_t period;
    uint64_t overlap; // with the parent
    uint64_t objects; // that can inherit data
    uint64_t exposed; // those of them in which a failed copy may have left something to repair
    char prefix[100];
};

struct rbd_space {
    atomic_bool full;         // the data pool
    atomic_uint sweeps_asked; // raised when a copy from the parent may have failed
    atomic_uint swept;        // its value when the last complete sweep began
    atomic_bool copy_ended;   // of some request

    // The reactor's.
    bool announced; // `full`, as it was last logged and reported
    struct cg_mds_call report;
    struct rbd_job sweeping;
    struct rbd_clone layout; // when the image was locked
    uint8_t *copied;         // a bit for each object that no longer inherits data

    // The worker's.
    void *pool; // the data pool, without FULL_TRY
    void *probes[2];
    unsigned round;
    unsigned sweeping_for;
    uint64_t unswept; // the objects below this one
    uint8_t *sound;   // a bit for each object that needs no repair
};

struct rbd_flatten {
    _Atomic uint64_t wanted_until_ns;
    _Atomic uint64_t waiting; // the ID of the last request's notification
    atomic_int failure;       // for the next request
    atomic_bool ready;        // nothing is left to copy
    struct rbd_job copying;

    // The worker's.
    uint64_t offset; // everything below it is copied
    struct rbd_runs runs;
};

struct vol_rbd {
    atomic_uint references;
    struct rbd_image image;
    struct rbd_space space;
    struct rbd_flatten flatten;
    struct rbd_chain chain; // the worker's

    pthread_mutex_t mutex; // for the two lists
    pthread_cond_t wake;
    struct cg_list queued; // jobs
    struct cg_list finished;

    struct cg_volume *volume;
    struct cg_watch watch;
    struct cg_timer timer; // the deadline of opening or closing; otherwise the next verification
    bool connected;

    struct rbd_job verifying;       // also connects
    uint64_t size;                  // its result
    uint64_t asked_boot_ns;         // when it began
    uint64_t trusted_until_boot_ns; // a writer's IO waits from then on
    bool outdated;                  // the header has changed: all IO waits for the verification

    struct cg_mds_call report; // of the size and name; finally, of the released address
    uint64_t recorded_size;    // by the metadata server
    uint32_t recorded_name_crc;
    char name[RBD_NAME_SIZE]; // the image's present one; constant while `report` is active
    bool attaching;           // the opening waits for `report`

    struct vol_takeover *takeover; // NULL: none is in progress
    struct cg_timer takeover_timer;
    struct cg_mds_call claim;
    struct rbd_job fencing;
    char former[CG_MDS_ADDRESS_MAX]; // the writer to evict
    bool claimed;                    // the metadata server may have recorded our address
    bool locked;

    struct rbd_job disconnecting; // the worker's last job
    bool closing;
    void (*closed)(struct cg_volume *volume);

    uint32_t request_count;
    struct rbd_request requests[];
};

// ---- worker.c

// Sets volume->rbd and starts its worker. 0 or -errno.
int vol_rbd_create(struct cg_volume *volume, const curve_mds_RbdLink *link);
void vol_rbd_unref(struct vol_rbd *rbd);

// Queues a job that is not busy.
void vol_rbd_run(struct vol_rbd *rbd, struct rbd_job *job,
                 int (*run)(struct vol_rbd *, struct rbd_job *),
                 void (*done)(struct vol_rbd *, struct rbd_job *));

// Calls `done` of the finished jobs. After `closing` is set, only that of the last job.
void vol_rbd_reap_jobs(struct vol_rbd *rbd);

// ---- request.c

bool vol_rbd_submit(struct vol_transfer *transfer);
void vol_rbd_cancel(struct cg_volume *volume, int error, bool sent);
void vol_rbd_reap_requests(struct vol_rbd *rbd);

// Waits for the requests that were given up. On the worker, after `closing` is set.
void vol_rbd_drain(struct vol_rbd *rbd);

// Ends a request that Ceph has answered.
void vol_rbd_finish(struct vol_rbd *rbd, struct rbd_request *request, int result);

// ---- status.c

// Starts a request for block status. 0 or -errno.
int vol_rbd_status(struct vol_rbd *rbd, struct rbd_request *request);

// ---- space.c

// On the worker. Opening and each probe find out whether the data pool is full.
int vol_rbd_space_open(struct vol_rbd *rbd);
void vol_rbd_space_probe(struct vol_rbd *rbd);
int vol_rbd_space_close(struct vol_rbd *rbd); // fails if a sweep remains due

// Any thread.
void vol_rbd_set_full(struct vol_rbd *rbd, bool full);

// Logs and reports a change. With `repeat`, also reports that the pool is still full.
void vol_rbd_space_follow(struct vol_rbd *rbd, bool repeat);

// ---- copyup.c. Only vol_rbd_copy_up and vol_rbd_poll_copies run on the reactor.

int vol_rbd_read_clone(struct vol_rbd *rbd, struct rbd_clone *layout);
void vol_rbd_name_object(const struct rbd_clone *layout, uint64_t number, char *name);
uint64_t vol_rbd_object_at(const struct rbd_clone *layout, uint64_t offset);

// Has librbd copy the object at `offset` from the parent. The completion's -EILSEQ is a success.
int vol_rbd_start_copy(struct vol_rbd *rbd, uint64_t offset, void *completion);

// If a change would need a copy from the parent, sets `copying` and starts only that. 0 or -errno.
int vol_rbd_copy_up(struct vol_rbd *rbd, struct rbd_request *request);

// The completion of such a copy that has ended, or NULL.
void *vol_rbd_poll_copies(struct vol_rbd *rbd);

// -ENOSPC if the trim would leave an object to repair. Otherwise 0, or an error of librbd.
int vol_rbd_check_trim(struct vol_rbd *rbd, const struct rbd_request *request);

// Completes the copies from the parent that a change had begun when the pool refused it.
void vol_rbd_repair(struct vol_rbd *rbd, const struct rbd_request *request);

// Does the same for the objects from *end down to `first`, and lowers *end. It may stop early.
int vol_rbd_repair_some(struct vol_rbd *rbd, const struct rbd_clone *layout, uint64_t first,
                        uint64_t *end);

// ---- flatten.c

// The filter (notify.h) for a request to flatten the image.
bool vol_rbd_flatten_admit(struct vol_rbd *rbd, const struct rbd_note *note);

// Continues the copies that such a request waits for. On the reactor.
void vol_rbd_flatten(struct vol_rbd *rbd);

// ---- sweep.c. Only vol_rbd_sweep runs on the reactor.

// vol_rbd_lock, with what a clone needs after it.
int vol_rbd_lock_for_writing(struct vol_rbd *rbd);

// Sweeps if that is due: in the background, or before closing.
void vol_rbd_sweep(struct vol_rbd *rbd);
int vol_rbd_sweep_finish(struct vol_rbd *rbd);

// ---- fence.c

void vol_rbd_fence(struct vol_takeover *takeover);

// Starts an UpdateLink call whose `update` is filled in.
void vol_rbd_update(struct vol_rbd *rbd, struct cg_mds_call *call, uint64_t deadline_ns,
                    void (*done)(struct cg_mds_call *call, int result));

#endif
