// SPDX-License-Identifier: BSD-3-Clause
//
// The file with the record of clients. It is replaced as a whole, and removed when it is empty.
// Each line is: PEER FILE_ID EPOCH OPENING LENGTH_OF_NAME VOLUME_NAME
#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <libgen.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/log.h"
#include "frontends/nbd/server_internal.h"

#define CONSEQUENCE "a fenced client could take its volume back after a restart"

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

void nbd_clients_load(struct nbd_server *server) {
    const char *path = server->options.clients_file;
    FILE *file = fopen(path, "re");
    if (file == NULL) {
        if (errno != ENOENT) {
            cg_log(CG_LOG_ERROR, "cannot read %s: %s; " CONSEQUENCE, path, strerror(errno));
        }
        return;
    }
    bool valid = true;
    for (int next; valid && (next = fgetc(file)) != EOF;) {
        valid = ungetc(next, file) != EOF && file_read_client(file, &server->record);
    }
    if (!valid || ferror(file)) {
        cg_log(CG_LOG_ERROR, "%s is damaged; " CONSEQUENCE, path);
    }
    fclose(file);
}

// ---- Saving, on a thread of the reactor's pool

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

static int file_replace(const struct nbd_save *save) {
    char fresh[PATH_MAX];
    if (snprintf(fresh, sizeof(fresh), "%s.new", save->path) >= (int)sizeof(fresh)) {
        return -ENAMETOOLONG;
    }
    int fd = open(fresh, O_WRONLY | O_CREAT | O_TRUNC | O_NOFOLLOW | O_CLOEXEC, 0600);
    if (fd < 0) {
        return -errno;
    }
    errno = ENOSPC; // for a short write
    bool replaced = write(fd, save->text, save->length) == (ssize_t)save->length &&
                    fsync(fd) == 0 && rename(fresh, save->path) == 0;
    int result = replaced ? 0 : -errno;
    close(fd);
    return result;
}

static void file_run_save(struct cg_file_op *op) {
    const struct nbd_save *save = CG_CONTAINER_OF(op, struct nbd_save, op);
    if (save->length == 0 && unlink(save->path) != 0) {
        op->result = errno == ENOENT ? 0 : -errno;
        return;
    }
    int result = save->length > 0 ? file_replace(save) : 0;
    op->result = result != 0 ? result : file_sync_directory(save->path);
}

// ---- Saving, on the reactor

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

// A failure stops no client. The server's sweep repeats the save.
static void file_end_save(struct nbd_clients *clients, int result) {
    if (result != 0 && !clients->failing) {
        cg_log(CG_LOG_ERROR, "cannot write %s: %s; " CONSEQUENCE, clients->save.path,
               strerror(-result));
    }
    free(clients->save.text);
    clients->failing = result != 0;
    clients->attempted = clients->save.version;
    clients->saving = false;
}

static void file_on_saved(struct cg_file_op *op) {
    struct nbd_server *server = CG_CONTAINER_OF(op, struct nbd_server, record.save.op);
    struct nbd_clients *clients = &server->record;
    assert(clients->saving);
    file_end_save(clients, (int)op->result);
    if (clients->attempted != clients->version) {
        nbd_clients_save(server);
    }
    nbd_server_recorded(server);
}

void nbd_clients_save(struct nbd_server *server) {
    struct nbd_clients *clients = &server->record;
    bool is_ours =
        server->options.clients_file != NULL && !server->passed && !server->volumes.leaving;
    if (!is_ours || clients->saving ||
        (clients->attempted == clients->version && !clients->failing)) {
        return;
    }
    clients->save = (struct nbd_save){
        .op = {.opcode = CG_FILE_CALL, .call = file_run_save, .done = file_on_saved},
        .path = server->options.clients_file,
        .version = clients->version,
    };
    if (!file_format(clients, &clients->save)) {
        file_end_save(clients, -ENOMEM);
        return;
    }
    clients->saving = true;
    cg_reactor_file(server->reactor, &clients->save.op);
}
