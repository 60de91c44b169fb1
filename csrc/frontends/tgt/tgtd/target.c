// SPDX-License-Identifier: GPL-2.0-only
//
// A target's logical units and sessions, and tgtd's event loop and log.
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>

#include "frontends/tgt/tgtd/adapter.h"
#include "frontends/tgt/tgtd/sockets.h"

#define LOG_LINE_MAX 1024

static struct tgt_target *target_of(const struct bs_lun *lun) {
    return tgt_lu_of(lun)->target;
}

// ---- The LUN and its target

uint64_t host_lun_number(const struct bs_lun *lun) {
    return tgt_lu_of(lun)->lun;
}

int32_t host_target_id(const struct bs_lun *lun) {
    return target_of(lun)->tid;
}

const char *host_target_name(const struct bs_lun *lun) {
    return target_of(lun)->name;
}

struct bs_lun *host_next_lun(const struct bs_lun *lun, const struct bs_lun *previous) {
    struct cg_list *head = &target_of(lun)->devices;
    struct cg_list *node = previous != NULL ? tgt_lu_of(previous)->siblings.next : head->next;
    for (; node != head; node = node->next) {
        struct scsi_lu *lu = CG_CONTAINER_OF(node, struct scsi_lu, siblings);
        if (lu->store == tgt_lu_of(lun)->store) {
            return bs_lun_of(lu);
        }
    }
    return NULL;
}

void host_describe(struct bs_lun *lun) {
    struct scsi_lu *lu = tgt_lu_of(lun);
    lu->size = lun->info.size;
    lu->block_shift = lun->block_shift;
    lu->attributes.thin = lun->thin;
    lu->attributes.read_only = lun->write_protected;
    lu->attributes.software_write_protect = lun->software_write_protect;
}

void host_set_offline(struct bs_lun *lun, bool offline) {
    tgt_set_target_state(host_target_id(lun), offline ? "offline" : "ready");
}

void host_close_sessions(struct bs_lun *lun) {
    bs_sessions_close(host_target_name(lun));
}

uint64_t host_read_bytes(const struct bs_lun *lun) {
    uint64_t bytes = 0;
    CG_LIST_FOREACH (node, &target_of(lun)->nexuses) {
        CG_LIST_FOREACH (one, &CG_CONTAINER_OF(node, struct tgt_nexus, siblings)->commands) {
            const struct scsi_cmd *cmd = CG_CONTAINER_OF(one, struct scsi_cmd, nexus_siblings);
            bytes += cmd->direction == TGT_DIRECTION_READ ? cmd->in.transferred : 0;
        }
    }
    return bytes;
}

uint64_t host_command_bytes(const struct bs_lun *lun, bool (*counts)(const struct bs_lun *)) {
    uint64_t bytes = 0;
    CG_LIST_FOREACH (node, &target_of(lun)->nexuses) {
        CG_LIST_FOREACH (one, &CG_CONTAINER_OF(node, struct tgt_nexus, siblings)->commands) {
            struct scsi_cmd *cmd = CG_CONTAINER_OF(one, struct scsi_cmd, nexus_siblings);
            if (cmd->dev->store == tgt_lu_of(lun)->store && counts(bs_lun_of(cmd->dev)) &&
                host_internal_task(cmd) == NULL) {
                bytes += (uint64_t)cmd->in.length + cmd->out.length;
            }
        }
    }
    return bytes;
}

uint64_t host_reserver(const struct bs_lun *lun) {
    return tgt_lu_of(lun)->reserve_id;
}

void host_set_reserver(struct bs_lun *lun, uint64_t session) {
    tgt_lu_of(lun)->reserve_id = session;
}

// ---- Sessions

struct tgt_nexus *tgt_find_nexus(const struct bs_lun *lun, uint64_t id) {
    CG_LIST_FOREACH (node, &target_of(lun)->nexuses) {
        struct tgt_nexus *nexus = CG_CONTAINER_OF(node, struct tgt_nexus, siblings);
        if (nexus->id == id) {
            return nexus;
        }
    }
    return NULL;
}

uint64_t host_next_session(const struct bs_lun *lun, uint64_t previous) {
    uint64_t next = BS_NO_NEXUS;
    CG_LIST_FOREACH (node, &target_of(lun)->nexuses) {
        uint64_t id = CG_CONTAINER_OF(node, struct tgt_nexus, siblings)->id;
        next = id > previous && id < next ? id : next;
    }
    return next;
}

long host_session_created(const struct bs_lun *lun, uint64_t session) {
    const struct tgt_nexus *nexus = tgt_find_nexus(lun, session);
    return nexus != NULL ? nexus->created : 0;
}

void host_attention(struct bs_lun *lun, uint64_t session, uint16_t code) {
    ua_sense_add_it_nexus(session, tgt_lu_of(lun), code);
}

void host_attention_for_others(struct bs_lun *lun, uint64_t except, uint16_t code) {
    ua_sense_add_other_it_nexus(except, tgt_lu_of(lun), code);
}

void host_clear_attention(struct bs_lun *lun, uint16_t code) {
    CG_LIST_FOREACH (node, &tgt_lu_of(lun)->nexuses) {
        ua_sense_clear(CG_CONTAINER_OF(node, struct tgt_nexus_lu, lu_siblings), code);
    }
}

// ---- The event loop and the log

bool host_watch(int fd, void (*handler)(int fd, int events, void *data), void *data) {
    return tgt_event_add(fd, EPOLLIN, handler, data) == 0;
}

void host_unwatch(int fd) {
    tgt_event_del(fd);
}

struct host_work {
    struct tgt_scheduled scheduled;
    void (*run)(void *data);
};

static void work_run(struct tgt_scheduled *scheduled) {
    CG_CONTAINER_OF(scheduled, struct host_work, scheduled)->run(scheduled->data);
}

struct host_work *host_work_create(void (*run)(void *data), void *data) {
    struct host_work *work = calloc(1, sizeof(*work));
    if (work != NULL) {
        work->run = run;
        tgt_init_sched_event(&work->scheduled, work_run, data);
    }
    return work;
}

void host_work_destroy(struct host_work *work) {
    if (work != NULL) {
        host_work_cancel(work);
        free(work);
    }
}

bool host_work_schedule(struct host_work *work) {
    if (work->scheduled.is_scheduled) {
        return false;
    }
    tgt_add_sched_event(&work->scheduled);
    return true;
}

void host_work_cancel(struct host_work *work) {
    tgt_remove_sched_event(&work->scheduled);
}

void host_log_error(const char *format, ...) {
    char line[LOG_LINE_MAX];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof(line), format, arguments);
    va_end(arguments);
    log_error("%s\n", line);
}

void host_log_warning(const char *format, ...) {
    char line[LOG_LINE_MAX];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof(line), format, arguments);
    va_end(arguments);
    // The gateway trusts only marked lines (luns.py). tgtd does not end all of its own lines.
    const char *mark = getenv("COPYGATE_STATE_MARK");
    log_warning("%s%s%s\n", mark != NULL ? "\n" : "", mark != NULL ? mark : "", line);
}
