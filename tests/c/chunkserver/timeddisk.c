// SPDX-License-Identifier: BSD-3-Clause
#include "timeddisk.h"

#include <assert.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>

#include "base/clock.h"

#define PAGE        4096U
#define PAGES_MAX   8192U // of a chunk file
#define FILES_MAX   128U
#define HANDLES_MAX 256U

struct file {
    char path[128];
    bool is_chunk;
    bool dirty[PAGES_MAX];
};

static struct {
    const struct cg_disk_ops *inner;
    struct cg_disk_ops ops;
    enum timeddisk_kind kind;
    struct timeddisk_counts counts;
    struct file files[FILES_MAX];
    struct file *file_of[HANDLES_MAX];
    bool is_direct[HANDLES_MAX];
    const struct file *head_file; // where the last request ended
    uint64_t head_offset;
} timed;

static uint64_t rotating_ns(const struct file *file, uint64_t offset, uint64_t length) {
    const uint64_t half_turn_ns = 4 * CG_NS_PER_MS;
    uint64_t position_ns = 8 * CG_NS_PER_MS;
    if (file == timed.head_file && offset >= timed.head_offset) {
        // Each write of the log waits for the one before, and so misses its sector.
        uint64_t gap_ns = (offset - timed.head_offset) * 1000 / 150;
        position_ns = file->is_chunk && gap_ns < half_turn_ns ? gap_ns : half_turn_ns;
    }
    return position_ns + length * 1000 / 150;
}

static void request(const struct file *file, uint64_t offset, uint64_t length) {
    timed.counts.requests++;
    timed.counts.busy_ns +=
        timed.kind == TIMEDDISK_FLASH ? 10000 + length : rotating_ns(file, offset, length);
    timed.head_file = file;
    timed.head_offset = offset + length;
}

static void count_write(int handle, uint64_t offset, uint64_t length) {
    struct file *file = timed.file_of[handle];
    if (!file->is_chunk || timed.is_direct[handle]) {
        timed.counts.direct_writes += file->is_chunk;
        request(file, offset, length);
        return;
    }
    timed.counts.cached_writes++;
    for (uint64_t page = offset / PAGE; page * PAGE < offset + length; page++) {
        assert(page < PAGES_MAX);
        file->dirty[page] = true;
    }
}

static void write_back(struct file *file, uint64_t first, uint64_t end) {
    assert(end <= PAGES_MAX);
    for (uint64_t page = first; page < end; page++) {
        uint64_t from = page;
        while (page < end && file->dirty[page]) {
            file->dirty[page++] = false;
        }
        if (page > from) {
            request(file, from * PAGE, (page - from) * PAGE);
        }
    }
}

static int timed_open(struct cg_disk *disk, const char *path, int flags) {
    int handle = timed.inner->open(disk, path, flags);
    if (handle < 0) {
        return handle;
    }
    struct file *file = timed.files;
    while (file->path[0] != '\0' && strcmp(file->path, path) != 0) {
        file++;
        assert(file < timed.files + FILES_MAX);
    }
    snprintf(file->path, sizeof(file->path), "%s", path);
    file->is_chunk = strstr(path, "/chunk_") != NULL;
    assert((unsigned)handle < HANDLES_MAX);
    timed.file_of[handle] = file;
    timed.is_direct[handle] = (flags & O_DIRECT) != 0;
    return handle;
}

static int64_t timed_write(struct cg_disk *disk, int handle, const void *data, uint64_t length,
                           uint64_t offset) {
    count_write(handle, offset, length);
    return timed.inner->write(disk, handle, data, length, offset);
}

static void timed_submit(struct cg_disk *disk, struct cg_file_op *op) {
    uint64_t length = 0;
    for (int i = 0; op->opcode != CG_FILE_CALL && i < op->iovcnt; i++) {
        length += op->iov[i].iov_len;
    }
    if (op->opcode == CG_FILE_WRITE || op->opcode == CG_FILE_WRITE_BUFFERED) {
        count_write(op->fd, op->offset, length);
    } else if (op->opcode == CG_FILE_READ && !timed.file_of[op->fd]->is_chunk) {
        request(timed.file_of[op->fd], op->offset, length);
    } else if (op->opcode == CG_FILE_WRITE_BACK || op->opcode == CG_FILE_SYNC_RANGE) {
        timed.counts.slices++;
        write_back(timed.file_of[op->fd], op->offset / PAGE, (op->offset + op->length) / PAGE);
    } else if (op->opcode == CG_FILE_FDATASYNC) {
        write_back(timed.file_of[op->fd], 0, PAGES_MAX);
    }
    timed.inner->submit(disk, op);
}

const struct timeddisk_counts *timeddisk_attach(struct simdisk *sim, enum timeddisk_kind kind) {
    struct cg_disk *disk = simdisk_disk(sim);
    memset(&timed, 0, sizeof(timed));
    timed.kind = kind;
    timed.inner = disk->ops;
    timed.ops = *disk->ops;
    timed.ops.open = timed_open;
    timed.ops.write = timed_write;
    timed.ops.submit = timed_submit;
    disk->ops = &timed.ops;
    return &timed.counts;
}
