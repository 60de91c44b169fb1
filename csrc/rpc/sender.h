// SPDX-License-Identifier: BSD-3-Clause
//
// What waits to be sent on one socket: pieces of a head (encoded by us) and user data (sent from
// where it is), many per system call.
#ifndef CG_RPC_SENDER_H
#define CG_RPC_SENDER_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/uio.h>

#include "base/list.h"
#include "rpc/stream.h"

struct cg_tls;

struct cg_send_item {
    struct cg_list node;
    const uint8_t *head;
    uint32_t head_length;
    uint32_t length; // head and iov together
    uint32_t sent;
    int iovcnt;
    const struct iovec *iov;
};

struct cg_sender {
    struct cg_list queue;
    uint64_t queued_bytes; // not yet taken by the socket
    uint64_t sent_bytes;   // ever
    bool blocked;          // the socket takes no more, and is watched for it
    struct cg_tls *tls;    // the owner's; NULL: plain. What it has encrypted counts as taken.
    // The socket has taken the whole item; it is off the queue.
    void (*sent)(struct cg_sender *sender, struct cg_send_item *item);
};

void cg_sender_init(struct cg_sender *sender,
                    void (*sent)(struct cg_sender *sender, struct cg_send_item *item));

// Queues an item; head, head_length, iov, iovcnt and length are set.
void cg_sender_push(struct cg_sender *sender, struct cg_send_item *item);

// Takes an item off the queue: one of which nothing was sent, or when the connection is gone.
void cg_sender_remove(struct cg_sender *sender, struct cg_send_item *item);

// Sends as much as `stream` takes. While more is queued, the stream is watched for EPOLLOUT: call
// this again then. Returns 0 or -errno.
int cg_sender_flush(struct cg_sender *sender, struct cg_stream *stream);

#endif
