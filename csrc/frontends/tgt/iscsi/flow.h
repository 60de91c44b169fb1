// SPDX-License-Identifier: GPL-2.0-only
//
// How much initiators may send. tgtd has memory for the data of a write from the command on, and
// asks for the data of all writes at once. Here it is counted, and what tgtd sends is changed so
// that the initiator waits, in iSCSI's own ways:
//
//   R2T       the target asks for data beyond the first burst: it does so when there is room
//   MaxCmdSN  the last command that may be sent: it stands still while there is none
//
// Of each session one write at least goes on, and BS_WRITES_OWN bytes, whatever others hold.
// Pure but for the sum of all sessions. One connection is one session.
#ifndef CG_FRONTENDS_TGT_FLOW_H
#define CG_FRONTENDS_TGT_FLOW_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#define FLOW_HEADER   48U                 // bytes of a basic header segment
#define FLOW_SEND_MAX (16U * FLOW_HEADER) // bytes that flow_send returns at most

struct flow;

// Of a session that begins with this answer to its login, and whose MaxBurstLength is `burst`.
// NULL without memory.
struct flow *flow_create(const uint8_t login[FLOW_HEADER], uint32_t burst);
void flow_destroy(struct flow *flow);

// The initiator has sent these bytes. False: it does not wait as it was told, so end its session.
// Changes each text request in `data` to a NOP-Out (text.h).
bool flow_hear(struct flow *flow, uint8_t *data, size_t length);

// If the next `length` bytes from the initiator end a PDU, returns how many of them are padding.
size_t flow_padding(const struct flow *flow, size_t length);

// Returns how many NOP-Outs that ask for no reply have arrived whole since the last call.
unsigned flow_take_silent_nops(struct flow *flow);

// Whether tgtd's `header` answers a text request. If so, stores the header of that request.
bool flow_take_text(struct flow *flow, const uint8_t header[FLOW_HEADER],
                    uint8_t request[FLOW_HEADER]);

// The session's TSIH.
uint16_t flow_session(const struct flow *flow);

// Returns whether the initiator has asked to close its session since the last call.
bool flow_take_logout(struct flow *flow);

struct flow_management {
    uint16_t session; // TSIH
    bool is_reset;    // LOGICAL UNIT RESET of `lun`
    uint8_t lun[8];
};

// Returns whether a task management request has arrived since the last call, and describes it.
bool flow_take_management(struct flow *flow, struct flow_management *out);

// tgtd passes a write on only when all its data has arrived, so it cannot abort it earlier. This
// marks the unanswered writes of a session to a LUN, and flow_write_is_aborted finds the mark.
void flow_abort_writes(uint64_t session, uint64_t lun);
bool flow_write_is_aborted(uint64_t session, uint32_t tag);

// The number of the LUN in an eight-byte address, as tgtd reads it.
static inline uint64_t flow_lun_number(const uint8_t lun[8]) {
    return lun[0] >> 6 == 0   ? lun[1]
           : lun[0] >> 6 == 1 ? (lun[0] & 0x3fU) << 8 | lun[1]
                              : UINT64_MAX;
}

// tgtd sends this header. Writes to `out` what has to be sent in its place: R2Ts that had to wait,
// and the header. Returns the length; 0: the header is an R2T that waits.
// tgtd sends a read's data as one sequence. The final bit is set here to keep to MaxBurstLength.
size_t flow_send(struct flow *flow, const uint8_t header[FLOW_HEADER], uint8_t out[FLOW_SEND_MAX]);

// Bytes of the data segment behind a header, with its padding.
static inline size_t flow_data_length(const uint8_t header[FLOW_HEADER]) {
    size_t length = (size_t)header[5] << 16 | (size_t)header[6] << 8 | header[7];
    return (length + 3) / 4 * 4;
}

#endif
