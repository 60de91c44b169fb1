// SPDX-License-Identifier: BSD-3-Clause
#include "chunkserver/service/ticket.h"

#include <assert.h>
#include <errno.h>
#include <gnutls/crypto.h>
#include <gnutls/gnutls.h>
#include <stdlib.h>
#include <string.h>

#include "base/bytes.h"
#include "chunkserver/service/state.h"

enum {
    AT_FORMAT = 0,
    AT_FLAGS = 1,
    AT_COUNT = 2,
    AT_SCOPE_VERSION = 4,
    AT_CREDENTIAL = 8,
    AT_VOLUMES = 16,
};

#define FORMAT        1U
#define FLAG_WRITABLE 1U
#define VOLUME_SIZE   12U // the ID, then a sequence number
#define MAC_SIZE      32U

static bool is_signed(const uint8_t *bytes, size_t length, const uint8_t *key) {
    uint8_t mac[MAC_SIZE];
    size_t signed_length = length - MAC_SIZE;
    int result =
        gnutls_hmac_fast(GNUTLS_MAC_SHA256, key, CG_TICKET_KEY_SIZE, bytes, signed_length, mac);
    return result == 0 && gnutls_memcmp(mac, bytes + signed_length, MAC_SIZE) == 0;
}

bool cg_ticket_open(const uint8_t *bytes, size_t length, const uint8_t key[CG_TICKET_KEY_SIZE],
                    struct cg_ticket *out) {
    if (length < AT_VOLUMES + VOLUME_SIZE + MAC_SIZE || !is_signed(bytes, length, key)) {
        return false;
    }
    uint32_t count = bytes[AT_COUNT] | (uint32_t)bytes[AT_COUNT + 1] << 8;
    if (bytes[AT_FORMAT] != FORMAT || bytes[AT_FLAGS] > FLAG_WRITABLE ||
        count > CG_TICKET_VOLUMES_MAX || length != AT_VOLUMES + count * VOLUME_SIZE + MAC_SIZE) {
        return false;
    }
    out->credential = cg_get_u64(bytes + AT_CREDENTIAL);
    out->scope_version = cg_get_u32(bytes + AT_SCOPE_VERSION);
    out->count = count;
    enum cg_grant_kind first = bytes[AT_FLAGS] == FLAG_WRITABLE ? CG_GRANT_WRITE : CG_GRANT_READ;
    for (uint32_t i = 0; i < count; i++) {
        const uint8_t *at = bytes + AT_VOLUMES + (size_t)i * VOLUME_SIZE;
        out->grant[i] = (struct cg_grant){
            .volume = cg_get_u64(at),
            .number = cg_get_u32(at + 8),
            .kind = i == 0 ? first : CG_GRANT_SNAPSHOT,
        };
    }
    return true;
}

// The position of the volume's first grant, or where it would be.
static uint32_t position(const struct cg_grants *grants, uint64_t volume) {
    uint32_t low = 0;
    uint32_t high = grants->count;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (grants->grant[middle].volume < volume) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

// `number` matters only for a snapshot: a volume has at most one grant of each other kind.
static struct cg_grant *find(const struct cg_grants *grants, uint64_t volume,
                             enum cg_grant_kind kind, uint64_t number) {
    for (uint32_t i = position(grants, volume);
         i < grants->count && grants->grant[i].volume == volume; i++) {
        struct cg_grant *grant = &grants->grant[i];
        if (grant->kind == kind && (kind != CG_GRANT_SNAPSHOT || grant->number == number)) {
            return grant;
        }
    }
    return NULL;
}

int cg_grants_add(struct cg_grants *grants, const struct cg_ticket *ticket) {
    assert(ticket->count > 0 && ticket->count <= CG_TICKET_VOLUMES_MAX);
    uint32_t room = grants->count;
    for (uint32_t i = 0; i < ticket->count; i++) {
        const struct cg_grant *grant = &ticket->grant[i];
        room += find(grants, grant->volume, grant->kind, grant->number) == NULL;
    }
    if (room > CG_GRANTS_MAX) {
        return -ENOSPC;
    }
    struct cg_grant *grown = realloc(grants->grant, room * sizeof(*grown));
    if (grown == NULL) {
        return -ENOMEM;
    }
    grants->grant = grown;
    for (uint32_t i = 0; i < ticket->count; i++) {
        const struct cg_grant *grant = &ticket->grant[i];
        struct cg_grant *known = find(grants, grant->volume, grant->kind, grant->number);
        if (known != NULL) {
            known->number = grant->number > known->number ? grant->number : known->number;
            continue;
        }
        uint32_t at = position(grants, grant->volume);
        memmove(&grown[at + 1], &grown[at], (grants->count - at) * sizeof(*grown));
        grown[at] = *grant;
        grants->count++;
    }
    return 0;
}

void cg_grants_clear(struct cg_grants *grants) {
    free(grants->grant);
    *grants = (struct cg_grants){0};
}

bool cg_grants_may_write(const struct cg_grants *grants, uint64_t volume) {
    return find(grants, volume, CG_GRANT_WRITE, 0) != NULL;
}

static bool names(const struct cg_grants *grants, uint64_t volume) {
    uint32_t at = position(grants, volume);
    return volume != 0 && at < grants->count && grants->grant[at].volume == volume;
}

bool cg_request_reads(const struct cg_chunk_request *request) {
    return request->op_type == CG_OP_TYPE(READ) || request->op_type == CG_OP_TYPE(READ_SNAP) ||
           request->op_type == CG_OP_TYPE(BLOCK_STATUS);
}

// Reading a snapshot makes the copyset refuse writes that would change it (read.c). A reader that
// could name a snapshot of the future would therefore block the volume's writer.
static bool may_read(const struct cg_grants *grants, const struct cg_chunk_request *r) {
    uint64_t shown = r->op_type == CG_OP_TYPE(READ) ? 0 : r->sn;
    const struct cg_grant *whole = find(grants, r->file_id, CG_GRANT_READ, 0);
    if (whole != NULL && shown < whole->number && r->changed_since < whole->number) {
        return true;
    }
    return shown != 0 && r->changed_since <= shown &&
           find(grants, r->file_id, CG_GRANT_SNAPSHOT, shown) != NULL;
}

const char *cg_grants_check(const struct cg_grants *grants,
                            const struct cg_chunk_request *request) {
    if (!names(grants, request->file_id)) {
        return request->file_id == 0 ? "the request names no volume"
                                     : "no ticket for the volume was presented";
    }
    bool reads = cg_request_reads(request);
    if (request->epoch_file_id != 0 && request->epoch_file_id != request->file_id &&
        !(reads && names(grants, request->epoch_file_id))) {
        return "the request names the epoch of another volume";
    }
    if (cg_grants_may_write(grants, request->file_id)) {
        return NULL;
    }
    if (!reads) {
        return "the ticket does not allow changing the volume";
    }
    return may_read(grants, request) ? NULL : "the ticket does not cover this state of the volume";
}
