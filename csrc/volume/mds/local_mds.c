// SPDX-License-Identifier: BSD-3-Clause
#include "volume/mds/local_mds.h"

#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "rpc/tls.h"

#define SYSTEM_DIRECTORY  "/run/copygate"
#define CLUSTER_ID_LENGTH 18

// What a server says of itself. See gateway/daemon/local_cluster.py for the format.
static FILE *open_about(const struct cg_local_mds *local) {
    char path[sizeof(local->address) + sizeof(".about")];
    snprintf(path, sizeof(path), "%s.about", local->address + strlen("unix:"));
    return fopen(path, "re");
}

// NULL if it is unset or empty. A setuid program does not let its caller choose the server.
static const char *variable(const char *name) {
    const char *value = secure_getenv(name);
    return value != NULL && *value != '\0' ? value : NULL;
}

// The directory of this user's sockets.
static void user_directory(char *out, size_t size) {
    const char *named = variable("COPYGATE_RUN_FOLDER");
    named = named != NULL ? named : variable("RUNTIME_DIRECTORY");
    if (named != NULL) {
        snprintf(out, size, "%.*s", (int)strcspn(named, ":"), named);
        return;
    }
    if (geteuid() == 0) {
        snprintf(out, size, SYSTEM_DIRECTORY);
        return;
    }
    const char *base = variable("XDG_RUNTIME_DIR");
    if (base != NULL && access(base, W_OK) == 0) {
        snprintf(out, size, "%s/copygate", base);
        return;
    }
    int length = snprintf(out, size, "/run/user/%u", geteuid());
    if (access(out, W_OK) == 0) {
        snprintf(out + length, size - (size_t)length, "/copygate");
    } else {
        snprintf(out, size, "/tmp/copygate-%u", geteuid());
    }
}

// Whether no arbitrary user can have created or changed the directory, as any user can in /tmp.
static bool is_safe(const char *directory) {
    char parent[PATH_MAX + sizeof("/..")];
    struct stat about, above;
    snprintf(parent, sizeof(parent), "%s/..", directory);
    if (lstat(directory, &about) != 0 || stat(parent, &above) != 0) {
        return false;
    }
    bool trusted = about.st_uid == 0 || about.st_uid == geteuid() || (above.st_mode & S_IWOTH) == 0;
    return S_ISDIR(about.st_mode) && (about.st_mode & S_IWOTH) == 0 && trusted;
}

// Whether a server listens at the address, even one that is too busy to accept.
static bool is_served(const struct sockaddr_un *address) {
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0) {
        return false;
    }
    bool served =
        connect(fd, (const struct sockaddr *)address, sizeof(*address)) == 0 || errno == EAGAIN;
    close(fd);
    return served;
}

// Counts the servers that listen at DIRECTORY/*/mds. `out` gets the address of the last one.
static unsigned scan(const char *directory, struct cg_local_mds *out) {
    DIR *entries = is_safe(directory) ? opendir(directory) : NULL;
    if (entries == NULL) {
        return 0;
    }
    unsigned count = 0;
    for (const struct dirent *entry; (entry = readdir(entries)) != NULL;) {
        struct sockaddr_un address = {.sun_family = AF_UNIX};
        int length = snprintf(address.sun_path, sizeof(address.sun_path), "%s/%s/mds", directory,
                              entry->d_name);
        if (entry->d_name[0] != '.' && length < (int)sizeof(address.sun_path) &&
            is_served(&address)) {
            snprintf(out->address, sizeof(out->address), "unix:%s", address.sun_path);
            count++;
        }
    }
    closedir(entries);
    return count;
}

unsigned cg_local_mds_find(struct cg_local_mds *out) {
    assert(out != NULL);
    char directory[PATH_MAX];
    user_directory(directory, sizeof(directory));
    unsigned count = scan(directory, out);
    if (count > 0 || secure_getenv("COPYGATE_RUN_FOLDER") != NULL) {
        return count;
    }
    count = scan(SYSTEM_DIRECTORY, out);
    const char *sudo_user = geteuid() == 0 ? variable("SUDO_UID") : NULL;
    if (count == 0 && sudo_user != NULL) {
        snprintf(directory, sizeof(directory), "/run/user/%s/copygate", sudo_user);
        count = scan(directory, out);
    }
    return count;
}

bool cg_local_mds_is_foreign(const struct cg_local_mds *local, struct cg_identity *identity) {
    FILE *file = identity != NULL ? open_about(local) : NULL;
    if (file == NULL) {
        return false;
    }
    struct cg_principal principal;
    cg_identity_principal(identity, &principal);
    char line[512];
    bool foreign = false;
    while (fgets(line, sizeof(line), file) != NULL) {
        if (strncmp(line, "cluster ", strlen("cluster ")) == 0) {
            foreign = strncmp(principal.cluster, line + strlen("cluster "), CLUSTER_ID_LENGTH) != 0;
        }
    }
    fclose(file);
    return foreign;
}

bool cg_local_mds_has_grpc(const struct cg_local_mds *local, const char *grpc) {
    char line[512], wanted[sizeof(line)];
    snprintf(wanted, sizeof(wanted), "%s.grpc", local->address);
    bool found = strcmp(grpc, wanted) == 0;
    FILE *file = open_about(local);
    if (file == NULL) {
        return true; // the server could not write the file
    }
    snprintf(wanted, sizeof(wanted), "address %s\n", grpc);
    while (!found && fgets(line, sizeof(line), file) != NULL) {
        found = strcmp(line, wanted) == 0;
    }
    fclose(file);
    return found;
}
