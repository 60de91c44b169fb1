// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/iscsi/text.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>
#include <sys/param.h>

#include "frontends/tgt/scsi/cdb.h"

#define NO_TAG 0xffffffffU

enum {
    TEXT_RESPONSE = 0x24,
    REJECT = 0x3f,
    FINAL = 0x80,
    CONTINUES = 0x40,
    NOT_SUPPORTED = 0x05, // the reason of a Reject
    TRANSFER_TAG = 1,
    KEY_MAX = 63,
};

static void text_put(struct text_exchange *exchange, const char *key, const char *value) {
    size_t room = TEXT_ANSWER_MAX - exchange->length;
    size_t length =
        (size_t)snprintf(exchange->answer + exchange->length, room, "%s=%s", key, value);
    exchange->length += length < room ? length + 1 : 0;
}

// A normal session learns only of its own target, and must not use the value All.
static void text_send_targets(struct text_exchange *exchange, const char *value, const char *list,
                              const struct discovery_asker *asker) {
    if (strcmp(value, "All") == 0) {
        text_put(exchange, "SendTargets", "Reject");
    } else if (value[0] == '\0' || strcasecmp(value, asker->target) == 0) {
        size_t length = discovery_answer(list, asker, exchange->answer + exchange->length,
                                         TEXT_ANSWER_MAX - exchange->length);
        exchange->length += length;
        if (length == 0) { // without an address, that of this connection applies
            text_put(exchange, "TargetName", asker->target);
        }
    }
}

static void text_answer(struct text_exchange *exchange, const char *text, size_t length,
                        const char *list, const struct discovery_asker *asker) {
    exchange->length = exchange->answered = 0;
    for (const char *end; length > 0 && (end = memchr(text, '\0', length)) != NULL;
         text = end + 1) {
        length -= (size_t)(end + 1 - text);
        const char *sign = strchr(text, '=');
        if (sign == NULL || sign - text > KEY_MAX) {
            continue;
        }
        char key[KEY_MAX + 1];
        snprintf(key, sizeof(key), "%.*s", (int)(sign - text), text);
        if (strcmp(key, "SendTargets") == 0) {
            text_send_targets(exchange, sign + 1, list, asker);
        } else if (strcmp(key, "InitiatorAlias") != 0) { // a declaration, which has no answer
            // tgtd cannot change a parameter after the login.
            text_put(exchange, key, key[0] == 'X' ? "NotUnderstood" : "Reject");
        }
    }
}

static size_t text_finish(uint8_t *pdu, const void *data, size_t length) {
    cdb_put32(pdu + 4, (uint32_t)length);
    memcpy(pdu + FLOW_HEADER, data, length);
    memset(pdu + FLOW_HEADER + length, 0, flow_data_length(pdu) - length);
    return FLOW_HEADER + flow_data_length(pdu);
}

size_t text_respond(struct text_exchange *exchange, const char *text, size_t length,
                    const char *list, const struct discovery_asker *asker, size_t segment) {
    assert(segment >= 512 && asker->target != NULL && exchange->answered <= exchange->length);
    const uint8_t *request = exchange->request;
    uint8_t *pdu = exchange->response;
    memset(pdu, 0, FLOW_HEADER);
    memcpy(pdu + 24, exchange->echo + 24, 12); // StatSN, ExpCmdSN, MaxCmdSN
    if ((request[1] & CONTINUES) != 0) {       // no supported request needs several PDUs
        pdu[0] = REJECT;
        pdu[1] = FINAL;
        pdu[2] = NOT_SUPPORTED;
        cdb_put32(pdu + 16, NO_TAG);
        return text_finish(pdu, request, FLOW_HEADER);
    }
    if (cdb_get32(request + 20) == NO_TAG || exchange->answered == exchange->length) {
        text_answer(exchange, text, length, list, asker);
    }
    const char *part = exchange->answer + exchange->answered;
    size_t part_length = MIN(exchange->length - exchange->answered, segment);
    exchange->answered += part_length;
    pdu[0] = TEXT_RESPONSE;
    pdu[1] = exchange->answered < exchange->length ? CONTINUES : request[1] & FINAL;
    memcpy(pdu + 8, request + 8, 12); // LUN, initiator task tag
    cdb_put32(pdu + 20, pdu[1] == FINAL ? NO_TAG : TRANSFER_TAG);
    return text_finish(pdu, part, part_length);
}
