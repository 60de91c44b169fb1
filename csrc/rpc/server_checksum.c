// SPDX-License-Identifier: BSD-3-Clause
//
// The checksums of a server's requests and replies.
#include <stdlib.h>

#include "base/clock.h"
#include "base/crc32c.h"
#include "base/log.h"
#include "rpc/server_internal.h"

#define BLOCK_SIZE 4096U // of cg_crc32c_append_block

// Room for `count` checksums that lasts as long as the request, or NULL.
static uint32_t *make_block_crcs(struct cg_server_exchange *exchange, uint32_t count) {
    if (count <= CG_REQUEST_CRCS_INLINE) {
        return exchange->crcs_inline;
    }
    exchange->crcs_allocated = malloc(count * sizeof(uint32_t));
    return exchange->crcs_allocated;
}

bool cg_server_attachment_intact(struct cg_server_exchange *exchange, uint32_t expected) {
    const uint8_t *data = exchange->buffer_iov.iov_base;
    uint32_t length = exchange->request.attachment_length;
    uint32_t count = length / BLOCK_SIZE;
    uint32_t *crcs = length % BLOCK_SIZE == 0 ? make_block_crcs(exchange, count) : NULL;
    if (crcs == NULL) {
        return cg_crc32c(0, data, length) == expected;
    }
    uint32_t crc = 0;
    for (uint32_t i = 0; i < count; i++) {
        crcs[i] = cg_crc32c(0, data + (size_t)i * BLOCK_SIZE, BLOCK_SIZE);
        crc = cg_crc32c_append_block(crc, crcs[i]);
    }
    exchange->request.block_crcs = crcs;
    return crc == expected;
}

void cg_server_add_checksums(struct cg_server_exchange *exchange) {
    struct cg_send_item *item = &exchange->item;
    uint32_t length = item->length - item->head_length;
    bool known = exchange->request.has_reply_crc && length > 0;
    cg_checksums_add(item,
                     known ? exchange->request.reply_crc : cg_checksum_iov(item->iov, length));
}

void cg_server_count_damage(struct cg_connection *connection) {
    struct cg_server *server = connection->server;
    uint64_t now_ns = cg_reactor_now(server->reactor);
    server->stats.checksum_errors++;
    if (now_ns >= server->checksum_log_ns) {
        cg_log(CG_LOG_WARNING,
               "a request from %s failed its checksum; if this recurs, check the network",
               connection->caller.address);
        server->checksum_log_ns = now_ns + CG_NS_PER_S;
    }
}
