// SPDX-License-Identifier: BSD-3-Clause
//
// Turns a cg_io into transfers: checks, limits, range locks, and emulation of what the engine
// lacks.
#ifndef CG_VOLUME_IO_IO_H
#define CG_VOLUME_IO_IO_H

#include "volume/session/session.h"

// Begins an IO on the reactor's thread.
void vol_io_begin(struct cg_volume *volume, struct cg_io *io);

// The kind of transfer that does the IO.
enum vol_kind vol_io_kind(const struct cg_volume *volume, const struct cg_io *io);

// Fails all IO with vol_io_error, without waiting for any server.
void vol_io_fail_all(struct cg_volume *volume);

// Makes the transfer and its requests that are not in doubt end in the next iteration (withdraw.c).
void vol_transfer_withdraw(struct vol_transfer *transfer);

// The range lock is held now (merge.c, io.c).
void vol_io_granted(struct vol_io *io);

// Unaligned IO on a store of whole blocks; for writes and zeroes the range lock is held.
void vol_merge_read(struct vol_io *io);
void vol_merge_write(struct vol_io *io);
void vol_merge_zeroes(struct vol_io *io);
// Compare-and-write here rather than at the store; the range lock is held.
void vol_merge_compare(struct vol_io *io);
// Calls vol_transfer_withdraw for the transfers that the above have started beside the IO's own.
void vol_merge_withdraw(struct vol_io *io);
// Frees what the above keep for the volume.
void vol_merge_free(struct cg_volume *volume);

enum vol_extent {
    VOL_EXTENT_HOLE,    // or not changed
    VOL_EXTENT_DATA,    // allocated, or changed
    VOL_EXTENT_PARENTS, // data that only a parent of a clone has
};

// BLOCK_STATUS has made progress, so its timeout begins again.
void vol_status_progress(struct vol_io *io);

// BLOCK_STATUS: adds what is known about the next `length` bytes, which is progress. False when the
// caller's array is full.
bool vol_status_add(struct vol_io *io, uint64_t length, enum vol_extent extent);

// Writes the part of `iov` from `skip` on that has `length` bytes to `out` (NULL: only counts it).
// Returns the number of pieces. iov has that many bytes.
int vol_iov_slice(const struct iovec *iov, int iovcnt, uint64_t skip, uint64_t length,
                  struct iovec *out);

#endif
