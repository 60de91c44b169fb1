// SPDX-License-Identifier: BSD-3-Clause
//
// The engine for Ceph RBD images (docs/internals/decisions/0068-ceph.md).
//
// The reactor's thread submits IO and collects completions. Calls that block are jobs for the
// volume's worker thread. Nothing in librbd can be cancelled, so the worker may outlive the volume.
// Jobs and librbd therefore use only memory of struct vol_rbd. A job that concerns one object runs
// on a helper thread, so that it holds up neither the worker nor other objects.
#ifndef CG_VOLUME_RBD_RBD_H
#define CG_VOLUME_RBD_RBD_H

#include <pthread.h>

#include "volume/io/io.h"
#include "volume/rbd/holes.h"
#include "volume/session/takeover.h"

#define RBD_HELPERS_MAX 8U
#define RBD_STALE_MAP   (-EUCLEAN)

extern const struct vol_engine vol_rbd_engine;

struct rbd_job {
    struct cg_list node;
    int (*run)(struct vol_rbd *rbd, struct rbd_job *job);   // on the worker or a helper
    void (*done)(struct vol_rbd *rbd, struct rbd_job *job); // on the reactor
    bool busy;
    int result;
    char error[RBD_ERROR_SIZE];
};

struct rbd_request {
    struct cg_list node;           // sending.free
    struct vol_transfer *transfer; // NULL: unused, or given up
    struct cg_timer timer;
    struct cg_range range; // held by a change that was given up
    uint64_t offset;
    uint32_t length;
    void *completion;       // librbd's
    uint8_t *buffer;        // READ: the data; BLOCK_STATUS: struct rbd_runs
    struct rbd_job job;     // BLOCK_STATUS, a confirmation, the gate, or a check in a full pool
    uint64_t since_boot_ns; // see vol_rbd_confirm
    bool thin;              // it zeroes the range without allocating it
    uint64_t object;        // for which it waits at the gate
    bool checks_map;
    bool copies;
};

// Stripe units go round `width` objects. One such set of objects covers a `period` of the image.
struct rbd_clone {
    uint64_t size; // the new one as soon as a shrink begins
    uint64_t object_size;
    uint64_t unit;
    uint64_t width;
    uint64_t period;
    uint64_t overlap; // with the parent
    uint64_t objects; // that can inherit data
    bool has_map;
    char prefix[100];
};

// The reactor's once the image is locked. Other threads only read `layout`.
struct rbd_gate {
    struct rbd_clone layout; // when the image was locked
    uint8_t *copied;         // a bit for each object that needs no copy from the parent
    uint8_t *map;            // the object map at that time; checked objects count as present
    uint64_t mapped;         // its objects; 0 if it cannot be stale
};

// Under the mutex.
struct rbd_copies {
    struct cg_list active;
    uint64_t shrink_size; // the smallest that was requested recently
    uint64_t shrink_until_ns;
    uint64_t unknown_end; // librbd's map may lack a copied object below this offset
};

struct rbd_space {
    atomic_bool full;         // the data pool
    atomic_uint sweeps_asked; // raised when a copy from the parent may have failed
    atomic_uint swept;        // its value when the last complete sweep began

    // The reactor's.
    bool announced; // `full`, as it was last logged and reported
    struct cg_mds_call report;
    struct rbd_job sweeping;

    // The worker's.
    void *pool; // the data pool, without FULL_TRY
    void *probes[2];
    unsigned round;

    // The sweep's.
    unsigned sweeping_for;
    uint64_t unswept; // the objects below this one
};

struct rbd_flatten {
    _Atomic uint64_t wanted_until_ns;
    _Atomic uint64_t waiting; // the ID of the last request's notification
    atomic_int failure;       // for the next request
    atomic_bool ready;        // nothing is left to copy
    struct rbd_job selecting;
    unsigned pending; // of the copies

    // The worker's while no copy is pending.
    uint64_t offset; // everything below it is copied
    uint64_t next;   // its value once `copies` have succeeded
    unsigned count;
    struct rbd_flatten_copy {
        struct rbd_job job;
        uint64_t number;
    } copies[RBD_HELPERS_MAX];
    struct rbd_runs runs;
};

// A flatten or resize that librbd runs for another client. Only the filter uses it, one call at a
// time.
struct rbd_operation {
    uint8_t id[24];
    uint64_t until_ns;
};

struct rbd_rekey {
    struct cg_timer timer;
    struct rbd_job checking;
    struct vol_rbd *successor;  // NULL: none is connecting or taking the lock
    bool suspended;             // the successor is taking the lock
    struct vol_takeover relock; // the successor's
    char error[RBD_ERROR_SIZE];
    char logged[RBD_ERROR_SIZE]; // the last failure
};

// One connection of a volume.
struct vol_rbd {
    atomic_uint references;
    struct rbd_image image;
    struct rbd_gate gate;
    struct rbd_copies copies;
    struct rbd_space space;
    struct rbd_flatten flatten;
    struct rbd_operation operation;
    struct rbd_rekey rekey;
    struct rbd_chain chain; // the worker's

    pthread_mutex_t mutex;   // for the members of this paragraph
    pthread_cond_t wake;     // the worker
    pthread_cond_t progress; // a helper, its call or its copy has ended
    struct cg_list queued;   // jobs
    struct cg_list queued_beside;
    struct cg_list finished;
    unsigned helpers;
    bool stopping; // helpers get no more jobs and no more calls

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
    bool continues_lock;             // that writer is this volume, and must still have the lock
    bool locked;

    struct rbd_job disconnecting; // the worker's last job
    bool closing;
    void (*closed)(struct cg_volume *volume);

    uint32_t request_count;
    struct rbd_request requests[];
};

// ---- engine.c

// Connects to Ceph and opens the image. 0 or -errno; after 0, `done` gets the result.
int vol_rbd_start(struct vol_rbd *rbd, void (*done)(struct vol_rbd *, struct rbd_job *));

// Takes no more results from the connection, until vol_rbd_follow.
void vol_rbd_suspend(struct vol_rbd *rbd);

// Takes its results, and holds new requests back until the image is verified.
void vol_rbd_follow(struct vol_rbd *rbd);

// Closes and frees a connection that is not the volume's, in the background.
void vol_rbd_retire(struct vol_rbd *rbd);

// ---- rekey.c

// Watches for a new key of the Ceph user, and then replaces volume->rbd.
void vol_rbd_rekey_start(struct vol_rbd *rbd);
void vol_rbd_rekey_stop(struct vol_rbd *rbd);

// ---- worker.c

// Creates a connection's state and starts its worker. 0 or -errno.
int vol_rbd_create(struct cg_volume *volume, const curve_mds_RbdLink *link, struct vol_rbd **out);

// Makes it volume->rbd, which gets the volume's requests.
void vol_rbd_adopt(struct vol_rbd *rbd);
void vol_rbd_unref(struct vol_rbd *rbd);

// Queues a job that is not busy.
void vol_rbd_run(struct vol_rbd *rbd, struct rbd_job *job,
                 int (*run)(struct vol_rbd *, struct rbd_job *),
                 void (*done)(struct vol_rbd *, struct rbd_job *));

// The same for a helper. Such a job must not use the worker's members of struct rbd_image. It may
// set its `error`, which is empty at first.
void vol_rbd_run_beside(struct vol_rbd *rbd, struct rbd_job *job,
                        int (*run)(struct vol_rbd *, struct rbd_job *),
                        void (*done)(struct vol_rbd *, struct rbd_job *));

// Runs a job on the worker and waits for its result; -ECANCELED if the volume is closing. On a
// helper, or on the worker after vol_rbd_stop_helpers.
int vol_rbd_call(struct vol_rbd *rbd, struct rbd_job *job,
                 int (*run)(struct vol_rbd *, struct rbd_job *));

// Waits until all helpers have ended. On the worker.
void vol_rbd_stop_helpers(struct vol_rbd *rbd);

// Calls `done` of the finished jobs. After `closing` is set, only that of the last job.
void vol_rbd_reap_jobs(struct vol_rbd *rbd);

// ---- request.c

bool vol_rbd_submit(struct vol_transfer *transfer);
void vol_rbd_cancel(struct cg_volume *volume, int error, bool sent);
void vol_rbd_reap_requests(struct vol_rbd *rbd);

// Submits the requests of a former connection again. None of its changes may be able to land.
void vol_rbd_repeat_requests(struct vol_rbd *former);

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

// ---- layout.c

int vol_rbd_read_clone(struct vol_rbd *rbd, struct rbd_clone *layout); // on the worker
void vol_rbd_name_object(const struct rbd_clone *layout, uint64_t number, char *name);
uint64_t vol_rbd_count_objects(const struct rbd_clone *layout, uint64_t size);
uint64_t vol_rbd_object_at(const struct rbd_clone *layout, uint64_t offset);
uint64_t vol_rbd_object_start(const struct rbd_clone *layout, uint64_t number);

// ---- gate.c

// vol_rbd_lock, which also sets the gate up. On the worker.
int vol_rbd_lock_for_writing(struct vol_rbd *rbd);
void vol_rbd_gate_free(struct vol_rbd *rbd);

// Whether an object of a read or change is not ready. If so, run vol_rbd_gate_prepare as the
// request's job on a helper, call vol_rbd_gate_open if it succeeds, and ask again.
bool vol_rbd_gate_holds(struct vol_rbd *rbd, struct rbd_request *request);
void vol_rbd_gate_open(struct vol_rbd *rbd, const struct rbd_request *request);

// Returns as vol_rbd_copy_up does, or RBD_STALE_MAP.
int vol_rbd_gate_prepare(struct vol_rbd *rbd, struct rbd_job *job);

// ---- copyup.c

// Creates an object if it is missing and inherits data. `repairs` is for one that the map has, and
// ignores a full pool. Call it where vol_rbd_call is allowed. Returns a result of librbd, or sets
// `error` too. -ETIMEDOUT calls for a repetition; -ESTALE: the image must get no more IO.
int vol_rbd_copy_up(struct vol_rbd *rbd, uint64_t number, bool repairs, char *error);

// The filter (notify.h) for a request to resize the image.
bool vol_rbd_resize_admit(struct vol_rbd *rbd, const struct rbd_note *note);

// ---- flatten.c

// The filter (notify.h) for a request to flatten the image.
bool vol_rbd_flatten_admit(struct vol_rbd *rbd, const struct rbd_note *note);

// Continues the copies that such a request waits for. On the reactor.
void vol_rbd_flatten(struct vol_rbd *rbd);

// ---- overlap.c

// The filter (notify.h) that makes one such operation wait for another.
bool vol_rbd_overlap_admit(struct vol_rbd *rbd, const struct rbd_note *note);

// ---- sweep.c

// Sweeps if that is due: in the background, or on the worker before closing.
void vol_rbd_sweep(struct vol_rbd *rbd);
int vol_rbd_sweep_finish(struct vol_rbd *rbd);

// ---- fence.c

void vol_rbd_fence(struct vol_takeover *takeover);

// The same with the volume's connection or its successor.
void vol_rbd_fence_with(struct vol_rbd *rbd, struct vol_takeover *takeover);

// Starts an UpdateLink call whose `update` is filled in.
void vol_rbd_update(struct vol_rbd *rbd, struct cg_mds_call *call, uint64_t deadline_ns,
                    void (*done)(struct cg_mds_call *call, int result));

#endif
