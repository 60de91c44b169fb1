// SPDX-License-Identifier: GPL-2.0-only
//
// How tgtd gets to know the store `copygate`: it calls register_bs_module when it finds the module
// in its folder of backing stores; a module that was preloaded registers itself.
#include <endian.h>
#include <errno.h>
#include <malloc.h>

#include "frontends/tgt/iscsi/flow.h"
#include "frontends/tgt/lun/dispatch.h"
#include "frontends/tgt/tgtd/adapter.h"
#include "frontends/tgt/tgtd/canary.h"
#include "frontends/tgt/tgtd/config.h"
#include "volume/mds/gateway_name.h"

CG_API int register_bs_module(void);

static int lu_perform(int host, struct scsi_cmd *cmd) {
    (void)host;
    if (flow_write_is_aborted(cmd->nexus_id, be32toh((uint32_t)cmd->tag))) {
        return bs_finish(cmd, BS_ABORTED);
    }
    return bs_dispatch(bs_lun_of(cmd->dev), cmd);
}

// The module replaces all of tgtd's handlers, which know nothing of gateways and have the errors
// that opcodes.c names. Only the transport and the unit attentions remain tgtd's.
static int32_t lu_init(struct scsi_lu *lu, char *options) {
    const char *unknown = bs_canary(lu, lu->store);
    if (unknown != NULL) {
        log_error("copygate: LUN refused: this tgtd is incompatible with bs_copygate.so: %s is not "
                  "as expected; use tgt 1.0.85 to 1.0.97\n",
                  unknown);
        return TGTADM_UNKNOWN_ERR;
    }
    int result = bs_lun_init(bs_lun_of(lu), options);
    if (result != 0) {
        return result == -ENOMEM ? TGTADM_NOMEM : TGTADM_INVALID_REQUEST;
    }
    for (unsigned i = 0; i < TGT_OPCODES; i++) {
        lu->device.operations[i] = (struct tgt_operation){.perform = lu_perform};
    }
    lu->device.lu_config = bs_config;
    tgt_bypass_queue(lu);
    return TGTADM_SUCCESS;
}

// tgtd creates a controller as LUN 0 of each target. It is removed only now, because a command to a
// target without any unit would crash tgtd.
static bool lu_become_first(struct scsi_lu *lu) {
    int32_t result = tgt_device_destroy(lu->target->tid, 0, 1);
    if (result != TGTADM_SUCCESS && result != TGTADM_NO_LUN) {
        bs_lun_log(bs_lun_of(lu), true, "LUN 0 is in use (tgtd error %d)", result);
        return false;
    }
    lu->lun = 0;
    return true;
}

static int32_t lu_open(struct scsi_lu *lu, char *path, int *fd, uint64_t *size) {
    struct bs_lun *lun = bs_lun_of(lu);
    cg_mds_name_gateway(lun->options.gateway);
    int result = bs_lun_open(lun, path);
    if (result == 0 && lun->options.lun_0 && !lu_become_first(lu)) {
        bs_lun_close(lun);
        result = -EBUSY;
    }
    *fd = -1;
    *size = lun->info.size;
    return result;
}

// When this and lu_exit run, tgtd has freed the unit's VPD pages, mode pages and path.
static void lu_close(struct scsi_lu *lu) {
    bs_lun_close(bs_lun_of(lu));
}

static void lu_exit(struct scsi_lu *lu) {
    bs_lun_exit(bs_lun_of(lu));
}

// Only tgtd's own handlers call this.
static int32_t lu_submit(struct scsi_cmd *cmd) {
    (void)cmd;
    return -ENOSYS;
}

static struct backingstore_template store = {
    .name = "copygate",
    .data_size = sizeof(struct bs_lun),
    .init = lu_init,
    .open = lu_open,
    .close = lu_close,
    .exit = lu_exit,
    .submit = lu_submit,
};

// tgtd allocates a buffer for each command. By default glibc returns long ones to the kernel, and
// every page of the next buffer is a fault.
static void keep_freed_buffers(void) {
    (void)mallopt(M_MMAP_THRESHOLD, 2 << 20);
    (void)mallopt(M_TRIM_THRESHOLD, 32 << 20);
}

CG_API int register_bs_module(void) {
    static bool registered;
    if (!registered) {
        registered = true;
        keep_freed_buffers();
        bs_dispatch_init();
        register_backingstore_template(&store);
    }
    return 0;
}

// tgtd's list of stores is a static, initialised variable: it is there before any constructor. A
// preloaded module is also loaded into the programs that tgtd starts, which have no such list.
#pragma weak register_backingstore_template
__attribute__((constructor)) static void preloaded(void) {
    if (&register_backingstore_template != NULL) {
        register_bs_module();
    }
}
