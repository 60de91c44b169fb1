// SPDX-License-Identifier: BSD-3-Clause
//
// The released layouts of the public structs. A line here is never changed or removed: compiled
// programs depend on it. copygate.h states how each struct may grow.
#include "volume/abi.h"

#include <assert.h>
#include <string.h>

#if UINTPTR_MAX == UINT64_MAX // the numbers are those of 64-bit systems

#define FIELD(type, field, offset)                                                                 \
    _Static_assert(offsetof(struct type, field) == (offset), #type "." #field " must not move")
#define FROZEN(type, size)                                                                         \
    _Static_assert(sizeof(struct type) == (size), #type " has no size field and must not grow")

FIELD(cg_client_options, struct_size, 0);
FIELD(cg_client_options, mode, 4);
FIELD(cg_client_options, mds, 8);
FIELD(cg_client_options, owner, 16);
FIELD(cg_client_options, root_password, 24);
FIELD(cg_client_options, log, 32);
FIELD(cg_client_options, log_context, 40);
FIELD(cg_client_options, identity, 48);
FIELD(cg_client_options, error, 56);
FIELD(cg_client_options, error_size, 64);

FIELD(cg_volume_options, struct_size, 0);
FIELD(cg_volume_options, path, 8);
FIELD(cg_volume_options, flags, 16);
FIELD(cg_volume_options, inflight_max, 20);
FIELD(cg_volume_options, io_timeout_ms, 24);
FIELD(cg_volume_options, open_timeout_ms, 32);
FIELD(cg_volume_options, on_event, 40);
FIELD(cg_volume_options, event_user, 48);

FIELD(cg_volume_info, size, 0);
FIELD(cg_volume_info, volume_id, 8);
FIELD(cg_volume_info, uuid, 16);
FIELD(cg_volume_info, epoch, 32);
FIELD(cg_volume_info, block_size, 40);
FIELD(cg_volume_info, chunk_size, 44);
FIELD(cg_volume_info, segment_size, 48);
FIELD(cg_volume_info, stripe_unit, 56);
FIELD(cg_volume_info, stripe_count, 60);
FIELD(cg_volume_info, max_io, 64);
FIELD(cg_volume_info, read_only, 68);
FIELD(cg_volume_info, native, 69);
FIELD(cg_volume_info, suspect, 70);
FIELD(cg_volume_info, snapshot, 72);

FIELD(cg_volume_stats, reads, 0);
FIELD(cg_volume_stats, writes, 8);
FIELD(cg_volume_stats, others, 16);
FIELD(cg_volume_stats, read_bytes, 24);
FIELD(cg_volume_stats, written_bytes, 32);
FIELD(cg_volume_stats, errors, 40);
FIELD(cg_volume_stats, requests, 48);
FIELD(cg_volume_stats, retries, 56);
FIELD(cg_volume_stats, redirects, 64);
FIELD(cg_volume_stats, timeouts, 72);
FIELD(cg_volume_stats, overloads, 80);
FIELD(cg_volume_stats, local_reads, 88);
FIELD(cg_volume_stats, inflight, 96);
FIELD(cg_volume_stats, served_requests, 104);

FROZEN(cg_extent, 24);
FIELD(cg_extent, offset, 0);
FIELD(cg_extent, length, 8);
FIELD(cg_extent, flags, 16);

FROZEN(cg_io, 296);
FIELD(cg_io, op, 0);
FIELD(cg_io, flags, 4);
FIELD(cg_io, offset, 8);
FIELD(cg_io, length, 16);
FIELD(cg_io, iov, 24);
FIELD(cg_io, iovcnt, 32);
FIELD(cg_io, timeout_ms, 40);
FIELD(cg_io, extents, 48);
FIELD(cg_io, extent_capacity, 56);
FIELD(cg_io, done, 64);
FIELD(cg_io, user, 72);
FIELD(cg_io, result, 80);
FIELD(cg_io, extent_count, 84);
FIELD(cg_io, mismatch_offset, 88);
FIELD(cg_io, internal, 96);
FIELD(cg_io, since, 288);

FROZEN(cg_state_call, 128);
FIELD(cg_state_call, op, 0);
FIELD(cg_state_call, flags, 4);
FIELD(cg_state_call, revision_known, 8);
FIELD(cg_state_call, data, 16);
FIELD(cg_state_call, length, 24);
FIELD(cg_state_call, capacity, 28);
FIELD(cg_state_call, buffer, 32);
FIELD(cg_state_call, epoch, 40);
FIELD(cg_state_call, timeout_ms, 48);
FIELD(cg_state_call, done, 56);
FIELD(cg_state_call, user, 64);
FIELD(cg_state_call, result, 72);
FIELD(cg_state_call, revision, 80);
FIELD(cg_state_call, buffer_length, 88);
FIELD(cg_state_call, internal, 96);

#endif

void cg_abi_copy(void *to, size_t to_size, const void *from, size_t from_size) {
    assert(to != NULL && from != NULL);
    size_t common = to_size < from_size ? to_size : from_size;
    memcpy(to, from, common);
    memset((char *)to + common, 0, to_size - common);
}
