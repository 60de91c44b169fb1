// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/iscsi/digest.h"

#include <assert.h>
#include <endian.h>
#include <errno.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"
#include "frontends/tgt/iscsi/buffers.h"
#include "frontends/tgt/iscsi/flow.h"

#define DIGEST     4U
#define WORD       4U // segments are padded to words
#define HEADER_MAX (FLOW_HEADER + 255U * WORD)

// The header of a PDU with its additional segments, or its data with the padding.
struct segment {
    bool is_data;
    size_t length; // of a header: FLOW_HEADER until the basic header is complete
    size_t done;   // bytes transferred on the socket, including those of the digest
    uint32_t crc;
};

struct digests {
    bool of_header;
    bool of_data;
    struct segment in;
    uint8_t held[HEADER_MAX + DIGEST]; // a header or the last word of data, then the digest
    size_t verified;                   // bytes of `held` that the caller may read
    size_t returned;
    bool damaged;
    struct segment out;
    uint8_t out_header[FLOW_HEADER];
};

struct digests *digests_create(bool header, bool data) {
    struct digests *digests = calloc(1, sizeof(*digests));
    if (digests != NULL) {
        digests->of_header = header;
        digests->of_data = data;
        digests->in.length = FLOW_HEADER;
        digests->out.length = FLOW_HEADER;
    }
    return digests;
}

static size_t least(size_t one, size_t other) {
    return one < other ? one : other;
}

static size_t digest_length(const struct digests *digests, const struct segment *segment) {
    return (segment->is_data ? digests->of_data : digests->of_header) ? DIGEST : 0;
}

static void segment_next(struct segment *segment, const uint8_t *header) {
    size_t data = segment->is_data ? 0 : flow_data_length(header);
    *segment = (struct segment){.is_data = data > 0, .length = data > 0 ? data : FLOW_HEADER};
}

// Receives the end of a segment, from byte `start` on, and verifies it. Returns as read().
static ssize_t receive_held(struct digests *digests, int fd, size_t start) {
    struct segment *in = &digests->in;
    size_t digest = digest_length(digests, in);
    assert(in->done >= start && in->length + digest - start <= sizeof(digests->held));
    ssize_t got =
        buffers_read(fd, digests->held + (in->done - start), in->length + digest - in->done);
    if (got <= 0) {
        return got;
    }
    in->done += (size_t)got;
    if (!in->is_data && in->done >= FLOW_HEADER) {
        in->length = FLOW_HEADER + digests->held[4] * WORD;
    }
    if (in->done < in->length + digest) {
        return got;
    }
    size_t held = in->length - start;
    uint32_t crc = htole32(cg_crc32c(in->crc, digests->held, held));
    if (memcmp(&crc, digests->held + held, digest) != 0) {
        digests->damaged = true;
        return got;
    }
    digests->verified = held;
    digests->returned = 0;
    segment_next(in, digests->held);
    return got;
}

ssize_t digests_read(struct digests *digests, int fd, void *data, size_t length) {
    struct segment *in = &digests->in;
    size_t total = 0;
    while (total < length && !digests->damaged) {
        uint8_t *to = (uint8_t *)data + total;
        size_t direct = in->is_data ? in->length - WORD : 0;
        ssize_t got;
        if (digests->returned < digests->verified) {
            size_t run = least(length - total, digests->verified - digests->returned);
            memcpy(to, digests->held + digests->returned, run);
            digests->returned += run;
            total += run;
            continue;
        }
        if (in->done < direct) {
            got = buffers_read(fd, to, least(length - total, direct - in->done));
            if (got > 0) {
                in->crc = digests->of_data ? cg_crc32c(in->crc, to, (size_t)got) : 0;
                in->done += (size_t)got;
                total += (size_t)got;
            }
        } else {
            got = receive_held(digests, fd, direct);
        }
        if (got <= 0) {
            return total > 0 ? (ssize_t)total : got;
        }
    }
    if (digests->damaged) {
        errno = EBADMSG;
        return -1;
    }
    return (ssize_t)total;
}

static ssize_t send_segment(struct digests *digests, int fd, const void *data, size_t length) {
    struct segment *out = &digests->out;
    ssize_t sent = buffers_write(fd, data, least(length, out->length - out->done));
    if (sent <= 0) {
        return sent;
    }
    if (!out->is_data && out->done < FLOW_HEADER) {
        memcpy(digests->out_header + out->done, data, (size_t)sent);
        if (out->done + (size_t)sent == FLOW_HEADER) {
            out->length += digests->out_header[4] * WORD;
        }
    }
    if (digest_length(digests, out) > 0) {
        out->crc = cg_crc32c(out->crc, data, (size_t)sent);
    }
    out->done += (size_t)sent;
    return sent;
}

ssize_t digests_write(struct digests *digests, int fd, const void *data, size_t length) {
    assert(length > 0);
    struct segment *out = &digests->out;
    ssize_t sent = 1; // the byte that an earlier call sent but did not count
    if (out->done < out->length) {
        sent = send_segment(digests, fd, data, length);
        if (out->done < out->length) {
            return sent;
        }
    }
    const uint32_t crc = htole32(out->crc);
    size_t end = out->length + digest_length(digests, out);
    while (out->done < end) {
        ssize_t part =
            buffers_write(fd, (const uint8_t *)&crc + (out->done - out->length), end - out->done);
        if (part < 0) {
            return sent > 1 ? sent - 1 : -1;
        }
        out->done += (size_t)part;
    }
    segment_next(out, digests->out_header);
    return sent;
}
