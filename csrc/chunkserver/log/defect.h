// SPDX-License-Identifier: BSD-3-Clause
//
// Defects that the simulators put into the way of data to its chunk file, to see that they find
// them (tests/c/chunkserver/defects.c says what each one is). Outside their build all of this is
// the constant false.
#ifndef CG_CHUNKSERVER_LOG_DEFECT_H
#define CG_CHUNKSERVER_LOG_DEFECT_H

#ifdef CG_STORE_DEFECTS

enum cg_store_defect {
    CG_DEFECT_NONE,
    CG_DEFECT_BYPASS_OVER_DATA,
    CG_DEFECT_BYPASS_OVER_ENTRIES,
    CG_DEFECT_PAYLOAD_NOT_DURABLE,
    CG_DEFECT_NAME_NOT_DURABLE,
    CG_DEFECT_NO_RECALL,
    CG_DEFECT_RECALL_NOT_FOUND,
    CG_DEFECT_RECYCLED_BEFORE_SYNC,
    CG_DEFECT_READ_MISSES_BACKLOG,
    CG_DEFECT_RECYCLED_BEFORE_HOME,
    CG_DEFECT_BACKLOG_NOT_DROPPED,
    CG_DEFECT_OVERTAKES_BACKLOG,
    CG_DEFECT_SNAPSHOT_DISPLACED,
    CG_DEFECT_BACKLOG_HIDDEN,
    CG_DEFECT_SHADOW_NOT_DURABLE,
    CG_DEFECT_SHADOW_FREED_EARLY,
    CG_DEFECT_SWAPPED_BEFORE_SYNC,
    CG_DEFECT_REUSED_BEFORE_SWAP,
    CG_DEFECT_SWAP_OVER_PAYLOAD,
    CG_DEFECT_STALE_PAYLOAD_SENT,
    CG_DEFECT_MOVED_UNDER_ENTRIES,
    CG_DEFECT_BYPASS_INTO_MOVE,
    CG_DEFECT_MOVED_PAYLOAD_SENT,
    CG_DEFECT_MOVED_BEFORE_SYNC,
    CG_DEFECT_MOVE_NOT_SAVED,
    CG_DEFECT_MOVE_NOT_CONFIRMED,
    CG_DEFECTS_END,
};

extern enum cg_store_defect cg_store_defect;

#define CG_DEFECT(name) (cg_store_defect == CG_DEFECT_##name)

#else

#define CG_DEFECT(name) false

#endif

#endif
