// SPDX-License-Identifier: BSD-3-Clause
//
// The callbacks that the C plugin and the Python plugin have in common: parameters, start and stop,
// and the choice of a volume. nbdkit-plugin(3) gives their order and threads. A function that
// returns int returns 0, or -1 after it has logged the reason.
#ifndef CG_FRONTENDS_NBDKIT_CALLBACKS_H
#define CG_FRONTENDS_NBDKIT_CALLBACKS_H

#include <stdbool.h>

#include "frontends/nbdkit_handles.h"

int nbd_plugin_config(const char *key, const char *value);
int nbd_plugin_config_complete(void);

// `command` is the path of `copygate`, or a name to search in PATH. It renews the certificate.
int nbd_plugin_get_ready(const char *command);
int nbd_plugin_after_fork(const char *command);

void nbd_plugin_cleanup(void);
void nbd_plugin_unload(void);

// Calls `add` with the name of each export, until it returns -1.
int nbd_plugin_list_exports(bool is_tls, int (*add)(void *context, const char *name),
                            void *context);

const char *nbd_plugin_default_export(void);

// Opens the volume that the current connection asks for. Returns NULL after logging the reason.
struct nbd_handle *nbd_plugin_open(bool read_only);

#endif
