// SPDX-License-Identifier: GPL-2.0-only
//
// Answers text requests in a normal session (RFC 7143 11.10 and appendix C). Pure.
//
// tgtd closes the connection on such a request. So flow.c passes it on as a NOP-Out. tgtd then
// counts it, and returns its text in a NOP-In, which is replaced by the response.
#ifndef CG_FRONTENDS_TGT_TEXT_H
#define CG_FRONTENDS_TGT_TEXT_H

#include "frontends/tgt/iscsi/discovery.h"
#include "frontends/tgt/iscsi/flow.h"

#define TEXT_ANSWER_MAX (16U << 10) // bytes; pairs that do not fit are omitted

// The text negotiation of one session. It begins as zeros.
struct text_exchange {
    uint8_t request[FLOW_HEADER]; // set by the caller
    uint8_t echo[FLOW_HEADER];    // set by the caller: the header of tgtd's NOP-In
    char answer[TEXT_ANSWER_MAX];
    size_t length;
    size_t answered;
    uint8_t response[FLOW_HEADER + TEXT_ANSWER_MAX];
};

// Writes the next PDU to exchange->response, and returns its length with padding. `text` is the
// request's, `list` is the list of targets, and asker->target is the session's target. `segment` is
// the initiator's MaxRecvDataSegmentLength, at least 512.
size_t text_respond(struct text_exchange *exchange, const char *text, size_t length,
                    const char *list, const struct discovery_asker *asker, size_t segment);

#endif
