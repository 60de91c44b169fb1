// SPDX-License-Identifier: BSD-3-Clause
//
// Coalescing, as network cards do with interrupts (decision 32). A client that is slower than the
// server sends its requests one by one, and pays for waking the server with each. While it has many
// replies yet to read it cannot be waiting for the next one: then its socket is not watched for a
// moment, and what has come meanwhile is served together. The reactor's thread.
#ifndef CG_FRONTENDS_NBD_COALESCE_H
#define CG_FRONTENDS_NBD_COALESCE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/reactor.h"

// Asking the kernel what a client has yet to read is a system call. So many sends go without it
// after a client was found to keep up; and after a pause in which it ran out of replies.
#define NBD_COALESCE_SKIP         16U
#define NBD_COALESCE_SKIP_DRAINED 1024U

struct nbd_coalescer {
    struct cg_watch *watch; // NULL: the socket does not tell what its peer has yet to read
    struct cg_timer pause;  // armed while the socket is not watched for requests
    unsigned skip;          // sends until the next look
    bool was_behind;        // at the last one
    void (*failed)(struct nbd_coalescer *coalescer, int error);
};

// For the socket that `watch` is of; only unix sockets are coalesced. `failed` gets the -errno of a
// watch that could not be changed, and reports nothing any more.
void nbd_coalescer_init(struct nbd_coalescer *coalescer, struct cg_watch *watch,
                        void (*failed)(struct nbd_coalescer *coalescer, int error));

// Call before replies are sent that leave no request of the client unanswered; the last one has
// `reply_bytes`. May take EPOLLIN out of the watch's events, until a timer of some tens of
// microseconds puts it back.
void nbd_coalescer_sending(struct nbd_coalescer *coalescer, uint32_t reply_bytes);

// Call before the watch ends.
void nbd_coalescer_stop(struct nbd_coalescer *coalescer);

#endif
