// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbd/handshake.h"

#include <assert.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define OPTION_HEAD        16U
#define SEEN_SIZE          24U
#define ALLOCATION         "base:allocation"
#define BITMAP             "qemu:dirty-bitmap:" // and a snapshot's name
#define DESCRIPTION        "Copygate volume"
#define ZEROES_AFTER_FLAGS 124U

// ---- Output

static uint8_t *reserve(struct nbd_output *out, size_t length) {
    if (out->capacity - out->length < length && !out->failed) {
        size_t capacity =
            out->capacity * 2 > out->length + length ? out->capacity * 2 : out->length + length;
        uint8_t *bytes = realloc(out->bytes, capacity);
        out->failed = bytes == NULL;
        if (bytes != NULL) {
            out->bytes = bytes;
            out->capacity = capacity;
        }
    }
    if (out->failed) {
        return NULL;
    }
    uint8_t *at = out->bytes + out->length;
    out->length += length;
    return at;
}

// The head of a reply to the option under way; returns where its `length` bytes go, or NULL.
static uint8_t *reply(struct nbd_handshake *handshake, enum nbd_option_reply type, size_t length) {
    uint8_t *at = reserve(&handshake->out, 20 + length);
    if (at == NULL) {
        return NULL;
    }
    at = nbd_put_u64(at, NBD_REPLY_MAGIC);
    at = nbd_put_u32(at, handshake->option);
    at = nbd_put_u32(at, (uint32_t)type);
    return nbd_put_u32(at, (uint32_t)length);
}

static void acknowledge(struct nbd_handshake *handshake) {
    reply(handshake, NBD_REP_ACK, 0);
}

static void refuse(struct nbd_handshake *handshake, enum nbd_option_reply error,
                   const char *reason) {
    uint8_t *at = reply(handshake, error, strlen(reason));
    if (at != NULL) {
        memcpy(at, reason, strlen(reason));
    }
}

void nbd_handshake_begin(struct nbd_handshake *handshake) {
    uint8_t *at = reserve(&handshake->out, 18);
    if (at != NULL) {
        at = nbd_put_u64(at, NBD_MAGIC);
        at = nbd_put_u64(at, NBD_OPTION_MAGIC);
        nbd_put_u16(at, NBD_FIXED_NEWSTYLE | NBD_NO_ZEROES);
    }
}

void nbd_handshake_free(struct nbd_handshake *handshake) {
    free(handshake->out.bytes);
    handshake->out = (struct nbd_output){0};
}

// ---- Options

struct reader {
    const uint8_t *at;
    size_t left;
};

// A string of `length` bytes into `out` of NBD_NAME_MAX + 1. False: it is not there, or no string.
static bool read_string(struct reader *reader, uint32_t length, char *out) {
    if (length > reader->left || length > NBD_NAME_MAX ||
        memchr(reader->at, '\0', length) != NULL) {
        return false;
    }
    memcpy(out, reader->at, length);
    out[length] = '\0';
    reader->at += length;
    reader->left -= length;
    return true;
}

static bool read_u32(struct reader *reader, uint32_t *out) {
    if (reader->left < 4) {
        return false;
    }
    *out = nbd_get_u32(reader->at);
    reader->at += 4;
    reader->left -= 4;
    return true;
}

static bool read_sized_string(struct reader *reader, char *out) {
    uint32_t length;
    return read_u32(reader, &length) && read_string(reader, length, out);
}

// INFO and GO: a name, and what is to be told besides the size.
static void take_info(struct nbd_handshake *handshake, struct reader reader) {
    handshake->wants_name = false;
    handshake->wants_description = false;
    if (!read_sized_string(&reader, handshake->name) || reader.left < 2 ||
        reader.left != 2U + 2U * nbd_get_u16(reader.at)) {
        refuse(handshake, NBD_REP_ERR_INVALID, "malformed export name or information request list");
        return;
    }
    for (size_t i = 2; i < reader.left; i += 2) {
        uint16_t info = nbd_get_u16(reader.at + i);
        handshake->wants_name |= info == NBD_INFO_NAME;
        handshake->wants_description |= info == NBD_INFO_DESCRIPTION;
    }
    handshake->question = NBD_ASKS_EXPORT;
}

static void take_reconnect(struct nbd_handshake *handshake, struct reader reader) {
    if (reader.left < SEEN_SIZE) {
        refuse(handshake, NBD_REP_ERR_INVALID, "the option is too short");
        return;
    }
    handshake->seen = (struct cg_volume_seen){
        .file_id = nbd_get_u64(reader.at),
        .epoch = nbd_get_u64(reader.at + 8),
        .opening = nbd_get_u64(reader.at + 16),
    };
    take_info(handshake, (struct reader){reader.at + SEEN_SIZE, reader.left - SEEN_SIZE});
}

static void tell_context(struct nbd_handshake *handshake, uint32_t context, const char *prefix,
                         const char *name) {
    bool chooses = handshake->option == NBD_OPT_SET_META_CONTEXT;
    uint8_t *at = reply(handshake, NBD_REP_META_CONTEXT, 4 + strlen(prefix) + strlen(name));
    if (at != NULL) {
        at = nbd_put_u32(at, chooses ? context : 0);
        memcpy(at, prefix, strlen(prefix));
        memcpy(at + strlen(prefix), name, strlen(name));
    }
}

static void tell_contexts(struct nbd_handshake *handshake, const char *const *bitmaps,
                          unsigned count) {
    if (handshake->wants_allocation) {
        tell_context(handshake, NBD_CONTEXT_ALLOCATION, ALLOCATION, "");
    }
    for (unsigned i = 0; i < count; i++) {
        tell_context(handshake, NBD_CONTEXT_BITMAP + i, BITMAP, bitmaps[i]);
    }
    if (handshake->option == NBD_OPT_SET_META_CONTEXT) {
        handshake->allocation = handshake->wants_allocation;
        handshake->bitmaps = count;
        strcpy(handshake->chosen, handshake->name);
    }
    acknowledge(handshake);
}

void nbd_handshake_bitmaps(struct nbd_handshake *handshake, const char *const *names,
                           unsigned count) {
    assert(handshake->question == NBD_ASKS_BITMAPS && count <= NBD_BITMAPS_MAX);
    handshake->question = NBD_ASKS_NOTHING;
    tell_contexts(handshake, names, count);
}

bool nbd_handshake_wants_bitmap(const struct nbd_handshake *handshake, const char *name) {
    assert(handshake->question == NBD_ASKS_BITMAPS);
    for (size_t at = 0; at < handshake->wanted_length; at += strlen(handshake->wanted + at) + 1) {
        if (strcmp(handshake->wanted + at, name) == 0) {
            return true;
        }
    }
    return handshake->wants_all_bitmaps;
}

// The wildcards "base:", "qemu:" and "qemu:dirty-bitmap:" match only in a listing, as in qemu-nbd.
static void take_query(struct nbd_handshake *handshake, const char *query, bool chooses) {
    size_t prefix = strlen(BITMAP);
    if (strcmp(query, ALLOCATION) == 0 || (!chooses && strcmp(query, "base:") == 0)) {
        handshake->wants_allocation = true;
    } else if (strcmp(query, "qemu:") == 0 || strcmp(query, BITMAP) == 0) {
        handshake->wants_all_bitmaps = !chooses;
    } else if (strncmp(query, BITMAP, prefix) == 0) {
        size_t size = strlen(query + prefix) + 1; // less than the query takes in the option
        assert(handshake->wanted_length + size <= sizeof(handshake->wanted));
        memcpy(handshake->wanted + handshake->wanted_length, query + prefix, size);
        handshake->wanted_length += size;
    }
}

// Both options about contexts: a name, and queries. To list, a query may be the namespace alone, or
// there may be none.
static void take_contexts(struct nbd_handshake *handshake, struct reader reader) {
    bool chooses = handshake->option == NBD_OPT_SET_META_CONTEXT;
    char query[NBD_NAME_MAX + 1];
    uint32_t count = 0;
    bool valid = (!chooses || handshake->terms.structured) &&
                 read_sized_string(&reader, handshake->name) && read_u32(&reader, &count);
    handshake->wants_allocation = handshake->wants_all_bitmaps = !chooses && count == 0;
    handshake->wanted_length = 0;
    for (uint32_t i = 0; valid && i < count; i++) {
        valid = read_sized_string(&reader, query);
        if (valid) {
            take_query(handshake, query, chooses);
        }
    }
    if (!valid || reader.left > 0) {
        refuse(handshake, NBD_REP_ERR_INVALID,
               handshake->terms.structured ? "malformed export name or query list"
                                           : "negotiate structured replies first");
    } else if (handshake->wants_all_bitmaps || handshake->wanted_length > 0) {
        handshake->question = NBD_ASKS_BITMAPS;
    } else {
        tell_contexts(handshake, NULL, 0);
    }
}

static void take_plain(struct nbd_handshake *handshake, size_t length) {
    if (length > 0) {
        refuse(handshake, NBD_REP_ERR_INVALID, "this option takes no data");
        return;
    }
    if (handshake->option == NBD_OPT_LIST) {
        handshake->question = NBD_ASKS_LIST;
    } else if (handshake->option == NBD_OPT_STRUCTURED_REPLY && handshake->terms.extended) {
        refuse(handshake, NBD_REP_ERR_EXT_HEADER_REQD, "extended headers are already negotiated");
    } else {
        handshake->terms.structured = true;
        handshake->terms.extended |= handshake->option == NBD_OPT_EXTENDED_HEADERS;
        acknowledge(handshake);
    }
}

static void take_read_only(struct nbd_handshake *handshake, struct reader reader) {
    if (reader.left != 1) {
        refuse(handshake, NBD_REP_ERR_INVALID, "this option takes one byte");
        return;
    }
    handshake->terms.read_only = reader.at[0] != 0;
    acknowledge(handshake);
}

static int take_option(struct nbd_handshake *handshake, struct reader reader) {
    handshake->seen = (struct cg_volume_seen){0};
    switch (handshake->option) {
    case NBD_OPT_EXPORT_NAME:
        if (!read_string(&reader, (uint32_t)reader.left, handshake->name) ||
            handshake->terms.extended) {
            return -EPROTO;
        }
        handshake->question = NBD_ASKS_EXPORT;
        break;
    case NBD_OPT_ABORT:
        acknowledge(handshake);
        handshake->question = NBD_ASKS_END;
        break;
    case NBD_OPT_LIST:
    case NBD_OPT_STRUCTURED_REPLY:
    case NBD_OPT_EXTENDED_HEADERS:
        take_plain(handshake, reader.left);
        break;
    case NBD_OPT_STARTTLS:
        refuse(handshake, NBD_REP_ERR_POLICY, "this server was started without TLS");
        break;
    case NBD_OPT_INFO:
    case NBD_OPT_GO:
        take_info(handshake, reader);
        break;
    case NBD_OPT_RECONNECT:
        take_reconnect(handshake, reader);
        break;
    case NBD_OPT_READ_ONLY:
        take_read_only(handshake, reader);
        break;
    case NBD_OPT_LIST_META_CONTEXT:
    case NBD_OPT_SET_META_CONTEXT:
        take_contexts(handshake, reader);
        break;
    default:
        refuse(handshake, NBD_REP_ERR_UNSUP, "unsupported option");
    }
    return 0;
}

static ssize_t take_flags(struct nbd_handshake *handshake, const uint8_t *in, size_t length) {
    if (length < 4) {
        return 0;
    }
    uint32_t flags = nbd_get_u32(in);
    if ((flags & ~(uint32_t)(NBD_FIXED_NEWSTYLE | NBD_NO_ZEROES)) != 0) {
        return -EPROTO;
    }
    handshake->no_zeroes = (flags & NBD_NO_ZEROES) != 0;
    handshake->greeted = true;
    return 4;
}

static ssize_t skip(struct nbd_handshake *handshake, size_t length) {
    size_t skipped = length < handshake->skip ? length : (size_t)handshake->skip;
    handshake->skip -= skipped;
    if (handshake->skip == 0) {
        refuse(handshake, NBD_REP_ERR_TOO_BIG, "the option is too long");
    }
    return (ssize_t)skipped;
}

ssize_t nbd_handshake_read(struct nbd_handshake *handshake, const uint8_t *in, size_t length) {
    assert(handshake->question == NBD_ASKS_NOTHING);
    if (!handshake->greeted) {
        return take_flags(handshake, in, length);
    }
    if (handshake->skip > 0) {
        return skip(handshake, length);
    }
    if (length < OPTION_HEAD) {
        return 0;
    }
    if (nbd_get_u64(in) != NBD_OPTION_MAGIC) {
        return -EPROTO;
    }
    uint32_t size = nbd_get_u32(in + 12);
    handshake->option = nbd_get_u32(in + 8);
    if (handshake->option == NBD_OPT_SET_META_CONTEXT) {
        // The protocol discards the previous selection even if this option fails.
        handshake->allocation = false;
        handshake->bitmaps = 0;
    }
    if (size > NBD_OPTION_MAX) {
        // Its answer has no room for an error.
        handshake->skip = size;
        return handshake->option == NBD_OPT_EXPORT_NAME ? -EPROTO : (ssize_t)OPTION_HEAD;
    }
    if (length < OPTION_HEAD + size) {
        return 0;
    }
    int result = take_option(handshake, (struct reader){in + OPTION_HEAD, size});
    return result < 0 ? result : (ssize_t)(OPTION_HEAD + size);
}

// ---- Answers

static void tell_text(struct nbd_handshake *handshake, enum nbd_info type, const char *text) {
    uint8_t *at = reply(handshake, NBD_REP_INFO, 2 + strlen(text));
    if (at != NULL) {
        memcpy(nbd_put_u16(at, (uint16_t)type), text, strlen(text));
    }
}

static void tell_export(struct nbd_handshake *handshake, const struct nbd_export_info *info) {
    uint8_t *at = reply(handshake, NBD_REP_INFO, 12);
    if (at != NULL) {
        at = nbd_put_u64(nbd_put_u16(at, NBD_INFO_EXPORT), info->size);
        nbd_put_u16(at, info->flags);
    }
    if (handshake->wants_name) {
        tell_text(handshake, NBD_INFO_NAME, info->name);
    }
    if (handshake->wants_description) {
        char text[sizeof(DESCRIPTION) + 1 + NBD_NAME_MAX];
        snprintf(text, sizeof(text), DESCRIPTION " %s", info->name);
        tell_text(handshake, NBD_INFO_DESCRIPTION, text);
    }
    if (handshake->option == NBD_OPT_RECONNECT) {
        at = reply(handshake, NBD_REP_INFO, 2 + SEEN_SIZE);
        if (at != NULL) {
            at = nbd_put_u64(nbd_put_u16(at, NBD_INFO_SEEN), info->seen.file_id);
            nbd_put_u64(nbd_put_u64(at, info->seen.epoch), info->seen.opening);
        }
    }
    at = reply(handshake, NBD_REP_INFO, 14);
    if (at != NULL) {
        at = nbd_put_u32(nbd_put_u16(at, NBD_INFO_BLOCK_SIZE), 1);
        nbd_put_u32(nbd_put_u32(at, info->block_size), NBD_PAYLOAD_MAX);
    }
    acknowledge(handshake);
}

static void tell_old_client(struct nbd_handshake *handshake, const struct nbd_export_info *info) {
    size_t zeroes = handshake->no_zeroes ? 0 : ZEROES_AFTER_FLAGS;
    uint8_t *at = reserve(&handshake->out, 10 + zeroes);
    if (at != NULL) {
        memset(nbd_put_u16(nbd_put_u64(at, info->size), info->flags), 0, zeroes);
    }
}

void nbd_handshake_export(struct nbd_handshake *handshake, const struct nbd_export_info *info) {
    assert(handshake->question == NBD_ASKS_EXPORT);
    if (handshake->option == NBD_OPT_EXPORT_NAME) {
        tell_old_client(handshake, info);
    } else {
        tell_export(handshake, info);
    }
    if (handshake->option == NBD_OPT_INFO) {
        handshake->question = NBD_ASKS_NOTHING;
        return;
    }
    bool chosen = strcmp(handshake->chosen, handshake->name) == 0;
    handshake->terms.allocation = handshake->allocation && chosen;
    handshake->terms.bitmaps = chosen ? handshake->bitmaps : 0;
    handshake->question = NBD_ASKS_TRANSMISSION;
}

void nbd_handshake_refuse(struct nbd_handshake *handshake, enum nbd_option_reply error,
                          const char *reason) {
    assert(handshake->question == NBD_ASKS_EXPORT || handshake->question == NBD_ASKS_LIST ||
           handshake->question == NBD_ASKS_BITMAPS);
    if (handshake->option == NBD_OPT_EXPORT_NAME) {
        handshake->question = NBD_ASKS_END;
        return;
    }
    refuse(handshake, error, reason);
    handshake->question = NBD_ASKS_NOTHING;
}

void nbd_handshake_list(struct nbd_handshake *handshake, char *const *names, unsigned count) {
    assert(handshake->question == NBD_ASKS_LIST);
    for (unsigned i = 0; i < count; i++) {
        const char *name = names[i] + strspn(names[i], "/");
        size_t length = strlen(name);
        uint8_t *at = reply(handshake, NBD_REP_SERVER, 4 + length + strlen(DESCRIPTION));
        if (at != NULL) {
            at = nbd_put_u32(at, (uint32_t)length);
            memcpy(at, name, length);
            memcpy(at + length, DESCRIPTION, strlen(DESCRIPTION));
        }
    }
    acknowledge(handshake);
    handshake->question = NBD_ASKS_NOTHING;
}
