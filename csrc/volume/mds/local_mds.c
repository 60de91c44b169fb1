// SPDX-License-Identifier: BSD-3-Clause
#include "volume/mds/local_mds.h"

#include <assert.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <netinet/in.h>
#include <poll.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/log.h"
#include "rpc/tls.h"

#define SYSTEM_DIRECTORY   "/run/copygate"
#define FORMER_MDS         "127.0.0.1:6700"
#define FORMER_GRPC        "127.0.0.1:6701"
#define FORMER_MDS_PORT    6700
#define CONNECT_TIMEOUT_MS 2000
#define CLUSTER_ID_LENGTH  18

// Whether this process has found a server at FORMER_MDS.
static atomic_bool former_was_served;

// What a server says of itself in mds.about. See gateway/daemon/local_cluster.py for the files.
struct about {
    char cluster[CLUSTER_ID_LENGTH + 1]; // empty: unknown
    bool has_address;
    bool has_other_address; // than the former ones
};

static FILE *open_about(const struct cg_local_mds *local) {
    char path[sizeof(local->address) + sizeof(".about")];
    snprintf(path, sizeof(path), "%s.about", local->address + strlen("unix:"));
    return fopen(path, "re");
}

static struct about read_about(const struct cg_local_mds *local) {
    struct about about = {0};
    char line[512];
    FILE *file = open_about(local);
    if (file == NULL) {
        return about;
    }
    while (fgets(line, sizeof(line), file) != NULL) {
        if (strncmp(line, "address ", strlen("address ")) == 0) {
            about.has_address = true;
            about.has_other_address |= strcmp(line, "address " FORMER_MDS "\n") != 0 &&
                                       strcmp(line, "address " FORMER_GRPC "\n") != 0;
        } else if (strncmp(line, "cluster ", strlen("cluster ")) == 0) {
            snprintf(about.cluster, sizeof(about.cluster), "%.18s", line + strlen("cluster "));
        }
    }
    fclose(file);
    return about;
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

// 0 if a server listens at the address, even one that is too busy to accept; else -errno.
static int probe(const struct sockaddr *address, socklen_t length) {
    int fd = socket(address->sa_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0) {
        return -errno;
    }
    int error = connect(fd, address, length) == 0 || errno == EAGAIN ? 0 : errno;
    if (error == EINPROGRESS) {
        struct pollfd connecting = {.fd = fd, .events = POLLOUT};
        socklen_t size = sizeof(error);
        error = 0;
        if (poll(&connecting, 1, CONNECT_TIMEOUT_MS) == 1) {
            getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &size);
        }
    }
    close(fd);
    return -error;
}

// Remembers that another cluster than this one has the former address.
static void note_not_former(const struct cg_local_mds *local) {
    struct about about = read_about(local);
    if (about.cluster[0] == '\0' || about.has_address) {
        return;
    }
    char directory[PATH_MAX], path[PATH_MAX + 64];
    user_directory(directory, sizeof(directory));
    mkdir(directory, 0755);
    snprintf(path, sizeof(path), "%s/not-former-%s", directory, about.cluster);
    int fd = is_safe(directory) ? open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0644) : -1;
    if (fd >= 0) {
        close(fd);
    }
}

// Whether a run directory remembers another cluster at the former address.
static bool had_other_former(const char *directory, const struct about *about) {
    char path[PATH_MAX + 64], last[CLUSTER_ID_LENGTH + 1] = "";
    snprintf(path, sizeof(path), "%s/not-former-%s", directory, about->cluster);
    if (access(path, F_OK) == 0) {
        return true;
    }
    snprintf(path, sizeof(path), "%s/former-mds", directory);
    FILE *file = fopen(path, "re");
    if (file == NULL) {
        return false;
    }
    bool other = fgets(last, sizeof(last), file) == NULL || strcmp(last, about->cluster) != 0;
    fclose(file);
    return other;
}

typedef void (*visit_fn)(const struct cg_local_mds *local);

// Counts the servers that listen at DIRECTORY/*/mds. `out` gets the address of the last one.
static unsigned scan(const char *directory, visit_fn visit, struct cg_local_mds *out) {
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
            probe((const struct sockaddr *)&address, sizeof(address)) == 0) {
            snprintf(out->address, sizeof(out->address), "unix:%s", address.sun_path);
            count++;
            if (visit != NULL) {
                visit(out);
            }
        }
    }
    closedir(entries);
    return count;
}

static unsigned find(visit_fn visit, struct cg_local_mds *out) {
    assert(out != NULL);
    char directory[PATH_MAX];
    user_directory(directory, sizeof(directory));
    unsigned count = scan(directory, visit, out);
    if (count > 0 || secure_getenv("COPYGATE_RUN_FOLDER") != NULL) {
        return count;
    }
    count = scan(SYSTEM_DIRECTORY, visit, out);
    const char *sudo_user = geteuid() == 0 ? variable("SUDO_UID") : NULL;
    if (count == 0 && sudo_user != NULL) {
        snprintf(directory, sizeof(directory), "/run/user/%s/copygate", sudo_user);
        count = scan(directory, visit, out);
    }
    return count;
}

unsigned cg_local_mds_find(struct cg_local_mds *out) {
    return find(NULL, out);
}

bool cg_local_mds_is_foreign(const struct cg_local_mds *local, struct cg_identity *identity) {
    struct about about = read_about(local);
    if (identity == NULL || about.cluster[0] == '\0') {
        return false;
    }
    struct cg_principal principal;
    cg_identity_principal(identity, &principal);
    return strncmp(principal.cluster, about.cluster, CLUSTER_ID_LENGTH) != 0;
}

bool cg_local_mds_has_grpc(const struct cg_local_mds *local, const char *grpc) {
    char line[512], wanted[sizeof(line)];
    snprintf(wanted, sizeof(wanted), "%s.grpc", local->address);
    bool found = strcmp(grpc, FORMER_GRPC) == 0 || strcmp(grpc, wanted) == 0;
    FILE *file = open_about(local);
    if (file == NULL) {
        return true; // a server of an earlier release
    }
    snprintf(wanted, sizeof(wanted), "address %s\n", grpc);
    while (!found && fgets(line, sizeof(line), file) != NULL) {
        found = strcmp(line, wanted) == 0;
    }
    fclose(file);
    return found;
}

// Why the former address cannot mean this server; NULL if it can.
static const char *conflict(const struct cg_local_mds *local, struct cg_identity *identity) {
    struct about about = read_about(local);
    if (identity != NULL &&
        (about.cluster[0] == '\0' || cg_local_mds_is_foreign(local, identity))) {
        return "the identity is not known to belong to it";
    }
    if (about.has_other_address) {
        return "it listens at another TCP address";
    }
    char own[PATH_MAX], its[PATH_MAX];
    user_directory(own, sizeof(own));
    const char *socket_path = local->address + strlen("unix:");
    snprintf(its, sizeof(its), "%.*s/..", (int)(strlen(socket_path) - strlen("/mds")), socket_path);
    if (had_other_former(own, &about) || had_other_former(its, &about)) {
        return "another cluster had that address";
    }
    return NULL;
}

const char *cg_local_mds_resolve(const char *named, struct cg_identity *identity,
                                 struct cg_local_mds *local) {
    assert(named != NULL);
    const struct sockaddr_in former = {
        .sin_family = AF_INET,
        .sin_port = htons(FORMER_MDS_PORT),
        .sin_addr.s_addr = htonl(INADDR_LOOPBACK),
    };
    if (strcmp(named, FORMER_MDS) != 0 || atomic_load(&former_was_served)) {
        return named;
    }
    if (probe((const struct sockaddr *)&former, sizeof(former)) == 0) {
        atomic_store(&former_was_served, true);
        find(note_not_former, local);
        return named;
    }
    unsigned count = cg_local_mds_find(local);
    if (count == 0) {
        return named;
    }
    if (count > 1) {
        cg_log(CG_LOG_WARNING,
               "no metadata server listens at %s, and %u clusters are running on this machine: "
               "specify one, as in mds=%s",
               named, count, local->address);
        return named;
    }
    const char *reason = conflict(local, identity);
    if (reason != NULL) {
        cg_log(CG_LOG_WARNING, "no metadata server listens at %s; not using %s, because %s", named,
               local->address, reason);
        return named;
    }
    cg_log(CG_LOG_INFO, "no metadata server listens at %s: using %s", named, local->address);
    return local->address;
}
