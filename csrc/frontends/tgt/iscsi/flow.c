// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/iscsi/flow.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "base/list.h"
#include "frontends/tgt/scsi/cdb.h"
#include "frontends/tgt/scsi/limits.h"

#define BUCKETS     64U
#define FIRST_BURST (256U << 10) // bytes that may come unasked: gateway/iscsi/plan.py
#define COMMAND     (4U << 10)   // bytes that tgtd has for a write without data

#define TEXTS_MAX 4U // unanswered text requests; RFC 7143 allows one
#define NO_TAG    0xffffffffU

enum {
    NOP_OUT = 0x00,
    SCSI_COMMAND = 0x01,
    TASK_MANAGEMENT = 0x02,
    TEXT = 0x04,
    LOGOUT = 0x06,
    NOP_IN = 0x20,
    SCSI_ANSWER = 0x21,
    TASK_MANAGEMENT_ANSWER = 0x22,
    DATA_IN = 0x25,
    R2T = 0x31,
    OPCODE = 0x3f,
    IMMEDIATE = 0x40, // with the opcode: not counted in the window
    FINAL = 0x80,
    WRITES = 0x20,
    ABORT_TASK = 1,
    ABORT_TASK_SET = 2,
    LUN_RESET = 5,
    CLOSE_SESSION = 0, // the reason of a logout
};

// A write that has no answer yet.
struct write {
    struct cg_list node;    // the bucket's
    struct cg_list waiting; // the flow's; linked: `request` waits
    uint32_t tag;
    uint32_t length; // bytes that it writes
    uint32_t held;   // bytes counted
    bool asked;      // for the data beyond the first burst
    bool aborted;
    uint8_t lun[8];
    uint8_t request[FLOW_HEADER];
};

struct flow {
    struct cg_list node;
    uint16_t session;            // TSIH
    uint8_t header[FLOW_HEADER]; // of the PDU that arrives
    size_t got;
    size_t body; // bytes that follow it
    uint32_t burst;
    unsigned silent_nops;
    uint64_t held;
    unsigned asked;  // writes
    uint32_t window; // MaxCmdSN as it was told
    bool closed;     // it stands still
    bool logout;
    bool management; // a task management request has arrived
    struct flow_management request;
    uint8_t texts[TEXTS_MAX][FLOW_HEADER];
    unsigned text_count;
    struct cg_list waiting;
    struct cg_list buckets[BUCKETS];
};

static uint64_t held_by_all;
static uint64_t aborted_count; // writes of all sessions
static struct cg_list flows = {&flows, &flows};

struct flow *flow_create(const uint8_t login[FLOW_HEADER], uint32_t burst) {
    assert(burst > 0);
    struct flow *flow = calloc(1, sizeof(*flow));
    if (flow != NULL) {
        cg_list_push_back(&flows, &flow->node);
        memcpy(&flow->session, login + 14, sizeof(flow->session)); // tgtd sends it in host order
        flow->window = cdb_get32(login + 32);
        flow->burst = burst;
        cg_list_init(&flow->waiting);
        for (unsigned i = 0; i < BUCKETS; i++) {
            cg_list_init(&flow->buckets[i]);
        }
    }
    return flow;
}

static void hold(struct flow *flow, struct write *write, uint32_t bytes) {
    write->held += bytes;
    flow->held += bytes;
    held_by_all += bytes;
}

static void forget(struct flow *flow, struct write *write) {
    flow->held -= write->held;
    held_by_all -= write->held;
    flow->asked -= write->asked;
    aborted_count -= write->aborted;
    cg_list_remove(&write->node);
    if (cg_list_linked(&write->waiting)) {
        cg_list_remove(&write->waiting);
    }
    free(write);
}

void flow_destroy(struct flow *flow) {
    for (unsigned i = 0; i < BUCKETS; i++) {
        while (!cg_list_empty(&flow->buckets[i])) {
            forget(flow, CG_CONTAINER_OF(flow->buckets[i].next, struct write, node));
        }
    }
    cg_list_remove(&flow->node);
    free(flow);
}

static struct write *find(struct flow *flow, uint32_t tag) {
    CG_LIST_FOREACH (node, &flow->buckets[tag % BUCKETS]) {
        struct write *write = CG_CONTAINER_OF(node, struct write, node);
        if (write->tag == tag) {
            return write;
        }
    }
    return NULL;
}

static struct flow *flow_of(uint64_t session) {
    // The newest first: tgtd can reuse the number before the old descriptor is closed.
    for (struct cg_list *node = flows.prev; node != &flows; node = node->prev) {
        struct flow *flow = CG_CONTAINER_OF(node, struct flow, node);
        if (flow->session == session) {
            return flow;
        }
    }
    return NULL;
}

void flow_abort_writes(uint64_t session, uint64_t lun) {
    struct flow *flow = flow_of(session);
    for (unsigned i = 0; flow != NULL && i < BUCKETS; i++) {
        CG_LIST_FOREACH (node, &flow->buckets[i]) {
            struct write *write = CG_CONTAINER_OF(node, struct write, node);
            if (!write->aborted && flow_lun_number(write->lun) == lun) {
                write->aborted = true;
                aborted_count++;
            }
        }
    }
}

bool flow_write_is_aborted(uint64_t session, uint32_t tag) {
    struct flow *flow = aborted_count > 0 ? flow_of(session) : NULL;
    const struct write *write = flow != NULL ? find(flow, tag) : NULL;
    return write != NULL && write->aborted;
}

// ---- What the initiator sends

static void take_write(struct flow *flow, const uint8_t *header) {
    struct write *write = calloc(1, sizeof(*write)); // without memory it is not counted
    if (write == NULL) {
        return;
    }
    uint32_t sent = cdb_get32(header + 4) & 0xffffff;
    write->tag = cdb_get32(header + 16);
    write->length = cdb_get32(header + 20);
    memcpy(write->lun, header + 8, sizeof(write->lun));
    cg_list_init(&write->waiting);
    cg_list_push_back(&flow->buckets[write->tag % BUCKETS], &write->node);
    if ((header[1] & FINAL) == 0 && sent < FIRST_BURST) {
        sent = write->length < FIRST_BURST ? write->length : FIRST_BURST;
    }
    hold(flow, write, COMMAND + sent);
}

// What is aborted gets no answer, and its initiator sends no more data for it.
static void take_abort(struct flow *flow, const uint8_t *header) {
    int function = header[1] & ~FINAL;
    if (function == ABORT_TASK) {
        struct write *write = find(flow, cdb_get32(header + 20));
        if (write != NULL) {
            forget(flow, write);
        }
    }
    if (function != ABORT_TASK_SET && function != LUN_RESET) {
        return; // tgtd supports no other function
    }
    for (unsigned i = 0; i < BUCKETS; i++) {
        CG_LIST_FOREACH_SAFE (node, following, &flow->buckets[i]) {
            struct write *write = CG_CONTAINER_OF(node, struct write, node);
            if (memcmp(write->lun, header + 8, sizeof(write->lun)) == 0) {
                forget(flow, write);
            }
        }
    }
}

static bool take(struct flow *flow, const uint8_t *header) {
    uint8_t opcode = header[0] & OPCODE;
    if (opcode == TASK_MANAGEMENT) {
        flow->management = true;
        flow->request.session = flow->session;
        flow->request.is_reset = (header[1] & ~FINAL) == LUN_RESET;
        memcpy(flow->request.lun, header + 8, sizeof(flow->request.lun));
        take_abort(flow, header);
    }
    flow->logout |= opcode == LOGOUT && (header[1] & ~FINAL) == CLOSE_SESSION;
    if (opcode == TEXT) {
        if (flow->text_count == TEXTS_MAX || header[4] != 0) { // it has no additional headers
            return false;
        }
        memcpy(flow->texts[flow->text_count++], header, FLOW_HEADER);
    }
    if (opcode != SCSI_COMMAND) {
        return true;
    }
    bool beyond = (int32_t)(cdb_get32(header + 24) - flow->window) > 0;
    if (flow->closed && (beyond || (header[0] & IMMEDIATE) != 0)) {
        return false;
    }
    if ((header[1] & WRITES) != 0) {
        take_write(flow, header);
    }
    return true;
}

bool flow_hear(struct flow *flow, uint8_t *data, size_t length) {
    while (length > 0) {
        size_t left = flow->body > 0 ? flow->body : FLOW_HEADER - flow->got;
        size_t run = left < length ? left : length;
        if (flow->body > 0) {
            flow->body -= run;
        } else {
            memcpy(flow->header + flow->got, data, run);
            if (flow->got == 0 && (data[0] & OPCODE) == TEXT) {
                data[0] = (data[0] & IMMEDIATE) | NOP_OUT;
            }
            flow->got += run;
        }
        if (flow->got == FLOW_HEADER) {
            flow->got = 0;
            flow->body = flow->header[4] * 4U + flow_data_length(flow->header);
            if (!take(flow, flow->header)) {
                return false;
            }
        }
        if (flow->got == 0 && flow->body == 0 && (flow->header[0] & OPCODE) == NOP_OUT) {
            flow->silent_nops += cdb_get32(flow->header + 16) == NO_TAG;
        }
        data += run;
        length -= run;
    }
    return true;
}

size_t flow_padding(const struct flow *flow, size_t length) {
    size_t padding = (4U - flow->header[7] % 4U) % 4U;
    return length == flow->body ? MIN(padding, length) : 0;
}

unsigned flow_take_silent_nops(struct flow *flow) {
    unsigned count = flow->silent_nops;
    flow->silent_nops = 0;
    return count;
}

uint16_t flow_session(const struct flow *flow) {
    return flow->session;
}

bool flow_take_logout(struct flow *flow) {
    bool arrived = flow->logout;
    flow->logout = false;
    return arrived;
}

bool flow_take_management(struct flow *flow, struct flow_management *out) {
    *out = flow->request;
    bool arrived = flow->management;
    flow->management = false;
    return arrived;
}

// ---- What it is told

bool flow_take_text(struct flow *flow, const uint8_t header[FLOW_HEADER],
                    uint8_t request[FLOW_HEADER]) {
    for (unsigned i = 0; i < flow->text_count && (header[0] & OPCODE) == NOP_IN; i++) {
        if (memcmp(flow->texts[i] + 16, header + 16, 4) == 0) {
            memcpy(request, flow->texts[i], FLOW_HEADER);
            memmove(flow->texts[i], flow->texts[--flow->text_count], FLOW_HEADER);
            return true;
        }
    }
    return false;
}

static bool has_room(const struct flow *flow, const struct write *write) {
    uint64_t more = write->length;
    return flow->asked == 0 || flow->held + more <= BS_WRITES_OWN ||
           held_by_all + more <= BS_WRITES_MAX;
}

static void ask(struct flow *flow, struct write *write) {
    write->asked = true;
    flow->asked++;
    uint32_t whole = COMMAND + write->length;
    hold(flow, write, whole > write->held ? whole - write->held : 0);
}

// Whether an R2T may go out now; else it is kept.
static bool may_ask(struct flow *flow, const uint8_t *header) {
    struct write *write = find(flow, cdb_get32(header + 16));
    if (write == NULL || write->asked) {
        return true;
    }
    if (cg_list_empty(&flow->waiting) && has_room(flow, write)) {
        ask(flow, write);
        return true;
    }
    memcpy(write->request, header, FLOW_HEADER);
    cg_list_push_back(&flow->waiting, &write->waiting);
    return false;
}

// R2Ts for which there is room now. Their numbers are those of the header that goes after them.
static size_t ask_waiting(struct flow *flow, const uint8_t *header, uint8_t *out) {
    size_t length = 0;
    while (!cg_list_empty(&flow->waiting) && length < FLOW_SEND_MAX - FLOW_HEADER) {
        struct write *write = CG_CONTAINER_OF(flow->waiting.next, struct write, waiting);
        if (!has_room(flow, write)) {
            break;
        }
        cg_list_remove(&write->waiting);
        ask(flow, write);
        memcpy(out + length, write->request, FLOW_HEADER);
        memcpy(out + length + 24, header + 24, 12);
        length += FLOW_HEADER;
    }
    return length;
}

// Whether another Data-In would exceed the burst. All but the last of a read have the same length.
static bool ends_sequence(const struct flow *flow, const uint8_t *header) {
    uint32_t length = MAX(cdb_get32(header + 4) & 0xffffff, 1U);
    uint32_t pdus = MAX(flow->burst / length, 1U);
    return (cdb_get32(header + 36) + 1) % pdus == 0; // DataSN
}

size_t flow_send(struct flow *flow, const uint8_t header[FLOW_HEADER], uint8_t out[FLOW_SEND_MAX]) {
    uint8_t opcode = header[0] & OPCODE;
    uint8_t own[FLOW_HEADER];
    size_t length = 0;
    if (opcode == R2T && !may_ask(flow, header)) {
        return 0;
    }
    struct write *answered = opcode == SCSI_ANSWER ? find(flow, cdb_get32(header + 16)) : NULL;
    if (answered != NULL) {
        forget(flow, answered);
    }
    memcpy(own, header, FLOW_HEADER);
    if (opcode == DATA_IN && (header[1] & FINAL) == 0 && ends_sequence(flow, header)) {
        own[1] |= FINAL;
    }
    flow->closed = flow->held > BS_WRITES_OWN && held_by_all > BS_WRITES_MAX;
    if (flow->closed) {
        cdb_put32(own + 32, flow->window);
    } else {
        flow->window = cdb_get32(own + 32);
    }
    if (opcode == SCSI_ANSWER || opcode == TASK_MANAGEMENT_ANSWER) {
        length = ask_waiting(flow, own, out);
    }
    memcpy(out + length, own, FLOW_HEADER);
    return length + FLOW_HEADER;
}
