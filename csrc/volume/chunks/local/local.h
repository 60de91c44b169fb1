// SPDX-License-Identifier: BSD-3-Clause
// Local reads, which need no request on the chunkserver's machine.
//
//   shortcut.c    connects a volume to the local reader (local_read.h)
//   disk_read.c   asynchronous local reads
#ifndef CG_VOLUME_CHUNKS_LOCAL_LOCAL_H
#define CG_VOLUME_CHUNKS_LOCAL_LOCAL_H

#include "base/buffer.h"
#include "volume/chunks/local/local_read.h"
#include "volume/io/io.h"

void vol_local_open(struct cg_volume *volume);
void vol_local_close(struct cg_volume *volume);

// vol_engine.read_now. Returns 0, or -EAGAIN if the read needs a request. With `may_wait` it may
// wait briefly for the disk. Any thread.
int vol_local_read(struct cg_volume *volume, void *data, uint64_t length, uint64_t offset,
                   bool may_wait);

// Stores the single piece of a local read in *out. Returns false if the read needs a request.
bool vol_local_piece(const struct cg_volume *volume, uint64_t length, uint64_t offset,
                     struct cg_piece *out);
void vol_local_count(struct cg_volume *volume);

// Starts an asynchronous local read (disk_read.c). Returns false if the read needs a request.
bool vol_disk_read(struct vol_io *io);

// Take a reference to keep `data`. It is NULL if the read has failed, was late or is not valid.
typedef void vol_disk_done(void *user, struct cg_buffer *data);
// Reads what `pending` describes, and calls `done` by `until_ns`, but not inside this call. Returns
// false if it cannot begin. In both cases it calls cg_local_end, and closes a wish's descriptor.
bool vol_disk_start(struct cg_volume *volume, struct cg_local_pending *pending, uint64_t until_ns,
                    vol_disk_done *done, void *user);
void vol_disk_destroy(struct cg_client *client);

#endif
