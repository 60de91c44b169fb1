// SPDX-License-Identifier: GPL-2.0-only
//
// What LUNs and their commands need from the iSCSI target that runs them. The adapter in tgtd/
// defines these functions, and alone knows tgtd's structures (decision 70). All run on tgtd's one
// thread.
#ifndef CG_FRONTENDS_TGT_HOST_H
#define CG_FRONTENDS_TGT_HOST_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/list.h"
#include "frontends/tgt/scsi/reservation.h"
#include "frontends/tgt/scsi/sense.h"

#define BS_NO_NEXUS UINT64_MAX // no session has this ID

struct bs_lun;
struct scsi_cmd;

// ---- A command's fields and data. "In" is what the initiator reads.

const uint8_t *host_cdb(const struct scsi_cmd *cmd);
size_t host_cdb_length(const struct scsi_cmd *cmd);
uint64_t host_session(const struct scsi_cmd *cmd);

// The target's first LUN also gets the commands for LUNs that do not exist.
uint64_t host_addressed_lun(const struct scsi_cmd *cmd);

// The buffers are page-aligned, and the first is not initialized. The lengths are the initiator's.
void *host_in_buffer(const struct scsi_cmd *cmd);
void *host_out_buffer(const struct scsi_cmd *cmd);
uint32_t host_in_length(const struct scsi_cmd *cmd);
uint32_t host_out_length(const struct scsi_cmd *cmd);

// The lengths that the CDB asks for. They set the residuals, and no more than `actual` is sent.
void host_set_in_length(struct scsi_cmd *cmd, uint32_t actual);
void host_set_out_length(struct scsi_cmd *cmd, uint32_t actual);

// Builds the sense data of a CHECK CONDITION.
void host_set_sense(struct scsi_cmd *cmd, struct bs_status status);

// Executes REPORT LUNS. Returns a SAM status.
int host_report_luns(struct scsi_cmd *cmd);

// The caller now owns the command's buffer, which may be NULL, and frees it. Returns false if the
// buffer cannot be detached.
bool host_take_buffer(struct scsi_cmd *cmd, void **buffer, uint32_t *bytes);

// ---- Order and completion

enum host_attribute { HOST_SIMPLE, HOST_ORDERED, HOST_HEAD_OF_QUEUE };
enum host_attribute host_attribute(const struct scsi_cmd *cmd);

// A list node for the caller's use, and its command.
struct cg_list *host_node(struct scsi_cmd *cmd);
struct scsi_cmd *host_command_of(struct cg_list *node);

// The command ends with host_complete, not with the return of its handler.
void host_set_asynchronous(struct scsi_cmd *cmd);

// Sends the response with a SAM status. The command and its session may be freed during the call.
void host_complete(struct scsi_cmd *cmd, int status);

// Whether a task management request waits for the command, and whether its session has ended.
bool host_is_marked(const struct scsi_cmd *cmd);
bool host_is_orphaned(struct scsi_cmd *cmd);
// Whether such a request came from the command's own session.
bool host_is_marked_by_own_session(struct scsi_cmd *cmd);

// Task management requests no longer wait until the responses of the LUN's commands are sent.
void host_release_requests(struct bs_lun *lun);

// Delays the response to the LOGICAL UNIT RESET of `address` that is about to be executed. Returns
// NULL without memory. Call host_reset_unlink after the execution, and finally host_reset_respond.
struct host_reset *host_reset_hold(struct bs_lun *lun, uint64_t session, const uint8_t address[8]);
void host_reset_unlink(struct host_reset *reset);
void host_reset_respond(struct host_reset *reset, bool done);

// ---- Commands that no initiator has sent (internal.h)

struct host_task {
    _Alignas(8) uint8_t opaque[688];
};

// Creates a command for `lun` in the session of `origin`. `cdb` has 16 bytes.
struct scsi_cmd *host_internal_begin(struct host_task *task, struct scsi_cmd *origin,
                                     struct bs_lun *lun, uint8_t *cdb, bool writes, void *buffer,
                                     uint32_t size);

// Takes the place of host_complete. Returns `status` with the command's sense.
struct bs_status host_internal_end(struct scsi_cmd *cmd, int status);

// The task of an internal command, or NULL if an initiator has sent `cmd`.
struct host_task *host_internal_task(struct scsi_cmd *cmd);

// Whether host_take_buffer has taken the task's buffer.
bool host_internal_lost_buffer(const struct host_task *task);

// ---- The LUN and its target

uint64_t host_lun_number(const struct bs_lun *lun);
int32_t host_target_id(const struct bs_lun *lun);
const char *host_target_name(const struct bs_lun *lun);

// The target's next Copygate LUN after `previous`, or its first after NULL. NULL at the end.
struct bs_lun *host_next_lun(const struct bs_lun *lun, const struct bs_lun *previous);

// Updates the size and the attributes that `tgtadm --op show` prints.
void host_describe(struct bs_lun *lun);

// An offline target rejects logins with a status that initiators retry.
void host_set_offline(struct bs_lun *lun, bool offline);
void host_close_sessions(struct bs_lun *lun);

// Bytes that the target holds for reads whose responses have not been sent.
uint64_t host_read_bytes(const struct bs_lun *lun);

// Bytes that the target holds for initiators' commands to the LUNs that `counts` accepts.
uint64_t host_command_bytes(const struct bs_lun *lun, bool (*counts)(const struct bs_lun *));

// The session that holds a RESERVE, or 0. A reset or the end of that session clears it.
uint64_t host_reserver(const struct bs_lun *lun);
void host_set_reserver(struct bs_lun *lun, uint64_t session);

// ---- The target's sessions

// The lowest ID above `previous`, or BS_NO_NEXUS. No session has the ID 0.
uint64_t host_next_session(const struct bs_lun *lun, uint64_t previous);

// When the session logged in, in seconds, or 0 if the target has no such session. An ID is reused,
// but not within a second.
long host_session_created(const struct bs_lun *lun, uint64_t session);

// The initiator port's name, which is the same after each login. Returns false if it is not known.
bool host_initiator_port(const struct bs_lun *lun, uint64_t session,
                         char name[RESERVATION_NAME_SIZE]);
bool host_knows_initiator_ports(void);

// The initiator's IP address, or "?".
#define HOST_ADDRESS_SIZE 48
void host_session_address(uint64_t session, char address[HOST_ADDRESS_SIZE]);

// Queue the unit attention 06/`code` (ASC << 8 | ASCQ) for one session, or for all but `except`.
void host_attention(struct bs_lun *lun, uint64_t session, uint16_t code);
void host_attention_for_others(struct bs_lun *lun, uint64_t except, uint16_t code);
void host_clear_attention(struct bs_lun *lun, uint16_t code);

// ---- The event loop and the log

// Calls `handler` while `fd` is readable. Returns false on failure.
bool host_watch(int fd, void (*handler)(int fd, int events, void *data), void *data);
void host_unwatch(int fd);

// Work that runs, once scheduled, before the loop next waits for events. NULL without memory.
struct host_work *host_work_create(void (*run)(void *data), void *data);
void host_work_destroy(struct host_work *work);
// Returns false if it was already scheduled.
bool host_work_schedule(struct host_work *work);
void host_work_cancel(struct host_work *work);

// Each writes one line.
void host_log_error(const char *format, ...) __attribute__((format(printf, 1, 2)));
void host_log_warning(const char *format, ...) __attribute__((format(printf, 1, 2)));

#endif
