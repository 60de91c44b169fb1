// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbdkit_options.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define NBDKIT_API_VERSION 2
#include <nbdkit-plugin.h>

#include "copygate.h"

#include "base/secret_file.h"
#include "frontends/nbdkit_startup.h"

const char nbd_options_help[] =
    "volume=NAME          Volume to serve (default: the client's export name).\n"
    "default=NAME         Without volume=: volume to serve for an empty export name.\n"
    "mds=HOST:PORT[,...]  Metadata servers (default: as for the copygate command).\n"
    "identity=DIR|none    Identity for TLS (default: as for the copygate command).\n"
    "owner=NAME           Owner of the volume (default: as for the copygate command).\n"
    "password-file=FILE   File with the password for owner=root.\n"
    "shared=BOOL          Write without fencing other writers (default: no).\n"
    "allow-remote=BOOL    Admit all machines and users without TLS (default: no).\n"
    "timeout=SECONDS      Time a request waits for the cluster (default: forever).";

static int set_text(char **field, const char *key, const char *value) {
    if (*field != NULL) {
        nbdkit_error("%s= is given twice: give it once", key);
        return -1;
    }
    *field = strdup(value);
    if (*field == NULL) {
        nbdkit_error("%s=: %m", key);
        return -1;
    }
    return 0;
}

static int set_name(char **field, const char *key, const char *value) {
    if (value[strspn(value, "/")] == '\0') {
        nbdkit_error("%s=%s is not a volume name: use a name from `copygate volume list`, or omit "
                     "%s= to use the client's export name",
                     key, value, key);
        return -1;
    }
    if (strlen(value) > NBD_NAME_MAX) {
        nbdkit_error("%s= is too long: a volume name has at most %d bytes", key, NBD_NAME_MAX);
        return -1;
    }
    return set_text(field, key, value);
}

static int set_volume(struct nbd_options *options, const char *value) {
    return set_name(&options->volume, "volume", value);
}

static int set_default(struct nbd_options *options, const char *value) {
    return set_name(&options->fallback, "default", value);
}

static int set_mds(struct nbd_options *options, const char *value) {
    if (value[0] == '\0') {
        nbdkit_error("mds= is empty: give the metadata servers as HOST:PORT[,HOST:PORT...], for "
                     "example mds=127.0.0.1:6700");
        return -1;
    }
    return set_text(&options->client.mds, "mds", value);
}

// nbdkit changes to the root directory before it serves, so a path is made absolute.
static int set_identity(struct nbd_options *options, const char *value) {
    if (value[0] == '\0') {
        nbdkit_error("identity= is empty: give an identity directory, or none for plain TCP");
        return -1;
    }
    if (strcmp(value, "none") == 0) {
        return set_text(&options->client.identity, "identity", value);
    }
    char *path = nbdkit_absolute_path(value);
    int result = path != NULL ? set_text(&options->client.identity, "identity", path) : -1;
    free(path);
    return result;
}

static int set_owner(struct nbd_options *options, const char *value) {
    if (value[0] == '\0') {
        nbdkit_error("owner= is empty: give the volume's owner, or omit owner= to use `copygate`");
        return -1;
    }
    return set_text(&options->client.owner, "owner", value);
}

static int set_password_file(struct nbd_options *options, const char *path) {
    char text[CG_SECRET_SIZE];
    if (options->client.root_password != NULL) {
        nbdkit_error("password-file= is given twice: give it once");
        return -1;
    }
    int result = cg_secret_read(path, text);
    if (result != 0) {
        nbdkit_error("password-file=%s: %s", path, cg_secret_strerror(result));
        return -1;
    }
    options->client.root_password = strdup(text);
    explicit_bzero(text, sizeof(text));
    if (options->client.root_password == NULL) {
        nbdkit_error("password-file=%s: %m", path);
        return -1;
    }
    return 0;
}

static int set_bool(bool *field, bool *given, const char *key, const char *value) {
    if (*given) {
        nbdkit_error("%s= is given twice: give it once", key);
        return -1;
    }
    // nbdkit_parse_bool's own message does not name the option.
    static const char *const yes[] = {"1", "true", "t", "yes", "y", "on"};
    static const char *const no[] = {"0", "false", "f", "no", "n", "off"};
    for (size_t i = 0; i < sizeof(yes) / sizeof(yes[0]); i++) {
        if (strcasecmp(value, yes[i]) == 0 || strcasecmp(value, no[i]) == 0) {
            *field = strcasecmp(value, yes[i]) == 0;
            *given = true;
            return 0;
        }
    }
    nbdkit_error("invalid %s=%s: use %s=yes or %s=no", key, value, key, key);
    return -1;
}

static int set_shared(struct nbd_options *options, const char *value) {
    return set_bool(&options->shared, &options->shared_given, "shared", value);
}

static int set_allow_remote(struct nbd_options *options, const char *value) {
    return set_bool(&options->allow_remote, &options->allow_remote_given, "allow-remote", value);
}

static int set_timeout(struct nbd_options *options, const char *value) {
    if (options->timeout_ms != 0) {
        nbdkit_error("timeout= is given twice: give it once");
        return -1;
    }
    if (strcmp(value, "forever") == 0) {
        options->timeout_ms = CG_TIMEOUT_FOREVER_MS;
        return 0;
    }
    size_t digits = strspn(value, "0123456789");
    unsigned long seconds = 0;
    if (digits > 0 && digits <= 9 && value[digits] == '\0') {
        seconds = strtoul(value, NULL, 10);
    }
    if (seconds < 1 || seconds > NBD_TIMEOUT_MAX) {
        nbdkit_error("invalid timeout=%s: use whole seconds between 1 and %d, or forever", value,
                     NBD_TIMEOUT_MAX);
        return -1;
    }
    options->timeout_ms = seconds * 1000;
    return 0;
}

int nbd_options_set(struct nbd_options *options, const char *key, const char *value) {
    static const struct {
        const char *key;
        int (*set)(struct nbd_options *options, const char *value);
    } known[] = {
        {"volume", set_volume},     {"default", set_default}, {"mds", set_mds},
        {"identity", set_identity}, {"owner", set_owner},     {"password-file", set_password_file},
        {"shared", set_shared},     {"timeout", set_timeout}, {"allow-remote", set_allow_remote},
    };
    for (size_t i = 0; i < sizeof(known) / sizeof(known[0]); i++) {
        if (strcmp(key, known[i].key) == 0) {
            return known[i].set(options, value);
        }
    }
    if (strcmp(key, "readonly") == 0) {
        nbdkit_error("readonly=%s is not an option: run nbdkit with -r to serve read-only", value);
        return -1;
    }
    nbdkit_error("unknown option %s=: valid options are volume=, default=, mds=, owner=, "
                 "password-file=, shared=, allow-remote=, timeout= and identity=",
                 key);
    return -1;
}

int nbd_options_complete(struct nbd_options *options) {
    if (options->volume != NULL && options->fallback != NULL) {
        nbdkit_error("default= cannot be combined with volume=: omit one of them");
        return -1;
    }
    if (options->timeout_ms == 0) {
        options->timeout_ms = CG_TIMEOUT_FOREVER_MS;
    }
    struct cg_settings *client = &options->client;
    bool has_password = client->root_password != NULL;
    char error[CG_SETTINGS_ERROR_SIZE];
    int result = cg_settings_complete(client, nbd_log, NULL, error);
    if (has_password && (client->owner == NULL || strcmp(client->owner, "root") != 0)) {
        nbdkit_error("password-file= requires owner=root, because other owners have no password: "
                     "add owner=root or omit password-file=");
        return -1;
    }
    if (result != 0) {
        nbdkit_error("%s", error);
        return -1;
    }
    return 0;
}

void nbd_options_free(struct nbd_options *options) {
    free(options->volume);
    free(options->fallback);
    cg_settings_free(&options->client);
    *options = (struct nbd_options){0};
}
