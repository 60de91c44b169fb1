// SPDX-License-Identifier: BSD-3-Clause
#include "volume/chunks/operations/witness.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>

#include "gateway/proto/nameserver2.pb.h"
#include "volume/chunks/operations/parents.h"
#include "volume/loop/client.h"

// No chunk has this ID: its low 40 bits, which count from 1, are 0 (gateway/mds/volumes/layout.py).
#define NO_CHUNK (UINT64_C(1) << 40)

#define QUESTION_NS (2 * CG_NS_PER_S) // closing the volume waits for a question
#define PROBE_NS    (500 * CG_NS_PER_MS)
#define ANSWERS_NS  (3 * CG_NS_PER_S) // longer than a leader election

static void witness_begin_round(struct cg_volume *volume);

void vol_witness_init(struct cg_volume *volume) {
    cg_list_init(&volume->witness.this_round);
    cg_list_init(&volume->witness.next_round);
}

static void witness_end_round(struct cg_volume *volume) {
    struct vol_witness *witness = &volume->witness;
    cg_timer_disarm(&witness->timer);
    cg_mds_call_cancel(&witness->call);
    witness->asked_this_round = false;
}

void vol_witness_stop(struct cg_volume *volume) {
    assert(!volume->witness.asking);
    witness_end_round(volume);
    cg_mds_call_free(&volume->witness.call);
}

void vol_witness_free(struct cg_volume *volume) {
    free(volume->witness.segment);
}

static void witness_confirmed(struct cg_volume *volume) {
    struct vol_witness *witness = &volume->witness;
    witness_end_round(volume);
    CG_LIST_FOREACH (node, &witness->this_round) {
        CG_CONTAINER_OF(node, struct vol_transfer, node)->holes_confirmed = true;
    }
    vol_transfers_resume(&witness->this_round);
    witness_begin_round(volume);
}

// ---- The witness

bool vol_witness_submit(struct vol_transfer *transfer) {
    const struct cg_piece piece = {.length = VOL_BLOCK};
    return vol_transfer_request(transfer, &piece, transfer->volume->witness.segment, NULL);
}

static void witness_ask(struct cg_volume *volume);

static void witness_on_answer(struct vol_transfer *transfer) {
    struct cg_volume *volume = transfer->volume;
    struct vol_witness *witness = &volume->witness;
    witness->asking = false;
    witness->failed = transfer->error != 0;
    vol_question_end(volume);
    if (witness->failed) {
        witness->asked_this_round = false; // the timer asks again
        return;
    }
    witness->answered_ns = cg_reactor_now(volume->reactor);
    if (witness->asked_this_round) {
        witness_confirmed(volume);
    } else if (!cg_list_empty(&witness->this_round)) {
        witness_ask(volume);
    }
}

// Requests the block status of a chunk that does not exist, which checks the epoch like any read.
static void witness_ask(struct cg_volume *volume) {
    struct vol_witness *witness = &volume->witness;
    if (witness->segment == NULL) {
        witness->segment = calloc(1, sizeof(*witness->segment) + sizeof(struct vol_chunk));
    }
    if (witness->asking || witness->segment == NULL) {
        return;
    }
    witness->segment->volume = volume;
    witness->segment->chunks[0] = (struct vol_chunk){NO_CHUNK, witness->copyset};
    witness->asking = true;
    witness->asked_this_round = true;
    witness->asked_ns = cg_reactor_now(volume->reactor);
    witness->transfer = (struct vol_transfer){
        .volume = volume,
        .deadline_ns = witness->asked_ns + QUESTION_NS,
        .view = volume->shared.view,
        .length = 1,
        .kind = VOL_ORIGIN,
        .witness = true,
        .done = witness_on_answer,
    };
    cg_list_init(&witness->transfer.node);
    vol_question_begin(volume);
    vol_transfer_advance(&witness->transfer);
}

enum cg_storage_state vol_witness_probe(struct cg_volume *volume) {
    struct vol_witness *witness = &volume->witness;
    uint64_t now = cg_reactor_now(volume->reactor);
    if (witness->copyset == NULL) {
        return CG_STORAGE_UNKNOWN;
    }
    if (now - witness->asked_ns >= PROBE_NS && !volume->closing) {
        witness_ask(volume);
    }
    bool answers = witness->answered_ns != 0 && now - witness->answered_ns < ANSWERS_NS;
    return answers ? CG_STORAGE_ANSWERS : CG_STORAGE_SILENT;
}

// ---- The MDS

static void witness_on_mds(struct cg_mds_call *call, int result) {
    struct cg_volume *volume = CG_CONTAINER_OF(call, struct cg_volume, witness.call);
    if (result == 0 && call->status == curve_mds_StatusCode_kOK) {
        witness_confirmed(volume);
    } else if (result == 0) {
        vol_session_refresh_now(volume); // learns why, and fences the volume
    }
}

// An empty page of the segment map checks only the epoch.
static void witness_ask_mds(struct cg_volume *volume) {
    struct cg_mds_call *call = &volume->witness.call;
    if (call->active) {
        return;
    }
    call->mds = &volume->client->mds;
    call->op = CG_MDS_MAP;
    call->path = volume->path;
    call->opened_id = volume->opened_id;
    call->epoch = volume->epoch;
    call->deadline_ns = cg_reactor_now(volume->reactor) + CG_MDS_PATIENCE_NS;
    call->done = witness_on_mds;
    cg_mds_call_start(call);
}

// ---- Rounds

static void witness_on_slow(struct cg_timer *timer);

static void witness_ask_until_answered(struct cg_volume *volume, bool also_mds) {
    struct vol_witness *witness = &volume->witness;
    witness->timer.fire = witness_on_slow;
    // Without memory for the timer, the transfers' deadlines remain.
    (void)cg_timer_arm(volume->reactor, &witness->timer,
                       cg_reactor_now(volume->reactor) + VOL_DOUBT_NS);
    if (also_mds) {
        witness_ask_mds(volume);
    }
    witness_ask(volume);
}

static void witness_on_slow(struct cg_timer *timer) {
    struct cg_volume *volume = CG_CONTAINER_OF(timer, struct cg_volume, witness.timer);
    if (cg_list_empty(&volume->witness.this_round)) { // they have timed out or were withdrawn
        witness_end_round(volume);
        witness_begin_round(volume);
    } else {
        witness_ask_until_answered(volume, true);
    }
}

static void witness_begin_round(struct cg_volume *volume) {
    struct vol_witness *witness = &volume->witness;
    if (!cg_list_empty(&witness->this_round) || cg_list_empty(&witness->next_round)) {
        return;
    }
    witness_end_round(volume); // earlier requests say nothing about these transfers
    cg_list_splice_back(&witness->this_round, &witness->next_round);
    witness_ask_until_answered(volume, witness->asking || witness->failed);
}

bool vol_witness_admit(struct vol_transfer *transfer) {
    struct cg_volume *volume = transfer->volume;
    if (transfer->holes_confirmed || (!vol_witness_confirms(volume) && vol_lease_holds(volume))) {
        return true;
    }
    if (vol_witness_confirms(volume)) {
        vol_transfer_wait(transfer, &volume->witness.next_round, false);
        witness_begin_round(volume);
    } else {
        // Another writer may have written there since, or the volume may be gone.
        vol_transfer_wait(transfer, &volume->sending.unsure, false);
    }
    return false;
}

void vol_witness_resume(struct cg_volume *volume) {
    if (vol_io_error(volume) != 0 || volume->shared.unknown) {
        vol_transfers_resume(&volume->witness.this_round);
        vol_transfers_resume(&volume->witness.next_round);
    }
}
