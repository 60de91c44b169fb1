// SPDX-License-Identifier: BSD-3-Clause
#include "volume/settings.h"

#include <assert.h>
#include <errno.h>
#include <limits.h>
#include <pwd.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/log.h"
#include "base/secret_file.h"
#include "base/text_file.h"
#include "base/toml.h"
#include "rpc/tls.h"
#include "volume/mds/local_mds.h"

#define FILE_SIZE_MAX    (1U << 20)
#define SYSTEM_DIRECTORY "/etc/copygate"
#define COUNT(array)     (sizeof(array) / sizeof((array)[0]))

enum key { MDS, MDS_GRPC, OWNER, IDENTITY, PASSWORD_FILE, SETTING_COUNT };

// The keys of [client] and the tables, as in gateway/config/__init__.py. No other table has these
// keys. The command alone checks the keys of the other tables.
static const char *const KEYS[] = {
    "mds", "mds_grpc", "owner", "identity", "root_password_file", "log_level", "json",
};
static const char *const TABLES[] = {
    "client", "up",     "mds",       "chunkserver", "nbd", "fs",
    "backup", "report", "replicate", "iscsi",       "web",
};
static const char *const VARIABLES[SETTING_COUNT] = {
    "COPYGATE_MDS",       "COPYGATE_MDS_GRPC",           "COPYGATE_OWNER",
    CG_IDENTITY_VARIABLE, "COPYGATE_ROOT_PASSWORD_FILE",
};

struct resolver {
    char *configured[SETTING_COUNT]; // the values in the file
    bool has_table[COUNT(TABLES)];
    void (*log)(void *, int, const char *);
    void *log_context;
    char *error;
};

__attribute__((format(printf, 2, 3))) static int fail(const struct resolver *resolver,
                                                      const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(resolver->error, CG_SETTINGS_ERROR_SIZE, format, arguments);
    va_end(arguments);
    return -EINVAL;
}

// Logs the last failure, after which the caller continues.
static void warn(const struct resolver *resolver) {
    if (resolver->log != NULL) {
        resolver->log(resolver->log_context, CG_LOG_WARNING, resolver->error);
    }
}

// NULL if it is unset or empty. A setuid program does not let its caller choose the cluster.
static const char *variable(const char *name) {
    const char *value = secure_getenv(name);
    return value != NULL && *value != '\0' ? value : NULL;
}

// Appends `rest` to this user's home directory.
static void below_home(const char *rest, char out[PATH_MAX]) {
    const char *home = secure_getenv("HOME");
    struct passwd entry;
    struct passwd *found = NULL;
    char strings[4096];
    if (home == NULL && getpwuid_r(getuid(), &entry, strings, sizeof(strings), &found) == 0 &&
        found != NULL) {
        home = found->pw_dir;
    }
    snprintf(out, PATH_MAX, "%s%s", home != NULL ? home : "/nonexistent", rest);
}

// ---- The configuration file

static size_t index_of(const char *name, const char *const *names, size_t count) {
    size_t i = 0;
    while (i < count && strcmp(name, names[i]) != 0) {
        i++;
    }
    return i;
}

static const char *take_entry(void *context, const struct cg_toml_entry *entry) {
    struct resolver *resolver = context;
    size_t table = index_of(entry->table, TABLES, COUNT(TABLES));
    if (table == COUNT(TABLES)) {
        return "unknown table";
    }
    if (entry->kind == CG_TOML_TABLE) {
        bool repeated = resolver->has_table[table];
        resolver->has_table[table] = true;
        return repeated ? "the table is given twice" : NULL;
    }
    size_t key = index_of(entry->key, KEYS, COUNT(KEYS));
    if (table != 0) {
        return key < COUNT(KEYS) ? "unknown key; move it under [client]" : NULL;
    }
    if (key >= SETTING_COUNT) {
        return key < COUNT(KEYS) ? NULL : "unknown key";
    }
    if (resolver->configured[key] != NULL) {
        return "the key is given twice";
    }
    bool is_addresses = key == MDS || key == MDS_GRPC;
    if (entry->kind != CG_TOML_STRING && !(is_addresses && entry->kind == CG_TOML_STRINGS)) {
        return is_addresses ? "must be a string or a list of strings" : "must be a string";
    }
    if (entry->text[0] == '\0' && (key == MDS || key == IDENTITY)) {
        return "the value is empty";
    }
    resolver->configured[key] = strdup(entry->text);
    return resolver->configured[key] != NULL ? NULL : "out of memory";
}

// A broken link or a directory also counts: reading it then gives the error.
static bool has_file(const struct resolver *resolver, const char *directory, char path[PATH_MAX]) {
    struct stat about;
    if (snprintf(path, PATH_MAX, "%s/copygate.toml", directory) >= PATH_MAX) {
        return false;
    }
    if (lstat(path, &about) == 0) {
        return true;
    }
    // After runuser, HOME can still be that of another user, and nothing below it is visible.
    if (errno == EACCES && lstat(directory, &about) == 0) {
        fail(resolver, "cannot look for a configuration file in %s: Permission denied", directory);
        warn(resolver);
    }
    return false;
}

// NULL if there is none.
static const char *find_file(const struct resolver *resolver, char path[PATH_MAX]) {
    const char *named = variable("COPYGATE_CONFIG");
    if (named != NULL) {
        return named;
    }
    char own[PATH_MAX];
    const char *base = variable("XDG_CONFIG_HOME");
    if (base != NULL) {
        snprintf(own, sizeof(own), "%s/copygate", base);
    } else {
        below_home("/.config/copygate", own);
    }
    bool found = has_file(resolver, own, path) || has_file(resolver, SYSTEM_DIRECTORY, path);
    return found ? path : NULL;
}

static int read_file(struct resolver *resolver) {
    char buffer[PATH_MAX], reason[CG_TOML_ERROR_SIZE];
    const char *path = find_file(resolver, buffer);
    if (path == NULL) {
        return 0;
    }
    char *text;
    int result = cg_text_read(path, FILE_SIZE_MAX, &text);
    if (result != 0) {
        return fail(resolver, "cannot read the configuration file %s: %s", path,
                    result == -EILSEQ ? "it is not UTF-8 or UTF-16 text" : strerror(-result));
    }
    result = cg_toml_parse(text, take_entry, resolver, reason);
    free(text);
    return result == 0 ? 0 : fail(resolver, "invalid configuration file %s: %s", path, reason);
}

static void forget_file(struct resolver *resolver) {
    for (size_t i = 0; i < SETTING_COUNT; i++) {
        free(resolver->configured[i]);
        resolver->configured[i] = NULL;
    }
}

// ---- The rule

static const char *inherited(const struct resolver *resolver, enum key key) {
    const char *value = variable(VARIABLES[key]);
    return value != NULL ? value : resolver->configured[key];
}

// A gRPC address belongs to the `mds` beside it, and is skipped if that has been overridden.
static const char *inherited_grpc(const struct resolver *resolver, const char *mds) {
    const char *const sources[][2] = {
        {variable(VARIABLES[MDS]), variable(VARIABLES[MDS_GRPC])},
        {resolver->configured[MDS], resolver->configured[MDS_GRPC]},
    };
    for (size_t i = 0; i < COUNT(sources); i++) {
        const char *beside = sources[i][0], *grpc = sources[i][1];
        if (grpc != NULL && *grpc != '\0' && (beside == NULL || strcmp(beside, mds) == 0)) {
            return grpc;
        }
    }
    return NULL;
}

static int fill(char **setting, const char *value) {
    if (*setting != NULL || value == NULL) {
        return 0;
    }
    *setting = strdup(value);
    return *setting != NULL ? 0 : -ENOMEM;
}

// The path is made absolute, because the program may change its working directory.
static int fill_identity(char **setting, const char *named) {
    char path[2 * PATH_MAX], current[PATH_MAX];
    if (named == NULL || named[0] == '/' || strcmp(named, "none") == 0) {
        return fill(setting, named);
    }
    if (strcmp(named, "~") == 0 || strncmp(named, "~/", 2) == 0) {
        below_home(named + 1, path);
    } else {
        snprintf(path, sizeof(path), "%s/%s", getcwd(current, sizeof(current)) ? current : ".",
                 named);
    }
    return fill(setting, path);
}

static int fill_password(const struct resolver *resolver, struct cg_settings *settings) {
    if (settings->root_password != NULL || settings->owner == NULL ||
        strcmp(settings->owner, "root") != 0) {
        return 0;
    }
    const char *path = inherited(resolver, PASSWORD_FILE);
    if (path == NULL) {
        return fill(&settings->root_password, secure_getenv(CG_PASSWORD_VARIABLE));
    }
    char password[CG_SECRET_SIZE];
    int result = cg_secret_read(path, password);
    if (result != 0) {
        return fail(resolver, "cannot read the root password file %s: %s", path,
                    cg_secret_strerror(result));
    }
    result = fill(&settings->root_password, password);
    explicit_bzero(password, sizeof(password));
    return result;
}

// An unusable identity is reported when the client is created.
static bool is_foreign(const struct cg_local_mds *local, const char *directory) {
    struct cg_identity *identity;
    char error[CG_IDENTITY_ERROR_SIZE];
    if (directory == NULL || cg_identity_open(directory, &identity, error) != 0) {
        return false;
    }
    bool foreign = cg_local_mds_is_foreign(local, identity);
    cg_identity_close(identity);
    return foreign;
}

static int fill_local_mds(const struct resolver *resolver, struct cg_settings *settings) {
    struct cg_local_mds local;
    unsigned count = cg_local_mds_find(&local);
    if (count == 0) {
        return fail(resolver, "this user has no cluster running on this machine: start one with "
                              "`copygate up`, or specify a metadata server with mds=HOST:PORT");
    }
    if (count > 1) {
        return fail(resolver, "%u clusters are running on this machine: specify one, as in mds=%s",
                    count, local.address);
    }
    if (is_foreign(&local, settings->identity)) {
        return fail(resolver,
                    "the identity in %s belongs to another cluster than the one on this machine: "
                    "specify the intended server with mds=HOST:PORT, or this one with mds=%s",
                    settings->identity, local.address);
    }
    if (settings->mds_grpc != NULL && !cg_local_mds_has_grpc(&local, settings->mds_grpc)) {
        return fail(resolver,
                    "the cluster on this machine is not used, because mds_grpc %s is not its "
                    "address: specify the intended server with mds=HOST:PORT",
                    settings->mds_grpc);
    }
    return fill(&settings->mds, local.address);
}

static int resolve(struct resolver *resolver, struct cg_settings *settings) {
    int result = read_file(resolver);
    if (result != 0 && settings->mds == NULL && variable(VARIABLES[MDS]) == NULL) {
        return result;
    }
    if (result != 0) { // the file does not choose the cluster
        warn(resolver);
        forget_file(resolver);
    }
    if (fill(&settings->mds, inherited(resolver, MDS)) != 0 ||
        fill(&settings->mds_grpc, inherited_grpc(resolver, settings->mds)) != 0 ||
        fill(&settings->owner, inherited(resolver, OWNER)) != 0 ||
        fill_identity(&settings->identity, inherited(resolver, IDENTITY)) != 0) {
        return -ENOMEM;
    }
    result = fill_password(resolver, settings);
    return result == 0 && settings->mds == NULL ? fill_local_mds(resolver, settings) : result;
}

int cg_settings_complete(struct cg_settings *settings, void (*log)(void *, int, const char *),
                         void *log_context, char error[CG_SETTINGS_ERROR_SIZE]) {
    struct resolver resolver = {.log = log, .log_context = log_context, .error = error};
    int result = resolve(&resolver, settings);
    forget_file(&resolver);
    if (result == -ENOMEM) {
        snprintf(error, CG_SETTINGS_ERROR_SIZE, "out of memory");
    }
    assert(result != 0 || settings->mds != NULL);
    return result;
}

void cg_settings_free(struct cg_settings *settings) {
    if (settings->root_password != NULL) {
        explicit_bzero(settings->root_password, strlen(settings->root_password));
    }
    free(settings->root_password);
    free(settings->identity);
    free(settings->owner);
    free(settings->mds_grpc);
    free(settings->mds);
    *settings = (struct cg_settings){0};
}
