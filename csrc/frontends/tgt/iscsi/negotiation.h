// SPDX-License-Identifier: GPL-2.0-only
//
// Edits the text of login requests before tgtd reads them, and of its responses before they are
// sent. Text is a sequence of key=value pairs, each with a NUL at its end. Pure.
//
//   Names        are changed to lower case. tgtd compares them byte by byte, against RFC 3722.
//   CHAP_A       is reduced to MD5. tgtd takes 7 for SHA-1, but 7 is SHA-256.
//   Digests      are negotiated here and implemented in digest.c.
//   Own offers   tgtd adds a login round whenever it offers or declares a value, and UEFI firmware
//                fails in that round. So MaxRecvDataSegmentLength is declared here, and tgtd is
//                offered the default of each key that the initiator omits.
//   Lengths      tgtd is told negotiation_segment() in place of the initiator's
//                MaxRecvDataSegmentLength. FirstBurstLength is limited to MaxBurstLength.
#ifndef CG_FRONTENDS_TGT_NEGOTIATION_H
#define CG_FRONTENDS_TGT_NEGOTIATION_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define NEGOTIATION_TEXT_MAX 8192U // bytes that tgtd reads, and that a login response may have
#define NEGOTIATION_NAME_MAX 224U

// The state of one login. It begins as zeros.
struct negotiation {
    // Set by the caller: the initiator of a discovery session that has passed the security stage
    // without tgtd. Its first request gets the keys with which a login begins.
    const char *resumed;
    char initiator[NEGOTIATION_NAME_MAX];
    char target[NEGOTIATION_NAME_MAX];
    char chap_user[NEGOTIATION_NAME_MAX]; // whose response to the challenge tgtd has been sent
    bool mutual;                          // that request has also challenged the target
    bool discovery;
    bool uses_chap;     // tgtd has selected it
    bool lacks_md5;     // CHAP_A names only other algorithms
    bool header_digest; // CRC32C
    bool data_digest;
    // Private.
    uint32_t segment; // the initiator's MaxRecvDataSegmentLength; 0: not declared
    uint32_t burst;   // the lowest MaxBurstLength that either side has sent; 0: none
    bool started;
    bool declared;
    bool challenged;
    unsigned offered;   // bits of the keys with defaults that tgtd has received
    unsigned defaulted; // those of them that the initiator did not send
};

// The session's MaxBurstLength.
uint32_t negotiation_burst(const struct negotiation *state);

// The longest data segment that is sent to the initiator. It fits into a burst, and is a multiple
// of 4, because tgtd writes a segment's padding over the data of the next one.
uint32_t negotiation_segment(const struct negotiation *state);

// Returns the value of `key`, or NULL.
const char *negotiation_value(const char *text, size_t length, const char *key);

// Both write the edited text to `out` and return its length, or -E2BIG if it does not fit. `flags`
// is byte 1 of the PDU's header.
int negotiation_request(struct negotiation *state, uint8_t flags, const char *text, size_t length,
                        char out[NEGOTIATION_TEXT_MAX]);

// `group` replaces tgtd's portal group tag.
int negotiation_response(struct negotiation *state, uint8_t flags, const char *text, size_t length,
                         unsigned group, char out[NEGOTIATION_TEXT_MAX]);

#endif
