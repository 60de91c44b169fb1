// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbdkit_callbacks.h"

#include <errno.h>
#include <string.h>

#include "copygate.h"
#include "frontends/nbdkit_clients.h"
#include "frontends/nbdkit_options.h"
#include "frontends/nbdkit_peer.h"
#include "frontends/nbdkit_renewal.h"
#include "frontends/nbdkit_startup.h"
#include "frontends/nbdkit_volumes.h"

#define NBDKIT_API_VERSION 2
#include <nbdkit-plugin.h>

static struct nbd_options options;

int nbd_plugin_config(const char *key, const char *value) {
    return nbd_options_set(&options, key, value);
}

int nbd_plugin_config_complete(void) {
    return nbd_options_complete(&options);
}

int nbd_plugin_get_ready(const char *command) {
    nbd_renewal_repair(command, &options.client);
    if (nbd_handles_init() != 0 || nbd_startup_check_access(options.client.mds) != 0 ||
        nbd_volumes_check(&options) != 0) {
        return -1;
    }
    return nbd_startup_prepare(nbd_startup_needs_directory(options.client.mds));
}

int nbd_plugin_after_fork(const char *command) {
    int listener = nbd_peer_find_listener(); // before the core listens for its metrics
    if (nbd_startup_resume() != 0 || nbd_startup_check_access(options.client.mds) != 0 ||
        nbd_peer_init(options.client.mds, options.allow_remote) != 0 ||
        nbd_volumes_start(&options) != 0) {
        return -1;
    }
    if (!options.shared) {
        nbd_record_start(listener);
    }
    if (nbd_startup_finish() != 0) {
        return -1;
    }
    nbd_renewal_start(command, &options.client);
    return 0;
}

void nbd_plugin_cleanup(void) {
    nbd_renewal_stop();
    nbd_cache_stop();
    nbd_record_stop();
    nbd_volumes_stop();
}

void nbd_plugin_unload(void) {
    nbd_options_free(&options);
}

static const char *plain_name(const char *name) {
    return name + strspn(name, "/");
}

int nbd_plugin_list_exports(bool is_tls, int (*add)(void *context, const char *name),
                            void *context) {
    if (nbd_peer_admit(is_tls) != 0) {
        return -1;
    }
    if (options.volume != NULL) {
        return add(context, plain_name(options.volume));
    }
    char **names;
    unsigned count;
    if (nbd_volumes_list(&names, &count) != 0) {
        return -1;
    }
    int result = 0;
    for (unsigned i = 0; i < count && result == 0; i++) {
        result = add(context, plain_name(names[i]));
    }
    cg_volume_names_free(names, count);
    return result;
}

const char *nbd_plugin_default_export(void) {
    const char *name = options.volume != NULL ? options.volume : options.fallback;
    return name != NULL && !nbd_startup_has_scan_filter() ? plain_name(name) : "";
}

struct nbd_handle *nbd_plugin_open(bool read_only) {
    const char *name = nbdkit_export_name();
    if (name == NULL || nbd_peer_admit(nbdkit_is_tls() == 1) != 0) {
        return NULL;
    }
    name = plain_name(name);
    if (options.volume != NULL) {
        if (name[0] != '\0' && strcmp(name, plain_name(options.volume)) != 0) {
            nbdkit_error("export %s does not exist: this server exports only volume=%s", name,
                         options.volume);
            nbdkit_set_error(ENOENT);
            return NULL;
        }
        name = options.volume;
    } else if (name[0] == '\0' && options.fallback != NULL) {
        name = options.fallback;
    } else if (name[0] == '\0') {
        nbdkit_error(
            "the client gave no export name: connect to nbd://HOST/VOLUME, or start nbdkit "
            "with volume=NAME or default=NAME");
        nbdkit_set_error(ENOENT);
        return NULL;
    }
    return nbd_handle_open(plain_name(name), read_only);
}
