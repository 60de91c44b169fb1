// SPDX-License-Identifier: BSD-3-Clause
#include "rpc/sender.h"

#include <sys/epoll.h>

#include "rpc/tls_stream.h"

// The kernel's own limit is 1024.
#define IOV_AT_ONCE 1024

void cg_sender_init(struct cg_sender *sender,
                    void (*sent)(struct cg_sender *sender, struct cg_send_item *item)) {
    *sender = (struct cg_sender){.sent = sent};
    cg_list_init(&sender->queue);
}

void cg_sender_push(struct cg_sender *sender, struct cg_send_item *item) {
    item->sent = 0;
    sender->queued_bytes += item->length;
    cg_list_push_back(&sender->queue, &item->node);
}

void cg_sender_remove(struct cg_sender *sender, struct cg_send_item *item) {
    sender->queued_bytes -= item->length - item->sent;
    cg_list_remove(&item->node);
}

// Adds what is left of `item` to iov[*count ...]; false when there was not room for all of it.
static bool gather(const struct cg_send_item *item, struct iovec *iov, int *count, size_t *bytes) {
    uint32_t skip = item->sent;
    if (skip < item->head_length) {
        if (*count == IOV_AT_ONCE) {
            return false;
        }
        iov[*count].iov_base = (void *)(uintptr_t)(item->head + skip);
        iov[*count].iov_len = item->head_length - skip;
        *bytes += item->head_length - skip;
        (*count)++;
        skip = 0;
    } else {
        skip -= item->head_length;
    }
    for (int i = 0; i < item->iovcnt; i++) {
        size_t length = item->iov[i].iov_len;
        if (length <= skip) {
            skip -= (uint32_t)length;
            continue;
        }
        if (*count == IOV_AT_ONCE) {
            return false;
        }
        iov[*count].iov_base = (char *)item->iov[i].iov_base + skip;
        iov[*count].iov_len = length - skip;
        *bytes += length - skip;
        (*count)++;
        skip = 0;
    }
    return true;
}

static int gather_queue(struct cg_sender *sender, struct iovec *iov, size_t *bytes) {
    int count = 0;
    CG_LIST_FOREACH (node, &sender->queue) {
        if (!gather(CG_CONTAINER_OF(node, struct cg_send_item, node), iov, &count, bytes)) {
            break;
        }
    }
    return count;
}

static void account(struct cg_sender *sender, size_t taken) {
    sender->queued_bytes -= taken;
    sender->sent_bytes += taken;
    while (taken > 0) {
        struct cg_send_item *item = CG_CONTAINER_OF(sender->queue.next, struct cg_send_item, node);
        size_t left = item->length - item->sent;
        if (taken < left) {
            item->sent += (uint32_t)taken;
            return;
        }
        taken -= left;
        item->sent = item->length;
        cg_list_remove(&item->node);
        sender->sent(sender, item);
    }
}

// 1: the socket has taken all; 0: it takes no more now; -errno.
static int send_queued(struct cg_sender *sender, struct cg_stream *stream) {
    struct iovec iov[IOV_AT_ONCE];
    while (!cg_list_empty(&sender->queue)) {
        size_t bytes = 0;
        int count = gather_queue(sender, iov, &bytes);
        ssize_t n = cg_stream_write(stream, iov, count);
        if (n < 0) {
            return (int)n;
        }
        account(sender, (size_t)n);
        if ((size_t)n < bytes) {
            return 0;
        }
    }
    return 1;
}

// As send_queued.
static int send_encrypted(struct cg_sender *sender) {
    struct iovec iov[IOV_AT_ONCE];
    int result;
    while ((result = cg_tls_flush(sender->tls)) == 1 && !cg_list_empty(&sender->queue)) {
        size_t bytes = 0;
        ssize_t taken = cg_tls_encrypt(sender->tls, iov, gather_queue(sender, iov, &bytes));
        if (taken < 0) {
            return (int)taken;
        }
        account(sender, (size_t)taken);
    }
    return result;
}

int cg_sender_flush(struct cg_sender *sender, struct cg_stream *stream) {
    int result = sender->tls != NULL ? send_encrypted(sender) : send_queued(sender, stream);
    bool blocked = result == 0;
    if (result < 0 || blocked == sender->blocked) {
        return result < 0 ? result : 0;
    }
    sender->blocked = blocked;
    return cg_stream_rewatch(stream, EPOLLIN | EPOLLRDHUP | (blocked ? EPOLLOUT : 0U));
}
