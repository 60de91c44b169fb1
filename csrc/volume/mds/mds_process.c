// SPDX-License-Identifier: BSD-3-Clause
//
// Which program this is, for whoever asks who has a volume open.
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "gateway/proto/nameserver2.pb.h"
#include "volume/mds/mds_wire.h"
#include "volume/util/metrics.h"

static pthread_once_t once = PTHREAD_ONCE_INIT;
static char host[256];
static char program[32];

// The main thread's name: that of the script where a script runs, not its interpreter's.
static void read_names(void) {
    if (gethostname(host, sizeof(host) - 1) != 0) {
        host[0] = '\0';
    }
    FILE *file = fopen("/proc/self/comm", "re");
    if (file != NULL) {
        if (fgets(program, sizeof(program), file) != NULL) {
            program[strcspn(program, "\n")] = '\0';
        }
        fclose(file);
    }
}

void cg_mds_describe_process(curve_mds_ClientProcess *out) {
    pthread_once(&once, read_names);
    out->host = cg_mds_text_field(host);
    out->program = cg_mds_text_field(program);
    out->version = cg_mds_text_field(COPYGATE_VERSION);
    out->has_pid = true;
    out->pid = (uint32_t)getpid();
    const char *metrics = vol_metrics_address();
    if (metrics != NULL) {
        out->metrics = cg_mds_text_field(metrics);
    }
}
