// SPDX-License-Identifier: GPL-2.0-only
//
// A LUN. A command passes these files:
//
//   task_set.c  orders it by its task attribute, and aborts it
//   reset.c     LOGICAL UNIT RESET, also through a standby gateway
//   dispatch.c  finds the opcode's entry, and asks the extensions whether it may run now
//   command.c   its slot, IO and completion; the admission limit
//   pursuit.c   its deadline, and its IO after a timeout or an abort
//   outcome.c   the repetition of a COMPARE AND WRITE that had been given up
//
// The LUN itself is in these:
//
//   options.c   bsopts (pure)
//   lun.c       create, open, resize, close
//   reach.c     detects an unreachable cluster and fails the path
//   threshold.c warns sessions that the pool is nearly full
//   client.c    the IO core's client, one for all LUNs of the process that can share it
#ifndef CG_FRONTENDS_TGT_LUN_H
#define CG_FRONTENDS_TGT_LUN_H

#include <stdbool.h>
#include <stdint.h>

#include "base/list.h"
#include "copygate.h"
#include "frontends/tgt/lun/host.h"
#include "frontends/tgt/lun/options.h"
#include "frontends/tgt/scsi/export_group.h"
#include "frontends/tgt/scsi/space.h"

#define BS_EXTENSIONS_MAX 4U
#define BS_GROUPS_MAX     16U // gateways of a target

struct bs_lun {
    struct cg_list node; // the client's LUNs
    struct bs_options options;
    unsigned block_shift; // of the logical block size
    bool thin;            // tgtadm can change this and the next
    bool write_protected;
    bool software_write_protect; // SWP of the control mode page
    char *name;                  // of the volume
    struct bs_client *client;
    struct cg_volume *volume;    // NULL: not ready. Change it with bs_lun_adopt.
    struct cg_volume_info info;  // of the volume that was open last
    uint64_t grace_ns;           // its cg_volume_grace_ns
    unsigned adoptions;          // counts the changes of `volume`
    struct bs_command *commands; // BS_SLOTS
    struct cg_list free_commands;
    unsigned running;        // commands that have begun, and whose initiator has no answer
    unsigned extra_ios;      // see BS_EXTRA_IOS_MAX
    unsigned barriers;       // those of them that are ORDERED or HEAD OF QUEUE
    unsigned started;        // counts the commands that have begun
    struct cg_list deferred; // host_node: commands that wait for others (task_set.h)
    // Given up with their IO under way; those whose IO waits for one of them (pursuit.h).
    struct cg_list pursued;
    unsigned pursued_count;
    uint64_t pursued_bytes; // tgtd's buffers that they have taken
    struct cg_list waiting;
    struct cg_list outcomes; // struct bs_outcome
    // Resets that wait for the active gateway (reset.h). An extension raises `resets_shared` to
    // `resets_received` when that gateway has carried them out.
    struct cg_list resets;
    uint64_t resets_received;
    uint64_t resets_shared;
    uint64_t heard_ns;   // when the store last answered, monotonic
    bool paused;         // the core says that IO waits for the lease
    uint64_t paused_ns;  // since when, monotonic
    uint64_t lost_ns;    // when it lost its active volume, unless the MDS has answered since; or 0
    bool lacks_only_mds; // the MDS does not respond, but the volume's storage does
    bool out_of_reach;   // the store, as initiators are told
    uint64_t probed_ns;  // since when the probes of a floating LUN have had no reply, or 0
    bool is_isolated;    // that has lasted, so the gateway is told that the LUN is unavailable
    bool served_elsewhere; // another gateway could serve the volume; an extension says so
    bool active;           // this gateway is active/optimized; an extension says so
    bool awaits_hosts;     // the client's timer must run; an extension says so
    bool only_path;        // see bs_lun_refusal; an extension says so
    // Set by an extension, monotonic: since when its own requests have had no reply (0: they have),
    // and when a REGISTER last arrived.
    uint64_t unanswered_ns;
    uint64_t register_ns;
    bool path_failed;          // the LUN keeps its target offline (reach.h)
    uint64_t reach_changed_ns; // when out_of_reach last changed, monotonic
    struct export_group groups[BS_GROUPS_MAX];
    unsigned group_count;               // 0: unknown
    void *extension[BS_EXTENSIONS_MAX]; // private to bs_extensions[i]
    uint64_t logged_at_ns;              // the last failure that was logged
    unsigned suppressed;                // failures since then
    struct bs_lun_number *number;       // lun_reuse.h
    struct pool_space space;            // threshold.h
    struct bs_warned_session *warned;
    size_t warned_count;
    bool opened;
    bool retired; // initiators no longer find it; set by an extension
};

// A LUN's life is init, open, commands, close and exit. A failed init is not followed by exit; a
// failed open is. Both log their failure and return 0 or a negative errno.
int bs_lun_init(struct bs_lun *lun, const char *options);
int bs_lun_open(struct bs_lun *lun, const char *path);
void bs_lun_close(struct bs_lun *lun);
void bs_lun_exit(struct bs_lun *lun);

enum bs_request {
    BS_REQUEST_TAKE,
    BS_REQUEST_TAKE_IF_FREE, // only if no client has the volume open for writing
    BS_REQUEST_RETIRE,       // refuse all commands, and abort those that are running
};

// A request of the administrator or of the gateway. The result follows in the log.
void bs_lun_request(struct bs_lun *lun, enum bs_request request);

// The number that initiators use.
static inline uint64_t bs_lun_number(const struct bs_lun *lun) {
    return lun->options.lun_0 ? 0 : host_lun_number(lun);
}

static inline bool bs_lun_protected(const struct bs_lun *lun) {
    return lun->options.read_only || lun->write_protected || lun->software_write_protect;
}

// Logical blocks of the medium.
static inline uint64_t bs_lun_blocks(const struct bs_lun *lun) {
    return lun->info.size >> lun->block_shift;
}

// Makes `volume` (may be NULL) the LUN's: size, identifiers, write protection follow it, and a
// change of size is a unit attention. Returns the one before, which the caller closes; commands
// under way on it still end.
struct cg_volume *bs_lun_adopt(struct bs_lun *lun, struct cg_volume *volume);

// Takes a changed size over, with a unit attention for every session. Called after the core made
// progress.
void bs_lun_refresh(struct bs_lun *lun);

// How the LUN's volume is opened.
struct cg_volume_options bs_lun_volume_options(struct bs_lun *lun, bool to_write);

// Checks a volume that was opened by name. If another volume now has the LUN's name, or on another
// failure, closes it and returns -errno with a message in `*error`.
int bs_lun_check_volume(struct bs_lun *lun, struct cg_volume *volume, const char **error);

// Closes a volume (may be NULL) without waiting for the store: what still runs on it ends soon.
void bs_lun_let_go(struct cg_volume *volume);

// Whether initiators use other units of the target, which stand still while tgtd's thread waits.
bool bs_lun_others_would_wait(const struct bs_lun *lun);

// A unit attention 06/`code` (ASC << 8 | ASCQ) for every session of the LUN here.
void bs_lun_attention(struct bs_lun *lun, uint16_t code);

// The unit attention for a changed ALUA state, for every session but `except` (or BS_NO_NEXUS). A
// session has at most one pending.
void bs_lun_announce_state(struct bs_lun *lun, uint64_t except);

// Updates lun->groups from the gateway's list of targets.
void bs_lun_read_groups(struct bs_lun *lun);

// Whether initiators can use another gateway. The shared state still lists a gateway that was
// removed from the export, and a snapshot has no shared state.
static inline bool bs_lun_has_peer(const struct bs_lun *lun) {
    return lun->group_count != 1 &&
           (lun->served_elsewhere || (lun->options.read_only && lun->group_count > 1));
}

// Whether initiators should leave this gateway while it is out of reach. An MDS that it lacks is
// probably down for its peers too.
static inline bool bs_lun_peer_may_help(const struct bs_lun *lun) {
    return bs_lun_has_peer(lun) && !lun->lacks_only_mds;
}

// One line to tgtd's log with the volume's name in front. Errors on the IO path: at most a line a
// second.
void bs_lun_log(struct bs_lun *lun, bool error, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

#endif
