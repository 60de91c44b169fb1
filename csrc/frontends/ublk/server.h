// SPDX-License-Identifier: BSD-3-Clause
//
// Answers the requests of one ublk device from a volume, on the IO core's reactor. The device is
// made, started and taken away by who runs this (gateway/attach).
//
// The kernel knows the thread that serves: all calls but ublk_server_stop are of one thread. A
// server is never freed: the kernel may write to its buffers as long as the process lives.
#ifndef CG_FRONTENDS_UBLK_SERVER_H
#define CG_FRONTENDS_UBLK_SERVER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "copygate.h"
#include "volume/seen.h"

enum {
    UBLK_DEPTH = 128,        // requests at once
    UBLK_IO_MAX = 512 << 10, // bytes of a read or write
};

struct ublk_server;

struct ublk_server_options {
    const char *mds;
    const char *owner;
    const char *root_password; // NULL but for owner "root"
    const char *identity;      // as in cg_client_options
    const char *volume;
    bool read_only;
    // Somebody else writes the volume now: all requests fail.
    bool lost;
    const struct cg_volume_seen *seen; // by the device's last server; NULL: it has had none
    uint64_t timeout_ms;               // of a request; CG_TIMEOUT_FOREVER_MS
};

// Opens the volume, and waits for that. Unless it is read-only it is taken over: when this returns
// 0, nothing takes effect any more that an earlier server has sent. -errno and a sentence in
// `error`; -ESTALE: somebody else has written to the volume since the device's last server.
int ublk_server_create(const struct ublk_server_options *options, struct ublk_server **out,
                       char *error, size_t error_size);

// The volume as it is now. Before ublk_server_run.
void ublk_server_info(const struct ublk_server *server, struct cg_volume_info *out);

// For the device's next server.
struct cg_volume_seen ublk_server_seen(const struct ublk_server *server);

// Becomes the server of the device /dev/ublkcN, which has UBLK_DEPTH requests of UBLK_IO_MAX bytes.
// 0 or -errno.
int ublk_server_take(struct ublk_server *server, uint32_t device);

// Answers requests until the device is gone or ublk_server_stop, and closes the volume. What is not
// answered then the kernel asks the next server. 0 or -errno.
int ublk_server_run(struct ublk_server *server);

// Any thread.
void ublk_server_stop(struct ublk_server *server);

#endif
