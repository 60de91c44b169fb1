// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/lun/lun.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"
#include "frontends/tgt/iscsi/discovery.h"
#include "frontends/tgt/iscsi/target_list.h"
#include "frontends/tgt/lun/client.h"
#include "frontends/tgt/lun/command.h"
#include "frontends/tgt/lun/dispatch.h"
#include "frontends/tgt/lun/lun_reuse.h"
#include "frontends/tgt/lun/pursuit.h"
#include "frontends/tgt/lun/reach.h"
#include "frontends/tgt/lun/reset.h"
#include "frontends/tgt/lun/threshold.h"
#include "volume/home.h"

#define SENTENCE_MAX 512

void bs_lun_log(struct bs_lun *lun, bool error, const char *format, ...) {
    char line[SENTENCE_MAX];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof(line), format, arguments);
    va_end(arguments);
    const char *name = lun->name != NULL ? lun->name : "?";
    if (!error) {
        host_log_warning("copygate: %s: %s", name, line);
        return;
    }
    uint64_t now = cg_now_ns();
    if (lun->logged_at_ns != 0 && now - lun->logged_at_ns < CG_NS_PER_S) {
        lun->suppressed++;
        return;
    }
    lun->logged_at_ns = now;
    host_log_error("copygate: %s: %s", name, line);
    if (lun->suppressed > 0) {
        host_log_error("copygate: %s: %u more failures since the last message", name,
                       lun->suppressed);
        lun->suppressed = 0;
    }
}

bool bs_lun_others_would_wait(const struct bs_lun *lun) {
    return bs_client_serves_others(lun) && host_next_session(lun, 0) != BS_NO_NEXUS;
}

void bs_lun_attention(struct bs_lun *lun, uint16_t code) {
    host_attention_for_others(lun, BS_NO_NEXUS, code);
}

void bs_lun_announce_state(struct bs_lun *lun, uint64_t except) {
    host_clear_attention(lun, ASC_ACCESS_STATE_CHANGED);
    host_attention_for_others(lun, except, ASC_ACCESS_STATE_CHANGED);
}

void bs_lun_read_groups(struct bs_lun *lun) {
    char *list = bs_target_list_read();
    if (list != NULL) {
        lun->group_count =
            discovery_groups(list, host_target_name(lun), lun->groups, BS_GROUPS_MAX);
    }
    free(list);
}

int bs_lun_init(struct bs_lun *lun, const char *options) {
    char error[SENTENCE_MAX] = "";
    cg_list_init(&lun->node);
    int result = bs_options_parse(options, &lun->options, error, sizeof(error));
    if (result != 0) {
        host_log_error("copygate: bsopts: %s", error);
        return result;
    }
    if (bs_commands_create(lun) != 0) {
        bs_options_free(&lun->options);
        return -ENOMEM;
    }
    lun->block_shift = lun->options.block_size == 4096 ? 12 : 9;
    lun->thin = lun->options.thin;
    lun->write_protected = lun->options.read_only;
    host_describe(lun);
    return 0;
}

static void stop_extensions(struct bs_lun *lun, unsigned count) {
    while (count-- > 0) {
        if (bs_extensions[count]->stop != NULL) {
            bs_extensions[count]->stop(lun);
        }
    }
}

static int start_extensions(struct bs_lun *lun, char *error, size_t error_size) {
    for (unsigned i = 0; bs_extensions[i] != NULL; i++) {
        const struct bs_extension *extension = bs_extensions[i];
        int result = extension->start != NULL ? extension->start(lun, error, error_size) : 0;
        if (result != 0) {
            stop_extensions(lun, i);
            return result;
        }
    }
    return 0;
}

static unsigned extension_count(void) {
    unsigned count = 0;
    while (bs_extensions[count] != NULL) {
        count++;
    }
    return count;
}

static void on_event(void *user, struct cg_volume *volume, enum cg_event event) {
    (void)user;
    struct bs_lun *lun = bs_client_lun_of(volume);
    if (lun != NULL && (event == CG_EVENT_PAUSED || event == CG_EVENT_RESUMED)) {
        lun->paused = event == CG_EVENT_PAUSED;
        lun->paused_ns = cg_now_ns();
        bs_client_watch(lun->client);
    }
}

struct cg_volume_options bs_lun_volume_options(struct bs_lun *lun, bool to_write) {
    return (struct cg_volume_options){
        .struct_size = sizeof(struct cg_volume_options),
        .path = lun->name,
        .flags = to_write ? 0 : CG_OPEN_READ_ONLY,
        // The core counts to this before it refuses.
        .inflight_max = BS_SLOTS + BS_EXTRA_IOS_MAX + 1,
        .io_timeout_ms = lun->options.timeout_s * UINT64_C(1000),
        .on_event = on_event,
    };
}

static void closed(void *user) {
    (void)user;
}

void bs_lun_let_go(struct cg_volume *volume) {
    // Only a client with a thread of its own refuses this.
    if (volume != NULL) {
        (void)cg_volume_abandon(volume, closed, NULL);
    }
}

static int identify(struct bs_lun *lun) {
    memcpy(lun->info.uuid, lun->options.uuid, sizeof(lun->info.uuid));
    return bs_lun_reuse_record(lun);
}

int bs_lun_check_volume(struct bs_lun *lun, struct cg_volume *volume, const char **error) {
    struct bs_options *options = &lun->options;
    struct cg_volume_info info;
    cg_volume_info(volume, &info);
    int result = 0;
    if (!options->has_uuid) {
        options->has_uuid = true;
        memcpy(options->uuid, info.uuid, sizeof(options->uuid));
        result = identify(lun);
        options->has_uuid = result == 0;
        *error = "out of memory";
    } else if (memcmp(options->uuid, info.uuid, sizeof(options->uuid)) != 0) {
        result = -ENOENT;
        *error = "another volume now has the name of the exported volume";
    }
    if (result != 0) {
        bs_lun_let_go(volume);
        return result;
    }
    lun->grace_ns = cg_volume_grace_ns(volume);
    if (!options->has_timeout) {
        options->timeout_s = BS_TIMEOUT_DEFAULT + (uint32_t)(lun->grace_ns / CG_NS_PER_S);
    }
    return 0;
}

void bs_lun_request(struct bs_lun *lun, enum bs_request request) {
    for (unsigned i = 0; bs_extensions[i] != NULL; i++) {
        if (bs_extensions[i]->request != NULL) {
            bs_extensions[i]->request(lun, request);
        }
    }
}

int bs_lun_open(struct bs_lun *lun, const char *path) {
    char error[SENTENCE_MAX] = "out of memory";
    int result = -ENOMEM;
    lun->name = strdup(path);
    bs_lun_read_groups(lun);
    if (lun->name != NULL) {
        result = bs_client_join(lun, error, sizeof(error));
    }
    if (result == 0 && lun->options.has_uuid) {
        result = identify(lun);
    }
    if (result == 0) {
        result = start_extensions(lun, error, sizeof(error));
    }
    if (result != 0) {
        host_log_error("copygate: cannot open volume %s: %s", path, error);
        bs_lun_close(lun);
        return result;
    }
    lun->opened = true;
    return 0;
}

struct cg_volume *bs_lun_adopt(struct bs_lun *lun, struct cg_volume *volume) {
    struct cg_volume *before = lun->volume;
    lun->volume = volume;
    lun->adoptions++;
    lun->paused = false;
    if (volume != NULL) {
        lun->lost_ns = 0;
    } else if (before != NULL && lun->active) {
        lun->lost_ns = cg_now_ns();
        bs_client_watch(lun->client);
    }
    bs_outcome_forget(lun, 0, UINT64_MAX); // others may have changed it meanwhile
    bs_lun_refresh(lun);
    return before;
}

void bs_lun_refresh(struct bs_lun *lun) {
    if (lun->volume == NULL) {
        return;
    }
    uint64_t before = lun->info.size;
    cg_volume_info(lun->volume, &lun->info);
    if (lun->info.size == before) {
        return;
    }
    host_describe(lun);
    if (lun->opened) {
        bs_lun_attention(lun, ASC_CAPACITY_CHANGED);
    }
}

void bs_lun_close(struct bs_lun *lun) {
    if (lun->opened) {
        bs_reach_stop(lun);
        bs_reset_stop(lun);
        stop_extensions(lun, extension_count());
        lun->opened = false;
    }
    bs_lun_let_go(lun->volume);
    lun->volume = NULL;
    bs_client_leave(lun);
    free(lun->name);
    lun->name = NULL;
}

void bs_lun_exit(struct bs_lun *lun) {
    bs_threshold_forget(lun);
    bs_commands_destroy(lun);
    bs_options_free(&lun->options);
}
