// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/iscsi/negotiation.h"

#include <assert.h>
#include <ctype.h>
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define RECEIVE_SEGMENT "1048576" // tgtd accepts a data segment of any length
#define CHAP_MD5        "5"

// RFC 7143's range and defaults, in bytes.
#define LENGTH_MIN      512U
#define LENGTH_MAX      0xffffffU
#define DEFAULT_SEGMENT 8192U
#define DEFAULT_BURST   262144U

enum { TRANSIT = 0x80, STAGE = 0x0c, OPERATIONAL = 0x04 };

// The keys for which the gateway gives tgtd another value than RFC 7143's default.
static const struct {
    const char *key;
    const char *value;
} defaults[] = {
    {"InitialR2T", "Yes"},
    {"FirstBurstLength", "65536"},
    {"MaxBurstLength", "262144"},
};

#define DEFAULTS (sizeof(defaults) / sizeof(defaults[0]))

struct output {
    char *text;
    size_t length;
    bool overflow;
};

// Returns the pair at `*at` and advances, or NULL at the end. Like tgtd, ignores an unterminated
// one.
static const char *next_pair(const char **at, const char *end) {
    while (*at < end && **at == '\0') {
        (*at)++;
    }
    const char *pair = *at;
    const char *nul = memchr(pair, '\0', (size_t)(end - pair));
    *at = nul != NULL ? nul + 1 : end;
    return nul != NULL ? pair : NULL;
}

static const char *value_of(const char *pair, const char *key) {
    size_t length = strlen(key);
    return strncmp(pair, key, length) == 0 && pair[length] == '=' ? pair + length + 1 : NULL;
}

const char *negotiation_value(const char *text, size_t length, const char *key) {
    const char *value = NULL;
    for (const char *at = text, *pair; value == NULL && (pair = next_pair(&at, text + length));) {
        value = value_of(pair, key);
    }
    return value;
}

// Returns the decimal or hexadecimal length in a pair with this key. 0: another key, or no length.
static uint32_t length_of(const char *pair, const char *key) {
    const char *value = value_of(pair, key);
    unsigned long length = value != NULL ? strtoul(value, NULL, 0) : 0;
    return length >= LENGTH_MIN && length <= LENGTH_MAX ? (uint32_t)length : 0;
}

uint32_t negotiation_burst(const struct negotiation *state) {
    return state->burst != 0 ? state->burst : DEFAULT_BURST;
}

uint32_t negotiation_segment(const struct negotiation *state) {
    // tgtd needs this value before it answers MaxBurstLength. Its own limit is at least the
    // default.
    uint32_t burst = MIN(negotiation_burst(state), DEFAULT_BURST);
    return MIN(state->segment != 0 ? state->segment : DEFAULT_SEGMENT, burst) / 4 * 4;
}

static void record_burst(struct negotiation *state, const char *pair) {
    uint32_t burst = length_of(pair, "MaxBurstLength");
    if (burst != 0 && (state->burst == 0 || burst < state->burst)) {
        state->burst = burst;
    }
}

// Returns the position of `item` in a comma-separated list, or SIZE_MAX.
static size_t position_in(const char *list, const char *item) {
    for (size_t position = 0; *list != '\0'; position++) {
        size_t length = strcspn(list, ",");
        if (length == strlen(item) && memcmp(list, item, length) == 0) {
            return position;
        }
        list += length + (list[length] == ',');
    }
    return SIZE_MAX;
}

// Appends key=value, or with a NULL value a whole pair. Returns the copy, or NULL.
static char *put(struct output *out, const char *key, const char *value) {
    assert(out->length <= NEGOTIATION_TEXT_MAX);
    char *pair = out->text + out->length;
    size_t free_bytes = NEGOTIATION_TEXT_MAX - out->length;
    int length = snprintf(pair, free_bytes, "%s%s%s", key, value ? "=" : "", value ? value : "");
    if ((size_t)length >= free_bytes) {
        out->overflow = true;
        return NULL;
    }
    out->length += (size_t)length + 1;
    return pair;
}

static void put_number(struct output *out, const char *key, uint32_t number) {
    char value[sizeof("4294967295")];
    snprintf(value, sizeof(value), "%u", number);
    put(out, key, value);
}

static unsigned default_bit(const char *pair) {
    for (unsigned i = 0; i < DEFAULTS; i++) {
        if (value_of(pair, defaults[i].key) != NULL) {
            return 1U << i;
        }
    }
    return 0;
}

// The copy is for comparison and for the log, so it has only printable characters.
static void copy_name(char out[NEGOTIATION_NAME_MAX], const char *value) {
    snprintf(out, NEGOTIATION_NAME_MAX, "%s", value != NULL ? value : "");
    for (char *p = out; *p != '\0'; p++) {
        *p = (char)(*p > ' ' && *p < 0x7f ? *p : '?');
    }
}

static void put_name(struct output *out, const char *pair) {
    char *copy = put(out, pair, NULL);
    for (char *p = copy != NULL ? strchr(copy, '=') : NULL; p != NULL && *p != '\0'; p++) {
        *p = (char)tolower((unsigned char)*p);
    }
}

static void put_digest(struct output *out, const char *key, const char *list, bool discovery,
                       bool *enabled) {
    // The first supported value wins (RFC 7143 6.2.1). But some initiators, such as older libiscsi,
    // offer a digest for discovery and then do not use it.
    size_t none = position_in(list, "None");
    *enabled = position_in(list, "CRC32C") < none && (!discovery || none == SIZE_MAX);
    put(out, key, *enabled || none != SIZE_MAX ? "None" : list); // tgtd rejects other lists
}

static void edit_offer(struct negotiation *state, struct output *out, const char *pair,
                       bool operational) {
    const char *value;
    uint32_t segment = operational ? length_of(pair, "MaxRecvDataSegmentLength") : 0;
    state->offered |= default_bit(pair);
    record_burst(state, pair);
    if (segment != 0) {
        state->segment = segment; // tgtd gets it at the end of the stage, when the burst is known
    } else if (value_of(pair, "InitiatorName") != NULL || value_of(pair, "TargetName") != NULL) {
        put_name(out, pair);
    } else if ((value = value_of(pair, "CHAP_A")) != NULL) {
        state->lacks_md5 = position_in(value, CHAP_MD5) == SIZE_MAX;
        put(out, "CHAP_A", state->lacks_md5 ? "" : CHAP_MD5);
    } else if ((value = value_of(pair, "HeaderDigest")) != NULL) {
        put_digest(out, "HeaderDigest", value, state->discovery, &state->header_digest);
    } else if ((value = value_of(pair, "DataDigest")) != NULL) {
        put_digest(out, "DataDigest", value, state->discovery, &state->data_digest);
    } else if (strchr(pair, '=') != NULL) { // tgtd would take the rest for part of the next key
        put(out, pair, NULL);
    }
}

static void record_request(struct negotiation *state, const char *text, size_t length) {
    if (!state->started) { // tgtd reads these keys only in the first request
        state->started = true;
        copy_name(state->initiator, negotiation_value(text, length, "InitiatorName"));
        copy_name(state->target, negotiation_value(text, length, "TargetName"));
    }
    if (state->challenged && state->chap_user[0] == '\0') { // tgtd checks the next request
        copy_name(state->chap_user, negotiation_value(text, length, "CHAP_N"));
        state->mutual = negotiation_value(text, length, "CHAP_C") != NULL;
    }
}

int negotiation_request(struct negotiation *state, uint8_t flags, const char *text, size_t length,
                        char out[NEGOTIATION_TEXT_MAX]) {
    struct output edited = {.text = out};
    if (!state->started && state->resumed != NULL) {
        char name[sizeof("InitiatorName=") + NEGOTIATION_NAME_MAX];
        snprintf(name, sizeof(name), "InitiatorName=%s", state->resumed);
        put_name(&edited, name);
        put(&edited, "SessionType", "Discovery");
        state->discovery = true;
    } else if (!state->started) {
        const char *type = negotiation_value(text, length, "SessionType");
        state->discovery = type != NULL && strcmp(type, "Discovery") == 0;
    }
    bool operational = (flags & STAGE) == OPERATIONAL;
    for (const char *at = text, *pair; (pair = next_pair(&at, text + length)) != NULL;) {
        edit_offer(state, &edited, pair, operational);
    }
    record_request(state, out, edited.length);
    bool last = operational && (flags & TRANSIT) != 0;
    if (last) {
        put_number(&edited, "MaxRecvDataSegmentLength", negotiation_segment(state));
    }
    for (unsigned i = 0; last && !state->discovery && i < DEFAULTS; i++) {
        if ((state->offered & 1U << i) == 0) {
            put(&edited, defaults[i].key, defaults[i].value);
            state->offered |= 1U << i;
            state->defaulted |= 1U << i;
        }
    }
    return edited.overflow ? -E2BIG : (int)edited.length;
}

static void edit_answer(struct negotiation *state, struct output *out, const char *pair,
                        unsigned group) {
    state->declared |= value_of(pair, "MaxRecvDataSegmentLength") != NULL;
    state->uses_chap |= strcmp(pair, "AuthMethod=CHAP") == 0;
    state->challenged |= value_of(pair, "CHAP_C") != NULL;
    record_burst(state, pair);
    if ((state->defaulted & default_bit(pair)) != 0) {
        return;
    }
    if (value_of(pair, "TargetPortalGroupTag") != NULL) {
        if (state->resumed == NULL) { // it belongs in the first response
            put_number(out, "TargetPortalGroupTag", group);
        }
    } else if (state->header_digest && strcmp(pair, "HeaderDigest=None") == 0) {
        put(out, "HeaderDigest", "CRC32C");
    } else if (state->data_digest && strcmp(pair, "DataDigest=None") == 0) {
        put(out, "DataDigest", "CRC32C");
    } else if (length_of(pair, "FirstBurstLength") > negotiation_burst(state)) {
        put_number(out, "FirstBurstLength", negotiation_burst(state));
    } else {
        put(out, pair, NULL);
    }
}

int negotiation_response(struct negotiation *state, uint8_t flags, const char *text, size_t length,
                         unsigned group, char out[NEGOTIATION_TEXT_MAX]) {
    struct output edited = {.text = out};
    for (const char *at = text, *pair; (pair = next_pair(&at, text + length)) != NULL;) {
        edit_answer(state, &edited, pair, group);
    }
    if ((flags & STAGE) != OPERATIONAL) {
        state->header_digest = state->data_digest = false; // tgtd has answered NotUnderstood
    } else if (!state->discovery && !state->declared) {
        state->declared = true;
        put(&edited, "MaxRecvDataSegmentLength", RECEIVE_SEGMENT);
    }
    return edited.overflow ? -E2BIG : (int)edited.length;
}
