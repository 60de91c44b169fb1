// SPDX-License-Identifier: BSD-3-Clause
//
// Makes large allocations cheap under ASan, which maps fresh memory for each. The page faults would
// take most of the tests' time. Here freed blocks are reused, oldest first. What lies beyond the
// requested size, and a freed block, are poisoned, so ASan reports an access as use-after-poison.
//
// It also supplies what ASan lacks of the C library's allocator: mallinfo2() counts, and new memory
// is filled with a pattern.

// For tail calls. The leak check exempts the blocks whose direct caller is the dynamic linker.
#pragma GCC optimize("O2")

#include <malloc.h>
#include <pthread.h>
#include <sanitizer/asan_interface.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#define PAGE        4096U
#define LARGE_MIN   ((size_t)32 << 10)
#define LARGE_MAX   ((size_t)1 << 28)
#define FILLED_MAX  ((size_t)64 << 10) // of a block; filling more takes too long
#define KEPT_MAX    256U               // blocks of one size
#define QUARANTINED 2U                 // of them, the newest are not reused
// The allocator is called before ASan has its shadow memory.
#define UNCHECKED __attribute__((no_sanitize("address", "undefined")))
#define ALLOCATOR __attribute__((visibility("default"))) UNCHECKED

void *__interceptor_malloc(size_t size);
void *__interceptor_memalign(size_t alignment, size_t size);
void *__interceptor_realloc(void *block, size_t size);
void __interceptor_free(void *block);
int __sanitizer_get_ownership(const volatile void *block);
size_t __sanitizer_get_allocated_size(const volatile void *block);
size_t __sanitizer_get_current_allocated_bytes(void);

// A larger quarantine costs page faults too. ASan fills the blocks below LARGE_MIN.
ALLOCATOR __attribute__((weak)) const char *__asan_default_options(void) {
    return "quarantine_size_mb=16:max_malloc_fill_size=32768";
}

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct queue {
    void *blocks[KEPT_MAX];
    unsigned taken, added;
} freed[32]; // blocks of 2^index + 1 bytes; the odd size distinguishes them from others

static void take_lock(void) {
    pthread_mutex_lock(&lock);
}

static void drop_lock(void) {
    pthread_mutex_unlock(&lock);
}

__attribute__((constructor)) static void survive_fork(void) {
    pthread_atfork(take_lock, drop_lock, drop_lock);
}

UNCHECKED static bool is_large(size_t size) {
    return size >= LARGE_MIN && size <= LARGE_MAX;
}

// 0 unless the block comes from allocate().
UNCHECKED static size_t capacity_of(void *block) {
    if (block == NULL || (uintptr_t)block % PAGE != 0 || !__sanitizer_get_ownership(block)) {
        return 0;
    }
    size_t capacity = __sanitizer_get_allocated_size(block) - 1;
    return is_large(capacity) && (capacity & (capacity - 1)) == 0 ? capacity : 0;
}

static void *expose(char *block, size_t size, size_t capacity) {
    __asan_unpoison_memory_region(block, size);
    __asan_poison_memory_region(block + size, capacity + 1 - size);
    return memset(block, 0xbe, size < FILLED_MAX ? size : FILLED_MAX);
}

static void *allocate(size_t size) {
    unsigned index = 64U - (unsigned)__builtin_clzll(size - 1);
    size_t capacity = (size_t)1 << index;
    struct queue *queue = &freed[index];
    void *block = NULL;
    take_lock();
    if (queue->added - queue->taken > QUARANTINED) {
        void **slot = &queue->blocks[queue->taken++ % KEPT_MAX];
        block = *slot;
        *slot = NULL; // or it would hide a leak
    }
    drop_lock();
    block = block != NULL ? block : __interceptor_memalign(PAGE, capacity + 1);
    return block != NULL ? expose(block, size, capacity) : NULL;
}

static bool keep(char *block, size_t capacity) {
    (void)*(volatile char *)block; // reports a double free
    __asan_poison_memory_region(block, capacity);
    struct queue *queue = &freed[__builtin_ctzll(capacity)];
    take_lock();
    bool has_room = queue->added - queue->taken < KEPT_MAX;
    if (has_room) {
        queue->blocks[queue->added++ % KEPT_MAX] = block;
    }
    drop_lock();
    return has_room;
}

ALLOCATOR void *malloc(size_t size) {
    return is_large(size) ? allocate(size) : __interceptor_malloc(size);
}

ALLOCATOR void *aligned_alloc(size_t alignment, size_t size) {
    return is_large(size) && alignment <= PAGE ? allocate(size)
                                               : __interceptor_memalign(alignment, size);
}

ALLOCATOR void free(void *block) {
    size_t capacity = capacity_of(block);
    if (capacity == 0 || !keep(block, capacity)) {
        __interceptor_free(block);
    }
}

// Only `uordblks` is set. A large block counts with its capacity.
ALLOCATOR struct mallinfo2 mallinfo2(void) {
    size_t used = __sanitizer_get_current_allocated_bytes();
    take_lock();
    for (unsigned index = 0; index < sizeof(freed) / sizeof(freed[0]); index++) {
        used -= (freed[index].added - freed[index].taken) * (((size_t)1 << index) + 1);
    }
    drop_lock();
    return (struct mallinfo2){.uordblks = used};
}

ALLOCATOR void *realloc(void *block, size_t size) {
    size_t capacity = capacity_of(block);
    if (capacity == 0 && !is_large(size)) {
        return __interceptor_realloc(block, size);
    }
    void *moved = malloc(size);
    if (moved != NULL && block != NULL) {
        size_t old = __sanitizer_get_allocated_size(block);
        const char *end = __asan_region_is_poisoned(block, old);
        old = end != NULL ? (size_t)(end - (char *)block) : old;
        memcpy(moved, block, old < size ? old : size);
        free(block);
    }
    return moved;
}
