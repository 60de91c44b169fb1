// SPDX-License-Identifier: BSD-3-Clause
//
// A user's program, valid as C99 and as C++: user_program MDS VOLUME SNAPSHOT.
// Each struct ends at an inaccessible page, so the library crashes if it reads or writes beyond
// one. The program prints "name value" lines.
#define _DEFAULT_SOURCE 1
#include <assert.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "copygate.h"

#define BLOCK          4096
#define UNINITIALISED  0xa5
#define GUARDED(t, by) ((struct t *)guarded(sizeof(struct t), by))

static struct cg_client *client;
static enum cg_client_mode mode;
static int completions[2];

static void *guarded(size_t size, int fill) {
    size_t page = (size_t)sysconf(_SC_PAGESIZE);
    char *start =
        (char *)mmap(NULL, 2 * page, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    assert(start != MAP_FAILED && mprotect(start + page, page, PROT_NONE) == 0);
    return memset(start + page - size, fill, size);
}

static void print(const char *name, uint64_t value) {
    printf("%s %llu\n", name, (unsigned long long)value);
}

static void on_io(struct cg_io *io) {
    assert(write(completions[1], io, 1) == 1);
}

static void on_state(struct cg_state_call *call) {
    assert(write(completions[1], call, 1) == 1);
}

static void await_completion(void) {
    char byte;
    while (mode == CG_CLIENT_FOREIGN_LOOP) {
        struct pollfd fds[2] = {{completions[0], POLLIN, 0}, {cg_client_fd(client), POLLIN, 0}};
        assert(cg_client_progress(client) >= 0 && poll(fds, 2, -1) > 0);
        if (fds[0].revents != 0) {
            break;
        }
    }
    assert(read(completions[0], &byte, 1) == 1);
}

static struct cg_volume *open_volume(const char *path, uint32_t flags) {
    struct cg_volume_options *options = GUARDED(cg_volume_options, 0);
    struct cg_volume *volume = NULL;
    char error[256];
    options->struct_size = sizeof(*options);
    options->path = path;
    options->flags = flags;
    if (cg_volume_open(client, options, &volume, error, sizeof(error)) != 0) {
        fprintf(stderr, "cannot open %s: %s\n", path, error);
        _exit(1);
    }
    return volume;
}

static struct cg_io *new_io(enum cg_op op, uint64_t offset, uint64_t length) {
    static char data[2 * BLOCK];
    static struct iovec iov = {data, 0};
    struct cg_io *io = GUARDED(cg_io, 0);
    iov.iov_len = op == CG_OP_COMPARE_AND_WRITE ? 2 * length : length;
    io->op = op;
    io->offset = offset;
    io->length = length;
    io->iov = &iov;
    io->iovcnt = 1;
    io->extents = GUARDED(cg_extent, UNINITIALISED);
    io->extent_capacity = 1;
    io->done = on_io;
    return io;
}

static void submit_every_operation(struct cg_volume *volume) {
    static const enum cg_op ops[] = {CG_OP_WRITE,        CG_OP_READ, CG_OP_COMPARE_AND_WRITE,
                                     CG_OP_WRITE_ZEROES, CG_OP_TRIM, CG_OP_BLOCK_STATUS,
                                     CG_OP_FLUSH};
    for (size_t i = 0; i < sizeof(ops) / sizeof(ops[0]); i++) {
        struct cg_io *aligned = new_io(ops[i], 0, BLOCK);
        cg_submit(volume, aligned);
        await_completion();
        struct cg_io *unaligned = new_io(ops[i], BLOCK + 512, 512);
        cg_submit_batch(volume, &unaligned, 1);
        await_completion();
        assert(aligned->result == 0 && unaligned->result == 0);
    }
}

static void get_state(struct cg_volume *volume) {
    struct cg_state_call *call = GUARDED(cg_state_call, 0);
    call->op = CG_STATE_GET;
    call->capacity = 8;
    call->buffer = guarded(call->capacity, 0);
    call->done = on_state;
    cg_state_submit(volume, call);
    await_completion();
    assert(call->result == 0);
}

static void describe(struct cg_volume *volume) {
    struct cg_volume_info *info = GUARDED(cg_volume_info, UNINITIALISED);
    struct cg_volume_stats *stats = GUARDED(cg_volume_stats, UNINITIALISED);
    cg_volume_info(volume, info);
    cg_volume_stats(volume, stats);
    print("size", info->size);
    print("block_size", info->block_size);
    print("native", info->native);
    print("reads", stats->reads);
    print("errors", stats->errors);
    print("inflight", stats->inflight);
}

// Calls through pointers: a function's address must lead to the same result as its name.
static void describe_snapshot(struct cg_volume *volume, const char *path) {
    void (*volatile get_info)(const struct cg_volume *, struct cg_volume_info *) = cg_volume_info;
    void (*volatile get_stats)(const struct cg_volume *, struct cg_volume_stats *) =
        &cg_volume_stats;
    struct cg_volume_info *info = GUARDED(cg_volume_info, UNINITIALISED);
    struct cg_volume_stats *stats = GUARDED(cg_volume_stats, UNINITIALISED);
    get_info(open_volume(path, CG_OPEN_READ_ONLY), info);
    get_stats(volume, stats);
    print("snapshot", info->snapshot);
    print("suspect", *(const unsigned char *)&info->suspect);
    print("served_requests", stats->served_requests);

    struct cg_io *changes = new_io(CG_OP_CHANGES, 0, BLOCK);
    changes->since = 1;
    cg_submit(volume, changes);
    await_completion();
    assert(changes->result == 0 && changes->extent_count == 1);
}

static void run(char **argv) {
    struct cg_client_options *options = GUARDED(cg_client_options, 0);
    options->struct_size = sizeof(*options);
    options->mode = mode;
    options->mds = argv[1];
    assert(cg_client_create(options, &client) == 0);
    struct cg_volume *volume = open_volume(argv[2], 0);
    submit_every_operation(volume);
    if (mode == CG_CLIENT_FOREIGN_LOOP) {
        get_state(volume);
    }
    describe(volume);
    describe_snapshot(volume, argv[3]);
    cg_client_destroy(client);
}

int main(int argc, char **argv) {
    assert(argc == 4 && pipe(completions) == 0);
    mode = CG_CLIENT_OWN_THREAD;
    run(argv);
    mode = CG_CLIENT_FOREIGN_LOOP;
    run(argv);
    return 0;
}
