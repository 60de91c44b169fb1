// SPDX-License-Identifier: GPL-2.0-only
//
// An external IO engine for fio, on the public interface of the IO core. Each job has its own
// client and drives it on its own thread. packaging/build-fio-engine.sh compiles this file against
// fio's source, whose structures change with every version.
//
// Three properties of fio's loop shape the hooks:
//  - fio collects requests only when its queue is full. A request that ends inside queue() frees
//    its slot, so a series of them leaves the others in flight. Cached reads are therefore queued.
//  - In a replay, fio sleeps without collecting first, and a request progresses only in our hooks.
//  - Once td->done is set, as at the end of a trace or of a search for latency_target, fio never
//    calls getevents() again. It frees its buffers before it calls cleanup().
#include "config-host.h"

#include <copygate.h>
#include <dlfcn.h>
#include <poll.h>

#include "fio.h"
#include "optgroup.h"

// The core refuses more requests than this in a foreign loop, and splits long ones.
#define INFLIGHT_MIN 128U
// How long cached reads may go on without a turn of the client's loop, which renews the lease.
#define IDLE_MAX_US 1000U
#define FOREVER_US  UINT64_MAX

struct engine_options {
    struct thread_data *td; // fio requires this as the first member
    char *volume;
    char *mds;
    char *owner;
    char *identity;
    unsigned shared;
    unsigned take_over;
    uint8_t uuid[16]; // no option: the volume that engine_setup() has found
};

#define OPTION(field, kind, text)                                                                  \
    {.name = #field,                                                                               \
     .lname = #field,                                                                              \
     .type = kind,                                                                                 \
     .off1 = offsetof(struct engine_options, field),                                               \
     .help = text,                                                                                 \
     .category = FIO_OPT_C_ENGINE,                                                                 \
     .group = FIO_OPT_G_INVALID}

static struct fio_option options[] = {
    OPTION(volume, FIO_OPT_STR_STORE, "The volume or snapshot"),
    OPTION(mds, FIO_OPT_STR_STORE, "Metadata servers (default: as for the copygate command)"),
    OPTION(owner, FIO_OPT_STR_STORE, "The volume's owner"),
    OPTION(identity, FIO_OPT_STR_STORE, "The identity directory for a secured cluster, or none"),
    OPTION(shared, FIO_OPT_BOOL, "Write beside other writers, without any protection"),
    OPTION(take_over, FIO_OPT_BOOL, "Take the volume from its current writer"),
    {.name = NULL},
};

struct request {
    struct cg_io io;
    struct iovec iov;
    struct job *job;
    struct io_u *io_u;
    struct request *next; // in a queue
};

struct queue {
    struct request *first, *last;
    unsigned count;
};

struct job {
    struct cg_client *client;
    struct cg_volume *volume;
    struct timespec progressed;
    struct queue uncommitted, completed;
    unsigned in_flight;
    struct request *awaited; // queue() reports this one itself; NULL once it has completed
    struct io_u **events;    // what the last call of getevents() returned
    struct request requests[];
};

static void push(struct queue *queue, struct request *request) {
    *(queue->count++ == 0 ? &queue->first : &queue->last->next) = request;
    queue->last = request;
}

static struct request *pop(struct queue *queue) {
    assert(queue->count > 0);
    struct request *request = queue->first;
    queue->first = request->next;
    queue->count--;
    return request;
}

static int fail(struct thread_data *td, int error, const char *message) {
    log_err("copygate: %s: %s\n", td->o.name, message);
    td_verror(td, error, "copygate");
    return 1;
}

// Not through log_err(), which also writes into the file of --output.
static void print_log(void *context, int level, const char *line) {
    (void)context;
    if (level >= 2) {
        fprintf(stderr, "copygate: %s\n", line);
    }
}

static bool writes(const struct thread_data *td) {
    return (td_write(td) || td_trim(td)) && !td->o.verify_only && !read_only;
}

static int open_volume(struct thread_data *td, struct job *job, uint32_t flags) {
    const struct engine_options *given = td->eo;
    char error[1024] = "cannot create a client";
    struct cg_client_options client = {
        .struct_size = sizeof(client),
        .mode = CG_CLIENT_FOREIGN_LOOP,
        .mds = given->mds,
        .owner = given->owner,
        .identity = given->identity,
        .log = print_log,
        .error = error,
        .error_size = sizeof(error),
    };
    int result = cg_client_create(&client, &job->client);
    if (result != 0) {
        return fail(td, -result, error);
    }
    struct cg_volume_options volume = {
        .struct_size = sizeof(volume),
        .path = given->volume,
        .flags = flags,
        .inflight_max = max(td->o.iodepth, INFLIGHT_MIN),
    };
    result = cg_volume_open(job->client, &volume, &job->volume, error, sizeof(error));
    if (result == 0) {
        return 0;
    }
    cg_client_destroy(job->client);
    if (result == -EBUSY && flags == CG_OPEN_NO_TAKEOVER && strstr(error, "iSCSI") == NULL) {
        snprintf(error, sizeof(error),
                 "%s has another writer. Stop it, or set take_over=1 to fence it. A writer that "
                 "has crashed counts until its lease expires. For several jobs that write one "
                 "volume at once, set shared=1",
                 given->volume);
    }
    return fail(td, -result, error);
}

// fio forks after this call, so the client does not outlive it.
static int engine_setup(struct thread_data *td) {
    struct engine_options *given = td->eo;
    if (given->volume == NULL) {
        return fail(td, EINVAL, "name the volume with volume=NAME");
    }
    if (td->files_index > 1) {
        return fail(td, EINVAL, "a job uses one volume; remove nrfiles= and filename=");
    }
    if (given->shared && given->take_over) {
        return fail(td, EINVAL, "shared=1 fences no writer, so it excludes take_over=1");
    }
    if (writes(td) && !given->shared && (td->o.numjobs > 1 || td->subjob_number > 0)) {
        return fail(td, EINVAL, "a volume has one writer; set shared=1 to write with numjobs");
    }
    struct job probe;
    if (open_volume(td, &probe, CG_OPEN_READ_ONLY) != 0) {
        return 1;
    }
    struct cg_volume_info info;
    cg_volume_info(probe.volume, &info);
    cg_client_destroy(probe.client);
    memcpy(given->uuid, info.uuid, sizeof(given->uuid));
    if (td->files_index == 0) {
        add_file(td, given->volume, 0, 0);
        td->o.nr_files = td->o.open_files = 1;
    }
    td->files[0]->real_file_size = info.size;
    fio_file_set_size_known(td->files[0]);
    // fill_device=1 ends at the end of the volume. Without size=, fio has set the largest size.
    uint64_t offset = min(get_start_offset(td, td->files[0]), info.size);
    if (td->o.fill_device && td->o.size > info.size - offset) {
        td->o.size = 0;
    }
    return 0;
}

static uint32_t open_flags(const struct thread_data *td) {
    const struct engine_options *given = td->eo;
    if (!writes(td)) {
        return CG_OPEN_READ_ONLY;
    }
    return given->shared ? CG_OPEN_SHARED : given->take_over ? CG_OPEN_FORCE : CG_OPEN_NO_TAKEOVER;
}

static int engine_init(struct thread_data *td) {
    if (!td->o.create_serialize) { // fio has not called engine_setup()
        return fail(td, EINVAL, "create_serialize=0 is not supported");
    }
    const struct fio_file *file = td->files[0];
    if (file->file_offset + file->io_size > file->real_file_size) {
        char error[256];
        snprintf(error, sizeof(error),
                 "%" PRIu64 " bytes at offset %" PRIu64 " reach beyond the end of the volume, "
                 "which has %" PRIu64 " bytes; reduce %s%s",
                 file->io_size, file->file_offset, file->real_file_size,
                 td->o.file_size_low != 0 ? "filesize=" : "size=",
                 file->file_offset != 0 ? " or the offset" : "");
        return fail(td, EINVAL, error);
    }
    struct job *job = calloc(1, sizeof(*job) + td->o.iodepth * sizeof(struct request));
    struct io_u **events = calloc(td->o.iodepth, sizeof(*events));
    if (job == NULL || events == NULL ? fail(td, ENOMEM, "out of memory")
                                      : open_volume(td, job, open_flags(td))) {
        free(events);
        free(job);
        return 1;
    }
    job->events = events;
    fio_gettime(&job->progressed, NULL);
    td->io_ops_data = job;
    // A job can start long after the setup, or as another user with another configuration.
    const struct engine_options *given = td->eo;
    struct cg_volume_info info;
    cg_volume_info(job->volume, &info);
    if (memcmp(info.uuid, given->uuid, sizeof(info.uuid)) != 0) {
        return fail(td, ESTALE, "the name now means another volume than when fio started");
    }
    return 0;
}

static void engine_cleanup(struct thread_data *td) {
    struct job *job = td->io_ops_data;
    if (job == NULL) {
        return;
    }
    struct cg_volume_stats stats;
    cg_volume_stats(job->volume, &stats);
    if (stats.local_reads > 0) {
        fprintf(stderr, "copygate: %s: %" PRIu64 " of %" PRIu64 " reads bypassed the chunkserver\n",
                td->o.name, stats.local_reads, stats.reads);
    }
    cg_client_destroy(job->client);
    free(job->events);
    free(job);
}

static void complete(struct request *request, int result) {
    struct job *job = request->job;
    request->io_u->error = -result;
    request->io_u->resid = result != 0 ? request->io_u->xfer_buflen : 0;
    if (request == job->awaited) {
        job->awaited = NULL;
    } else {
        push(&job->completed, request);
    }
}

static void on_done(struct cg_io *io) {
    struct request *request = io->user;
    request->job->in_flight--;
    complete(request, io->result);
}

static void start(struct job *job, struct request *request) {
    struct io_u *io_u = request->io_u;
    // Every completed write is durable, so a sync has nothing to do.
    if (ddir_sync(io_u->ddir) ||
        (io_u->ddir == DDIR_READ &&
         cg_read_now(job->volume, io_u->xfer_buf, io_u->xfer_buflen, io_u->offset) == 0)) {
        complete(request, 0);
        return;
    }
    request->iov = (struct iovec){io_u->xfer_buf, io_u->xfer_buflen};
    struct cg_io *io = &request->io;
    io->op = io_u->ddir == DDIR_READ    ? CG_OP_READ
             : io_u->ddir == DDIR_WRITE ? CG_OP_WRITE
                                        : CG_OP_TRIM;
    io->offset = io_u->offset;
    io->length = io_u->xfer_buflen;
    io->iov = &request->iov;
    io->iovcnt = io->op != CG_OP_TRIM;
    io->done = on_done;
    io->user = request;
    job->in_flight++;
    cg_client_will_progress(job->client);
    cg_submit(job->volume, io);
}

// Returns 0 or -errno, like the following functions.
static int progress(struct job *job) {
    return min(cg_client_progress(job->client), 0);
}

// Waits for the client's next event, a signal or the timeout.
static int wait_and_progress(struct job *job, uint64_t timeout_us) {
    struct pollfd client = {.fd = cg_client_fd(job->client), .events = POLLIN};
    struct timespec timeout = {.tv_sec = (time_t)(timeout_us / 1000000),
                               .tv_nsec = (long)(timeout_us % 1000000 * 1000)};
    ppoll(&client, 1, timeout_us == FOREVER_US ? NULL : &timeout, NULL);
    return progress(job);
}

static int engine_commit(struct thread_data *td) {
    struct job *job = td->io_ops_data;
    if (job->uncommitted.count == 0) {
        return 0;
    }
    struct timespec now;
    fio_gettime(&now, NULL);
    int result = 0;
    if (utime_since(&job->progressed, &now) >= IDLE_MAX_US) {
        job->progressed = now;
        result = progress(job);
    }
    io_u_mark_submit(td, job->uncommitted.count);
    td->last_issue = now;
    while (job->uncommitted.count > 0) {
        struct request *request = pop(&job->uncommitted);
        request->io_u->issue_time = now;
        if (ddir_rw(request->io_u->ddir)) {
            io_u_queued(td, request->io_u);
        }
        start(job, request);
    }
    if (result == 0 && job->in_flight > 0) {
        job->progressed = now;
        result = progress(job);
    }
    return result;
}

// How long fio will stay away from the engine after the request that it is queueing.
static uint64_t absence_us(struct thread_data *td) {
    if (td->done) {
        return FOREVER_US;
    }
    if (td->o.read_iolog_file == NULL) {
        return 0;
    }
    uint64_t total_us = 0;
    struct flist_head *node;
    flist_for_each(node, &td->io_log_list) {
        const struct io_piece *piece = flist_entry(node, struct io_piece, list);
        if (piece->ddir == DDIR_WAIT) { // until this many milliseconds after fio's start
            uint64_t elapsed_ms = mtime_since_genesis();
            total_us += piece->delay > elapsed_ms ? (piece->delay - elapsed_ms) * 1000 : 0;
            continue;
        }
        total_us += piece->delay;
        if (piece->ddir != DDIR_INVAL) { // not an operation on a file, such as close
            return total_us;
        }
    }
    return FOREVER_US;
}

// Drives the requests until all have completed or the time has passed, and lets fio account for
// each one as it completes. fio deducts the time from its own sleep.
static int collect_for(struct thread_data *td, uint64_t limit_us) {
    struct job *job = td->io_ops_data;
    int result = 0;
    while (result == 0) {
        if (job->completed.count > 0 && !td->done) {
            // A failure is recorded in td->error, and fio checks that after queue().
            int ignored = io_u_queued_complete(td, (int)job->completed.count);
            (void)ignored;
            continue;
        }
        uint64_t spent_us = utime_since_now(&td->last_issue);
        if (job->in_flight == 0 || spent_us >= limit_us) {
            return 0;
        }
        result = wait_and_progress(job, limit_us == FOREVER_US ? limit_us : limit_us - spent_us);
    }
    return result;
}

static enum fio_q_status engine_queue(struct thread_data *td, struct io_u *io_u) {
    struct job *job = td->io_ops_data;
    struct request *request = &job->requests[io_u->index];
    request->job = job;
    request->io_u = io_u;
    uint64_t limit_us = absence_us(td);
    if (limit_us == 0 && !ddir_sync(io_u->ddir)) {
        push(&job->uncommitted, request);
        return FIO_Q_QUEUED;
    }
    td_io_commit(td);
    job->awaited = request;
    push(&job->uncommitted, request);
    int result = engine_commit(td);
    if (result == 0 && limit_us > 0) {
        result = collect_for(td, limit_us);
    }
    if (result != 0) {
        fail(td, -result, "the client's event loop has failed");
    }
    bool has_completed = job->awaited == NULL;
    job->awaited = NULL;
    if (io_u->error != 0) {
        io_u_log_error(td, io_u); // fio prints only the failures of queued requests
    }
    return has_completed ? FIO_Q_COMPLETED : FIO_Q_QUEUED;
}

// fio gives a timeout only with least == 0.
static int engine_getevents(struct thread_data *td, unsigned least, unsigned most,
                            const struct timespec *timeout) {
    (void)timeout;
    struct job *job = td->io_ops_data;
    int result = job->completed.count < most ? progress(job) : 0;
    while (result == 0 && job->completed.count < least && job->in_flight > 0) {
        result = wait_and_progress(job, FOREVER_US);
    }
    if (job->completed.count == 0) {
        return result;
    }
    unsigned count = min(job->completed.count, most);
    for (unsigned i = 0; i < count; i++) {
        job->events[i] = pop(&job->completed)->io_u;
    }
    return (int)count;
}

static struct io_u *engine_event(struct thread_data *td, int index) {
    const struct job *job = td->io_ops_data;
    return job->events[index];
}

// The last hook before fio frees its buffers. It ends the requests that fio has left behind. fio
// calls it only for idle requests, but it has at least one whenever it sets td->done.
static void engine_io_u_free(struct thread_data *td, struct io_u *io_u) {
    (void)io_u;
    struct job *job = td->io_ops_data;
    if (job == NULL) {
        return;
    }
    int result = 0;
    while (result == 0 && job->in_flight > 0) {
        result = wait_and_progress(job, FOREVER_US);
    }
    while (result == 0 && job->completed.count > 0) {
        result = -pop(&job->completed)->io_u->error;
    }
    if (result != 0 && td->error == 0) {
        fail(td, -result, "a request has failed at the end of the job");
    }
}

// The job's file is only a name. By default, unlink=1 would delete a local file of that name.
static int engine_ignore_file(struct thread_data *td, struct fio_file *file) {
    (void)td;
    (void)file;
    return 0;
}

static struct ioengine_ops engine = {
    .name = "copygate",
    .version = FIO_IOOPS_VERSION,
    .flags = FIO_DISKLESSIO | FIO_NOEXTEND | FIO_NODISKUTIL | FIO_MEMALIGN | FIO_NO_OFFLOAD |
             FIO_ASYNCIO_SETS_ISSUE_TIME,
    .setup = engine_setup,
    .init = engine_init,
    .cleanup = engine_cleanup,
    .io_u_free = engine_io_u_free,
    .queue = engine_queue,
    .commit = engine_commit,
    .getevents = engine_getevents,
    .event = engine_event,
    .open_file = engine_ignore_file,
    .unlink_file = engine_ignore_file,
    .options = options,
    .option_struct_size = sizeof(struct engine_options),
};

CG_API void get_ioengine(struct ioengine_ops **ops);

// fio's own check is not enough: versions with the same FIO_IOOPS_VERSION differ in their jobs'
// layout. So nothing of another version is touched, not even its log.
CG_API void get_ioengine(struct ioengine_ops **ops) {
    const char *running = dlsym(RTLD_DEFAULT, "fio_version_string");
    if (running == NULL || strcmp(running, FIO_VERSION) != 0) {
        fprintf(stderr,
                "copygate: this engine was built for %s, but this is %s. Build it for this fio "
                "with: make fio-engine FIO_SOURCE=DIRECTORY\n",
                FIO_VERSION, running ?: "an unknown version");
        exit(EXIT_FAILURE);
    }
    *ops = &engine;
}
