// SPDX-License-Identifier: GPL-2.0-only
//
// An external IO engine for fio, on the public interface of the IO core. Each job has its own
// client and drives it on its own thread. packaging/build-fio-engine.sh compiles this file against
// fio's source, whose structures change with every version.
#include "config-host.h"

#include <copygate.h>
#include <dlfcn.h>
#include <poll.h>

#include "fio.h"
#include "optgroup.h"

// The core refuses more requests than this in a foreign loop, and splits long ones.
#define INFLIGHT_MIN 128U

struct engine_options {
    struct thread_data *td; // fio requires this as the first member
    char *volume;
    char *mds;
    char *owner;
    char *identity;
    unsigned shared;
    unsigned take_over;
};

#define OPTION(field, kind, text)                                                                  \
    {                                                                                              \
        .name = #field, .lname = #field, .type = kind,                                             \
        .off1 = offsetof(struct engine_options, field), .help = text,                              \
        .category = FIO_OPT_C_ENGINE, .group = FIO_OPT_G_INVALID                                   \
    }

static struct fio_option options[] = {
    OPTION(volume, FIO_OPT_STR_STORE, "The volume or snapshot"),
    OPTION(mds, FIO_OPT_STR_STORE, "Metadata servers (default: COPYGATE_MDS, or this machine's)"),
    OPTION(owner, FIO_OPT_STR_STORE, "The volume's owner"),
    OPTION(identity, FIO_OPT_STR_STORE, "The identity directory for a secured cluster, or none"),
    OPTION(shared, FIO_OPT_BOOL, "Write beside other writers, without any protection"),
    OPTION(take_over, FIO_OPT_BOOL, "Take the volume from its current writer"),
    {.name = NULL},
};

struct job {
    struct cg_client *client;
    struct cg_volume *volume;
    // A ring of the completed requests. It has room for the job's whole depth.
    struct io_u **completed;
    unsigned depth, first, count;
    unsigned reported; // the index of the first request that the last call of getevents returned
};

struct request {
    struct cg_io io;
    struct iovec iov;
    struct job *job;
};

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
    return (td_write(td) || td_trim(td)) && !td->o.verify_only;
}

static int open_volume(struct thread_data *td, struct job *job, uint32_t flags) {
    const struct engine_options *given = td->eo;
    const char *inherited = getenv("COPYGATE_MDS");
    bool is_root = given->owner != NULL && strcmp(given->owner, "root") == 0;
    char error[1024] = "cannot create a client";
    struct cg_client_options client = {
        .struct_size = sizeof(client),
        .mode = CG_CLIENT_FOREIGN_LOOP,
        .mds = given->mds ?: (inherited != NULL && *inherited ? inherited : "127.0.0.1:6700"),
        .owner = given->owner,
        .root_password = is_root ? getenv("COPYGATE_ROOT_PASSWORD") : NULL,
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
    if (result == -EBUSY && flags == CG_OPEN_NO_TAKEOVER) {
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
    const struct engine_options *given = td->eo;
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
    if (td->files_index == 0) {
        add_file(td, given->volume, 0, 0);
        td->o.nr_files = td->o.open_files = 1;
    }
    td->files[0]->real_file_size = info.size;
    fio_file_set_size_known(td->files[0]);
    return 0;
}

static uint32_t open_flags(const struct thread_data *td) {
    const struct engine_options *given = td->eo;
    if (!writes(td)) {
        return CG_OPEN_READ_ONLY;
    }
    return given->shared ? CG_OPEN_SHARED : given->take_over ? 0 : CG_OPEN_NO_TAKEOVER;
}

static int engine_init(struct thread_data *td) {
    if (!td->o.create_serialize) { // fio has not called engine_setup()
        return fail(td, EINVAL, "create_serialize=0 is not supported");
    }
    const struct fio_file *file = td->files[0];
    if (file->file_offset + file->io_size > file->real_file_size) {
        return fail(td, EINVAL, "offset= and size= reach beyond the end of the volume");
    }
    struct job *job = calloc(1, sizeof(*job));
    struct io_u **completed = calloc(td->o.iodepth, sizeof(*completed));
    if (job == NULL || completed == NULL ? fail(td, ENOMEM, "out of memory")
                                         : open_volume(td, job, open_flags(td))) {
        free(completed);
        free(job);
        return 1;
    }
    job->completed = completed;
    job->depth = td->o.iodepth;
    td->io_ops_data = job;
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
    free(job->completed);
    free(job);
}

static int engine_io_u_init(struct thread_data *td, struct io_u *io_u) {
    (void)td;
    io_u->engine_data = calloc(1, sizeof(struct request));
    return io_u->engine_data == NULL;
}

static void engine_io_u_free(struct thread_data *td, struct io_u *io_u) {
    (void)td;
    free(io_u->engine_data);
    io_u->engine_data = NULL;
}

static void on_done(struct cg_io *io) {
    struct io_u *io_u = io->user;
    struct job *job = ((struct request *)io_u->engine_data)->job;
    io_u->error = -io->result;
    io_u->resid = io->result != 0 ? io_u->xfer_buflen : 0;
    job->completed[(job->first + job->count++) % job->depth] = io_u;
}

static enum fio_q_status engine_queue(struct thread_data *td, struct io_u *io_u) {
    struct job *job = td->io_ops_data;
    // fio would take the time after this call, and so report no latency for cg_read_now().
    if (fio_fill_issue_time(td)) {
        fio_gettime(&io_u->issue_time, NULL);
        td->last_issue = io_u->issue_time;
    }
    if (ddir_sync(io_u->ddir)) {
        return FIO_Q_COMPLETED; // every completed write is durable
    }
    if (io_u->ddir == DDIR_READ &&
        cg_read_now(job->volume, io_u->xfer_buf, io_u->xfer_buflen, io_u->offset) == 0) {
        return FIO_Q_COMPLETED;
    }
    struct request *request = io_u->engine_data;
    request->job = job;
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
    io->user = io_u;
    cg_client_will_progress(job->client);
    cg_submit(job->volume, io);
    return FIO_Q_QUEUED;
}

static int engine_commit(struct thread_data *td) {
    const struct job *job = td->io_ops_data;
    io_u_mark_submit(td, td->io_u_queued);
    return min(cg_client_progress(job->client), 0);
}

static int engine_getevents(struct thread_data *td, unsigned least, unsigned most,
                            const struct timespec *timeout) {
    struct job *job = td->io_ops_data;
    struct pollfd client = {.fd = cg_client_fd(job->client), .events = POLLIN};
    int result = job->count < most ? cg_client_progress(job->client) : 0;
    while (result >= 0 && job->count < least && ppoll(&client, 1, timeout, NULL) != 0) {
        result = cg_client_progress(job->client);
    }
    if (result < 0) {
        return result;
    }
    unsigned count = min(job->count, most);
    job->reported = job->first;
    job->first = (job->first + count) % job->depth;
    job->count -= count;
    return (int)count;
}

static struct io_u *engine_event(struct thread_data *td, int index) {
    const struct job *job = td->io_ops_data;
    return job->completed[(job->reported + (unsigned)index) % job->depth];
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
    .io_u_init = engine_io_u_init,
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
