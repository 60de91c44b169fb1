// SPDX-License-Identifier: BSD-3-Clause
#include "base/buffer.h"

#include <assert.h>
#include <errno.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

// Classes are powers of two from 4 KiB to 64 MiB, the largest attachment that a frame can carry.
#define CLASS_COUNT 15U
#define CLASS_MAX   ((size_t)CG_BUFFER_ALIGNMENT << (CLASS_COUNT - 1))

#define HUGE_PAGE ((size_t)2 << 20)
// Smaller ones would keep a whole huge page for little, so all their classes share one.
#define HUGE_FROM ((size_t)256 << 10)

// Memory in huge pages that several buffers share, or a large one has for itself.
struct cg_buffer_piece {
    uint8_t *data;
    size_t length;
    unsigned refs; // its buffers, and the pool while this is its `shared` piece
};

struct cg_buffer_pool {
    size_t limit_bytes;
    size_t in_use_bytes;
    size_t cached_bytes; // of free buffers; with in_use_bytes never more than limit_bytes
    struct cg_buffer *free[CLASS_COUNT];
    bool all_huge;
    struct cg_buffer_piece *shared; // the next small buffer is cut from it; may be NULL
    size_t shared_used;             // bytes
    void (*reclaim)(void *context, size_t bytes); // may be NULL
    void *reclaim_context;
};

static unsigned class_of(size_t length) {
    if (length <= CG_BUFFER_ALIGNMENT) {
        return 0;
    }
    return 64U - (unsigned)__builtin_clzll((unsigned long long)(length - 1)) - 12U;
}

static size_t class_size(unsigned class) {
    return (size_t)CG_BUFFER_ALIGNMENT << class;
}

int cg_buffer_pool_create(size_t limit_bytes, struct cg_buffer_pool **out) {
    if (limit_bytes < CG_BUFFER_ALIGNMENT) {
        return -EINVAL;
    }
    struct cg_buffer_pool *pool = calloc(1, sizeof(*pool));
    if (pool == NULL) {
        return -ENOMEM;
    }
    pool->limit_bytes = limit_bytes;
    *out = pool;
    return 0;
}

void cg_buffer_pool_use_huge_pages(struct cg_buffer_pool *pool) {
    pool->all_huge = true;
}

void cg_buffer_pool_set_reclaim(struct cg_buffer_pool *pool,
                                void (*reclaim)(void *context, size_t bytes), void *context) {
    pool->reclaim = reclaim;
    pool->reclaim_context = context;
}

// ---- Memory

static void unref_piece(struct cg_buffer_piece *piece) {
    if (piece != NULL && --piece->refs == 0) {
        munmap(piece->data, piece->length);
        free(piece);
    }
}

static void free_buffer(struct cg_buffer *buffer) {
    struct cg_buffer_piece *piece = buffer->piece;
    if (piece == NULL) {
        free(buffer->data);
    } else if (piece->refs > 1) {
        // Otherwise the kernel would later make a whole huge page of what remains.
        (void)madvise(piece->data, piece->length, MADV_NOHUGEPAGE);
        (void)madvise(buffer->data, buffer->capacity, MADV_DONTNEED);
    }
    unref_piece(piece);
    free(buffer);
}

static void free_cached(struct cg_buffer_pool *pool, unsigned class) {
    struct cg_buffer *buffer = pool->free[class];
    pool->free[class] = buffer->next_free;
    pool->cached_bytes -= buffer->capacity;
    free_buffer(buffer);
}

void cg_buffer_pool_destroy(struct cg_buffer_pool *pool) {
    if (pool == NULL) {
        return;
    }
    assert(pool->in_use_bytes == 0);
    for (unsigned class = 0; class < CLASS_COUNT; class++) {
        while (pool->free[class] != NULL) {
            free_cached(pool, class);
        }
    }
    unref_piece(pool->shared);
    free(pool);
}

size_t cg_buffer_pool_limit(const struct cg_buffer_pool *pool) {
    return pool->limit_bytes;
}

size_t cg_buffer_pool_in_use(const struct cg_buffer_pool *pool) {
    return pool->in_use_bytes;
}

static void cache(struct cg_buffer *buffer) {
    struct cg_buffer_pool *pool = buffer->pool;
    unsigned class = class_of(buffer->capacity);
    buffer->next_free = pool->free[class];
    pool->free[class] = buffer;
    pool->cached_bytes += buffer->capacity;
}

// Gives cached buffers of other classes back so that `size` more bytes keep within the limit.
static void make_room(struct cg_buffer_pool *pool, size_t size) {
    for (unsigned class = CLASS_COUNT; class-- > 0;) {
        while (pool->in_use_bytes + pool->cached_bytes + size > pool->limit_bytes) {
            if (pool->free[class] == NULL) {
                break;
            }
            free_cached(pool, class);
        }
    }
}

static struct cg_buffer *make_buffer(struct cg_buffer_pool *pool, uint8_t *data, size_t size) {
    struct cg_buffer *buffer = malloc(sizeof(*buffer));
    if (buffer != NULL) {
        *buffer = (struct cg_buffer){.data = data, .capacity = (uint32_t)size, .pool = pool};
    }
    return buffer;
}

// `length` bytes that begin with a huge page; NULL: there are none. Where the system has no huge
// pages for programs they are ordinary ones.
static struct cg_buffer_piece *create_piece(size_t length) {
    struct cg_buffer_piece *piece = malloc(sizeof(*piece));
    if (piece == NULL) {
        return NULL;
    }
    size_t reserved = length + HUGE_PAGE;
    uint8_t *memory =
        mmap(NULL, reserved, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (memory == MAP_FAILED) {
        free(piece);
        return NULL;
    }
    size_t before = -(uintptr_t)memory & (HUGE_PAGE - 1);
    if (before > 0) {
        munmap(memory, before);
    }
    munmap(memory + before + length, HUGE_PAGE - before);
    *piece = (struct cg_buffer_piece){.data = memory + before, .length = length};
    (void)madvise(piece->data, length, MADV_HUGEPAGE);
    return piece;
}

// Fills a piece with buffers: all but the one that is returned are free ones of the pool.
static struct cg_buffer *create_huge(struct cg_buffer_pool *pool, size_t size) {
    size_t length = size < HUGE_PAGE ? HUGE_PAGE : size;
    if (length > pool->limit_bytes - pool->in_use_bytes) {
        return NULL;
    }
    make_room(pool, length);
    struct cg_buffer_piece *piece = create_piece(length);
    if (piece == NULL) {
        return NULL;
    }
    struct cg_buffer *first = NULL;
    for (size_t at = 0; at < length; at += size) {
        struct cg_buffer *buffer = make_buffer(pool, piece->data + at, size);
        if (buffer == NULL) {
            break;
        }
        buffer->piece = piece;
        piece->refs++;
        if (first == NULL) {
            first = buffer;
        } else {
            cache(buffer);
        }
    }
    if (first == NULL) {
        munmap(piece->data, piece->length);
        free(piece);
    }
    return first;
}

// Cuts a small buffer from the shared piece, which is replaced when it has too little left.
static struct cg_buffer *create_shared(struct cg_buffer_pool *pool, size_t size) {
    assert(size < HUGE_FROM);
    if (pool->shared == NULL || pool->shared_used + size > pool->shared->length) {
        struct cg_buffer_piece *piece = create_piece(HUGE_PAGE);
        if (piece == NULL) {
            return NULL;
        }
        unref_piece(pool->shared);
        piece->refs = 1;
        pool->shared = piece;
        pool->shared_used = 0;
    }
    struct cg_buffer *buffer = make_buffer(pool, pool->shared->data + pool->shared_used, size);
    if (buffer != NULL) {
        buffer->piece = pool->shared;
        pool->shared->refs++;
        pool->shared_used += size;
    }
    return buffer;
}

static struct cg_buffer *create_buffer(struct cg_buffer_pool *pool, size_t size) {
    // The kernel frees only whole pages, so the buffers of a piece must not share one.
    bool whole_pages = size % (size_t)getpagesize() == 0;
    struct cg_buffer *buffer = whole_pages && size >= HUGE_FROM ? create_huge(pool, size) : NULL;
    if (buffer != NULL) {
        return buffer;
    }
    make_room(pool, size);
    buffer = whole_pages && pool->all_huge && size < HUGE_FROM ? create_shared(pool, size) : NULL;
    if (buffer != NULL) {
        return buffer;
    }
    uint8_t *data = aligned_alloc(CG_BUFFER_ALIGNMENT, size);
    buffer = data != NULL ? make_buffer(pool, data, size) : NULL;
    if (buffer == NULL) {
        free(data);
    }
    return buffer;
}

// ---- Use

struct cg_buffer *cg_buffer_alloc(struct cg_buffer_pool *pool, size_t length) {
    if (length > CLASS_MAX) {
        return NULL;
    }
    unsigned class = class_of(length);
    size_t size = class_size(class);
    if (size > pool->limit_bytes - pool->in_use_bytes && pool->reclaim != NULL) {
        pool->reclaim(pool->reclaim_context, pool->in_use_bytes + size - pool->limit_bytes);
    }
    if (size > pool->limit_bytes - pool->in_use_bytes) {
        return NULL;
    }
    struct cg_buffer *buffer = pool->free[class];
    if (buffer != NULL) {
        pool->free[class] = buffer->next_free;
        pool->cached_bytes -= size;
    } else {
        buffer = create_buffer(pool, size);
        if (buffer == NULL) {
            return NULL;
        }
    }
    pool->in_use_bytes += size;
    buffer->refs = 1;
    buffer->next_free = NULL;
    return buffer;
}

struct cg_buffer *cg_buffer_ref(struct cg_buffer *buffer) {
    assert(buffer->refs > 0 && buffer->refs < UINT32_MAX);
    buffer->refs++;
    return buffer;
}

void cg_buffer_unref(struct cg_buffer *buffer) {
    if (buffer == NULL) {
        return;
    }
    assert(buffer->refs > 0);
    if (--buffer->refs > 0) {
        return;
    }
    buffer->pool->in_use_bytes -= buffer->capacity;
    cache(buffer);
}
