// SPDX-License-Identifier: BSD-3-Clause
//
// The rule that chooses a client's cluster and credentials. Each setting comes from the caller,
// else from its environment variable, else from [client] in the configuration file. Without
// metadata servers, the client uses the cluster on this machine. gateway/config/client.py has the
// same rule, and tests/interop/test_cluster_choice.py checks that both agree. Any thread.
#ifndef CG_VOLUME_SETTINGS_H
#define CG_VOLUME_SETTINGS_H

#include <stddef.h>

#include "copygate.h"

#define CG_SETTINGS_ERROR_SIZE 1024U

// Each string is allocated with malloc, or NULL for the default.
struct cg_settings {
    char *mds;
    char *mds_grpc; // only for the renewal of certificates
    char *owner;
    char *identity; // an absolute path, or "none"
    char *root_password;
};

// Fills in the settings that the caller has left NULL; `mds` is then never NULL. Warnings go to
// `log`, which may be NULL. Returns 0, or -EINVAL or -ENOMEM with a sentence in `error`. Call
// cg_settings_free in either case.
int cg_settings_complete(struct cg_settings *settings, void (*log)(void *, int, const char *),
                         void *log_context, char error[CG_SETTINGS_ERROR_SIZE]);

void cg_settings_free(struct cg_settings *settings);

// Like cg_client_create, for a caller that has applied the rule already: `mds` is required, and the
// configuration file is not read. A running daemon is thus not affected when the file is edited.
int cg_client_create_as_given(const struct cg_client_options *options, struct cg_client **out);

#endif
