// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/tgtd/config.h"

#include <stdlib.h>
#include <string.h>

#include "frontends/tgt/lun/threshold.h"
#include "frontends/tgt/tgtd/adapter.h"
#include "frontends/tgt/tgtd/login.h"

#define PREFIX "targetOps" // tgtadm puts it in front of the first parameter

static bool set(struct bs_lun *lun, const char *key, const char *value) {
    if (strcmp(value, "0") != 0 && strcmp(value, "1") != 0) {
        return false;
    }
    bool on = value[0] == '1';
    if (strcmp(key, "readonly") == 0) {
        lun->write_protected = on;
    } else if (strcmp(key, "thin_provisioning") == 0) {
        lun->thin = on;
    } else {
        return false;
    }
    return true;
}

static bool request(struct bs_lun *lun, const char *key, const char *value) {
    if (strcmp(key, "space") == 0) {
        return bs_threshold_update(lun, value);
    }
    if (strcmp(key, "request") == 0 && strcmp(value, "disconnect") == 0) { // before tgtd exits
        bs_logins_end();
        host_close_sessions(lun);
        return true;
    }
    static const char *const names[] = {
        [BS_REQUEST_TAKE] = "take",
        [BS_REQUEST_TAKE_IF_FREE] = "take-if-free",
        [BS_REQUEST_RETIRE] = "retire",
    };
    for (unsigned i = 0; i < sizeof(names) / sizeof(names[0]); i++) {
        if (lun->opened && strcmp(key, "request") == 0 && strcmp(value, names[i]) == 0) {
            bs_lun_request(lun, (enum bs_request)i);
            return true;
        }
    }
    return false;
}

int32_t bs_config(struct scsi_lu *lu, char *parameters) {
    struct bs_lun *lun = bs_lun_of(lu);
    int32_t result = TGTADM_SUCCESS;
    if (parameters != NULL && strncmp(parameters, PREFIX, sizeof(PREFIX) - 1) == 0) {
        parameters += sizeof(PREFIX) - 1;
        parameters += *parameters != '\0';
    }
    char *pair;
    while ((pair = strsep(&parameters, ",")) != NULL) {
        if (pair[0] == '\0') {
            continue;
        }
        char *value = strchr(pair, '=');
        if (value != NULL) {
            *value++ = '\0';
        }
        if (value != NULL && request(lun, pair, value)) {
            continue;
        }
        if (value == NULL || !set(lun, pair, value)) {
            bs_lun_log(lun, false,
                       "parameter %s cannot be set: only readonly=0|1 and thin_provisioning=0|1 "
                       "can be set; the volume determines the others",
                       pair);
            result = TGTADM_INVALID_REQUEST;
        } else {
            host_describe(lun);
            bs_lun_attention(lun, ASC_MODE_CHANGED);
        }
    }
    return result;
}
