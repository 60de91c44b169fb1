// SPDX-License-Identifier: BSD-3-Clause
//
// The file with the record of clients. It is replaced as a whole, and removed when it is empty.
// Each line is: PEER FILE_ID EPOCH OPENING LENGTH_OF_NAME VOLUME_NAME
#include <endian.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <libgen.h>
#include <limits.h>
#include <netdb.h>
#include <nettle/sha2.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/log.h"
#include "frontends/nbd/clients.h"
#include "frontends/nbd/protocol.h"

#define CONSEQUENCE "a fenced client could take its volume back after a restart"

// ---- The default path

static void directory_create(char *path) {
    for (char *slash = strchr(path + 1, '/'); slash != NULL; slash = strchr(slash + 1, '/')) {
        *slash = '\0';
        (void)mkdir(path, 0700);
        *slash = '/';
    }
    (void)mkdir(path, 0700);
}

// Not the run directory: clients on other machines outlast a reboot of this one.
static void directory_choose(char path[PATH_MAX]) {
    const char *given = getenv("STATE_DIRECTORY"), *state = getenv("XDG_STATE_HOME");
    const char *home = getenv("HOME");
    if (given != NULL && strcspn(given, ":") > 0) {
        snprintf(path, PATH_MAX, "%.*s", (int)strcspn(given, ":"), given);
    } else if (state != NULL && state[0] != '\0') {
        snprintf(path, PATH_MAX, "%s/copygate-nbd", state);
    } else if (geteuid() == 0) {
        snprintf(path, PATH_MAX, "/var/lib/copygate-nbd");
    } else {
        snprintf(path, PATH_MAX, "%s/.local/state/copygate-nbd", home != NULL ? home : "");
    }
    directory_create(path);
    if (access(path, W_OK) == 0) {
        return;
    }
    // For example, `nbdkit -u` changes the user but not the environment.
    char spare[64];
    struct stat found;
    snprintf(spare, sizeof(spare), "/var/tmp/copygate-nbd-%u", (unsigned)geteuid());
    (void)mkdir(spare, 0700);
    if (lstat(spare, &found) == 0 && found.st_uid == geteuid() &&
        (found.st_mode & (S_IFMT | S_IRWXG | S_IRWXO)) == S_IFDIR) {
        snprintf(path, PATH_MAX, "%s", spare);
    }
}

static void listener_describe(int listener, char text[PATH_MAX]) {
    union {
        struct sockaddr any;
        struct sockaddr_un local;
        struct sockaddr_storage storage;
    } address = {.storage = {0}};
    socklen_t size = sizeof(address);
    char host[NI_MAXHOST] = "", port[NI_MAXSERV] = "";
    (void)getsockname(listener, &address.any, &size);
    if (address.any.sa_family != AF_UNIX) {
        (void)getnameinfo(&address.any, size, host, sizeof(host), port, sizeof(port),
                          NI_NUMERICHOST | NI_NUMERICSERV);
        snprintf(text, PATH_MAX, "%s:%s", host, port);
    } else if (realpath(address.local.sun_path, text) == NULL) {
        snprintf(text, PATH_MAX, "%s", address.local.sun_path);
    }
}

void nbd_clients_default_path(int listener, char path[PATH_MAX]) {
    char address[PATH_MAX];
    uint8_t digest[SHA256_DIGEST_SIZE];
    struct sha256_ctx hash;
    listener_describe(listener, address);
    sha256_init(&hash);
    sha256_update(&hash, strlen(address), (const uint8_t *)address);
    sha256_digest(&hash, sizeof(digest), digest);
    uint64_t number;
    memcpy(&number, digest, sizeof(number));
    directory_choose(path);
    size_t length = strlen(path);
    snprintf(path + length, PATH_MAX - length, "/clients-%016" PRIx64, be64toh(number));
}

// ---- Loading

static bool file_read_client(FILE *file, struct nbd_clients *clients) {
    char peer[NBD_PEER_SIZE], name[NBD_NAME_MAX + 1];
    struct cg_volume_seen seen;
    size_t length;
    _Static_assert(NBD_PEER_SIZE == 64, "the width in the format");
    // NOLINTNEXTLINE(cert-err34-c): a number that is out of range matches no volume
    if (fscanf(file, "%63s %" SCNu64 " %" SCNu64 " %" SCNu64 " %zu", peer, &seen.file_id,
               &seen.epoch, &seen.opening, &length) != 5 ||
        length > NBD_NAME_MAX || fgetc(file) != ' ' || fread(name, 1, length, file) != length ||
        fgetc(file) != '\n') {
        return false;
    }
    name[length] = '\0';
    struct nbd_client *client = nbd_clients_add(clients, peer, name);
    if (client != NULL) {
        client->seen = seen;
        client->expected = client->unverified = true;
    }
    return client != NULL;
}

void nbd_clients_load(struct nbd_clients *clients) {
    const char *path = clients->path;
    FILE *file = fopen(path, "re");
    if (file == NULL) {
        if (errno != ENOENT) {
            cg_log(CG_LOG_ERROR, "cannot read %s: %s; " CONSEQUENCE, path, strerror(errno));
        }
        return;
    }
    bool valid = true;
    for (int next; valid && (next = fgetc(file)) != EOF;) {
        valid = ungetc(next, file) != EOF && file_read_client(file, clients);
    }
    if (!valid || ferror(file)) {
        cg_log(CG_LOG_ERROR, "%s is damaged; " CONSEQUENCE, path);
    }
    fclose(file);
}

// ---- Saving

static int file_sync_directory(const char *path) {
    char copy[PATH_MAX];
    snprintf(copy, sizeof(copy), "%s", path);
    int fd = open(dirname(copy), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) {
        return -errno;
    }
    int result = fsync(fd) == 0 ? 0 : -errno;
    close(fd);
    return result;
}

static int file_replace(const char *path, const struct nbd_save *save) {
    char fresh[PATH_MAX];
    if (snprintf(fresh, sizeof(fresh), "%s.new", path) >= (int)sizeof(fresh)) {
        return -ENAMETOOLONG;
    }
    int fd = open(fresh, O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (fd < 0) {
        return -errno;
    }
    errno = ENOSPC; // for a short write
    bool replaced = write(fd, save->text, save->length) == (ssize_t)save->length &&
                    fsync(fd) == 0 && rename(fresh, path) == 0;
    int result = replaced ? 0 : -errno;
    close(fd);
    return result;
}

int nbd_clients_write(const struct nbd_clients *clients) {
    const struct nbd_save *save = &clients->save;
    if (save->length == 0 && unlink(clients->path) != 0) {
        return errno == ENOENT ? 0 : -errno;
    }
    int result = save->length > 0 ? file_replace(clients->path, save) : 0;
    return result != 0 ? result : file_sync_directory(clients->path);
}

static bool file_format(const struct nbd_clients *clients, struct nbd_save *save) {
    FILE *text = open_memstream(&save->text, &save->length);
    if (text == NULL) {
        return false;
    }
    CG_LIST_FOREACH (node, &clients->all) {
        const struct nbd_client *client = CG_CONTAINER_OF(node, struct nbd_client, node);
        fprintf(text, "%s %" PRIu64 " %" PRIu64 " %" PRIu64 " %zu %s\n", client->peer,
                client->seen.file_id, client->seen.epoch, client->seen.opening,
                strlen(client->volume), client->volume);
    }
    bool complete = !ferror(text);
    return fclose(text) == 0 && complete;
}

void nbd_clients_end_save(struct nbd_clients *clients, int result) {
    if (result != 0 && !clients->failing) {
        cg_log(CG_LOG_ERROR, "cannot write %s: %s; " CONSEQUENCE, clients->path, strerror(-result));
    }
    free(clients->save.text);
    clients->failing = result != 0;
    clients->attempted = clients->save.version;
    clients->saving = false;
}

bool nbd_clients_begin_save(struct nbd_clients *clients) {
    if (clients->path == NULL || clients->saving ||
        (clients->attempted == clients->version && !clients->failing)) {
        return false;
    }
    clients->save = (struct nbd_save){.version = clients->version};
    clients->saving = file_format(clients, &clients->save);
    if (!clients->saving) {
        nbd_clients_end_save(clients, -ENOMEM);
    }
    return clients->saving;
}
