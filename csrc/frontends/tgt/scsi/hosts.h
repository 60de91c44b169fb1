// SPDX-License-Identifier: GPL-2.0-only
//
// The hosts that use a LUN, and which of them it admits (decision 111). Pure.
#ifndef COPYGATE_TGT_HOSTS_H
#define COPYGATE_TGT_HOSTS_H

#include <stdbool.h>

#include "gateway/proto/iscsi.pb.h"

typedef copygate_iscsi_Host lun_host;
typedef copygate_iscsi_Hosts lun_hosts;

#define HOST_LOGGED_IN  copygate_iscsi_Host_Presence_LOGGED_IN
#define HOST_MISSED     copygate_iscsi_Host_Presence_MISSED
#define HOST_GONE       copygate_iscsi_Host_Presence_GONE
#define HOST_LOGGED_OUT copygate_iscsi_Host_Presence_LOGGED_OUT

#define HOSTS_MAX      pb_arraysize(lun_hosts, hosts)
#define HOST_NAME_SIZE pb_membersize(lun_host, name)

enum hosts_verdict {
    HOSTS_ADMIT,
    HOSTS_OUTDATED, // another writer has changed the volume behind this host's cache
    HOSTS_OCCUPIED, // an earlier host is logged in
    HOSTS_AWAIT,    // an earlier host may still return
    HOSTS_CLAIM,    // the write may run once hosts_claim has been stored
};

// NULL if the host is not listed.
const lun_host *hosts_find(const lun_hosts *hosts, const char *name);

static inline bool hosts_is_current(const lun_hosts *hosts, const lun_host *host) {
    return host->generation >= hosts->generation;
}

// Adds or updates a host, or removes it if it has logged out. A full list first drops the oldest
// host that is gone, or else the oldest of all.
void hosts_merge(lun_hosts *hosts, const lun_host *host);

// Sets `*other` to the earlier host, if there is one.
enum hosts_verdict hosts_judge(const lun_hosts *hosts, const char *name, bool shared, bool writes,
                               const lun_host **other);

// Makes a listed host the writer, and all others outdated.
void hosts_claim(lun_hosts *hosts, const char *name);

bool hosts_equal(const lun_hosts *a, const lun_hosts *b);

#endif
