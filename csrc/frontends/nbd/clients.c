// SPDX-License-Identifier: BSD-3-Clause
//
// Recognizes a client that returns, and decides whether it may still write.
#include "frontends/nbd/clients.h"

#include <assert.h>
#include <errno.h>
#include <netdb.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "base/log.h"
#include "volume/home.h"

#define PEER_PROCESS "process:"
#define PEER_ADDRESS "address:"
#define PEER_LOCAL   "local" // a process in another PID namespace
#define NO_EPOCH     UINT64_MAX

static struct nbd_client *client_at(struct cg_list *node) {
    return CG_CONTAINER_OF(node, struct nbd_client, node);
}

// ---- Peers

static bool peer_is(const struct nbd_client *client, const char *kind) {
    return strncmp(client->peer, kind, strlen(kind)) == 0;
}

void nbd_clients_name_peer(const struct nbd_clients *clients, int fd, pid_t pid,
                           char peer[NBD_PEER_SIZE]) {
    struct sockaddr_storage address = {0};
    socklen_t address_size = sizeof(address);
    char host[NBD_PEER_SIZE - sizeof(PEER_ADDRESS)];
    if (getpeername(fd, (struct sockaddr *)&address, &address_size) == 0 &&
        address.ss_family != AF_UNIX &&
        getnameinfo((struct sockaddr *)&address, address_size, host, sizeof(host), NULL, 0,
                    NI_NUMERICHOST) == 0) {
        snprintf(peer, NBD_PEER_SIZE, PEER_ADDRESS "%s", host);
    } else if (pid > 0) {
        snprintf(peer, NBD_PEER_SIZE, PEER_PROCESS "%d:%s", pid, clients->boot_id);
    } else {
        snprintf(peer, NBD_PEER_SIZE, PEER_LOCAL);
    }
}

static bool peer_has_exited(const struct nbd_clients *clients, const struct nbd_client *client) {
    if (!peer_is(client, PEER_PROCESS)) {
        return false;
    }
    char *end;
    pid_t pid = (pid_t)strtol(client->peer + strlen(PEER_PROCESS), &end, 10);
    return pid <= 0 || *end != ':' || strcmp(end + 1, clients->boot_id) != 0 ||
           (kill(pid, 0) != 0 && errno == ESRCH);
}

// Whether the client has chosen to leave. A firewall can reset a TCP connection, and the TLS relay
// closes its socket for any reason.
static bool peer_has_left(const struct nbd_client *client, enum nbd_departure how) {
    return how <= (peer_is(client, NBD_PEER_TLS)   ? NBD_DISCONNECTED
                   : peer_is(client, PEER_ADDRESS) ? NBD_CLOSED
                                                   : NBD_RESET);
}

// ---- The list

struct nbd_client *nbd_clients_add(struct nbd_clients *clients, const char *peer,
                                   const char *volume) {
    size_t size = strlen(volume) + 1;
    struct nbd_client *client = calloc(1, sizeof(*client) + size);
    if (client != NULL) {
        snprintf(client->peer, sizeof(client->peer), "%s", peer);
        memcpy(client->volume, volume, size);
        cg_list_push_back(&clients->all, &client->node);
        clients->count++;
    }
    return client;
}

static void clients_remove(struct nbd_clients *clients, struct nbd_client *client) {
    assert(client->connections == 0 && clients->count > 0);
    cg_list_remove(&client->node);
    clients->count--;
    clients->version++;
    free(client);
}

static void clients_prune(struct nbd_clients *clients) {
    CG_LIST_FOREACH_SAFE (node, next, &clients->all) {
        struct nbd_client *client = client_at(node);
        if (client->connections == 0 &&
            (clients->count > NBD_CLIENTS_MAX || peer_has_exited(clients, client))) {
            clients_remove(clients, client);
        }
    }
}

static struct nbd_client *clients_find(struct nbd_clients *clients, const char *peer,
                                       const char *volume) {
    CG_LIST_FOREACH (node, &clients->all) {
        struct nbd_client *client = client_at(node);
        if (strcmp(client->peer, peer) == 0 && strcmp(client->volume, volume) == 0) {
            return client;
        }
    }
    return NULL;
}

void nbd_clients_start(struct nbd_clients *clients, const char *path) {
    clients->path = path;
    FILE *file = fopen("/proc/sys/kernel/random/boot_id", "re");
    if (file != NULL) {
        (void)!fscanf(file, "%36s", clients->boot_id);
        fclose(file);
    }
    if (path != NULL) {
        nbd_clients_load(clients);
        clients_prune(clients);
    }
}

void nbd_clients_free(struct nbd_clients *clients) {
    assert(!clients->saving);
    CG_LIST_FOREACH_SAFE (node, next, &clients->all) {
        clients_remove(clients, client_at(node));
    }
}

// ---- Connections

static void client_set_seen(struct nbd_clients *clients, struct nbd_client *client,
                            struct cg_volume_seen seen) {
    if (memcmp(&client->seen, &seen, sizeof(seen)) != 0) {
        client->seen = seen;
        client->version = ++clients->version;
    }
}

bool nbd_clients_can_record(const struct cg_volume *handle) {
    if (handle == NULL) {
        return true;
    }
    struct cg_volume_info info;
    cg_volume_info(handle, &info);
    return !info.read_only && cg_volume_seen(handle).opening != 0;
}

struct nbd_client *nbd_clients_attach(struct nbd_clients *clients, const char *peer,
                                      const char *volume, const struct cg_volume *handle) {
    const struct cg_volume_seen unknown = {.epoch = NO_EPOCH};
    clients_prune(clients);
    struct nbd_client *client = clients_find(clients, peer, volume);
    if (client == NULL && (client = nbd_clients_add(clients, peer, volume)) != NULL) {
        client_set_seen(clients, client, handle != NULL ? cg_volume_seen(handle) : unknown);
    }
    if (client != NULL) {
        client->connections++;
    }
    return client;
}

// The client continues with the present handle, whose writes must count as its own after the next
// restart. A process that another writer has overtaken never writes through that handle.
void nbd_client_return(struct nbd_clients *clients, struct nbd_client *client,
                       const struct cg_volume *handle) {
    if (!client->unverified || handle == NULL) {
        return;
    }
    struct cg_volume_seen seen = cg_volume_seen(handle);
    if (cg_volume_is_unchanged(handle, &client->seen)) {
        client_set_seen(clients, client, seen);
    } else if (!peer_is(client, PEER_PROCESS)) {
        seen.epoch = NO_EPOCH;
        client_set_seen(clients, client, seen);
    }
}

void nbd_client_continue(struct nbd_clients *clients, struct nbd_client *client,
                         const struct cg_volume *handle, bool unverified) {
    client->unverified = unverified;
    client->expected &= client->unverified;
    // The handle has a new name if its session was replaced.
    if (handle != NULL && !(client->unverified && peer_is(client, PEER_PROCESS))) {
        struct cg_volume_seen seen = cg_volume_seen(handle);
        if (!cg_volume_is_unchanged(handle, &client->seen)) {
            seen.epoch = NO_EPOCH;
        }
        client_set_seen(clients, client, seen);
    }
}

// A process is certain to be the client that was lost. Any other peer may be a new client. It is
// admitted once a refused one has left.
static void client_verify(struct nbd_client *client, struct cg_volume *handle) {
    if (cg_volume_is_unchanged(handle, &client->seen)) {
        client->expected = false;
        // A takeover that is in progress, or a fenced handle, needs no further condition.
        (void)cg_volume_reconnect(handle, &client->seen);
    } else if (peer_is(client, PEER_PROCESS)) {
        client->expected = false;
        client->fenced = true;
        cg_log(CG_LOG_ERROR,
               "volume %s: process %ld has reconnected after another client wrote to the volume or "
               "replaced it; its IO fails until it closes all its connections",
               client->volume, strtol(client->peer + strlen(PEER_PROCESS), NULL, 10));
        return;
    } else {
        client->yielded = true;
        cg_volume_yield(handle, client->refused);
    }
    client->unverified = !cg_volume_is_writer(handle);
}

bool nbd_client_check(struct nbd_client *client, struct cg_volume *handle, bool changes) {
    if (!client->unverified) {
        return true;
    }
    bool is_process = peer_is(client, PEER_PROCESS);
    if (handle == NULL) {
        client->expected &= !(changes && is_process);
    } else if (!client->fenced && (changes || (is_process && client->seen.file_id !=
                                                                 cg_volume_seen(handle).file_id))) {
        client_verify(client, handle);
    }
    return !client->fenced;
}

bool nbd_client_detach(struct nbd_clients *clients, struct nbd_client *client,
                       const struct cg_volume *handle, bool was_served, enum nbd_departure how) {
    assert(client->connections > 0);
    client->connections--;
    // A client that was refused need not have been the lost one, so that is still expected.
    if (client->yielded && handle != NULL) {
        bool refused = !cg_volume_is_writer(handle);
        client->refused = refused && how != NBD_DROPPED; // a program that fails can reset
        client->expected &= refused;
        client->yielded = refused && client->connections > 0;
    }
    if (was_served && !peer_has_left(client, how)) {
        client->expected = client->unverified = true;
    } else if (was_served && peer_is(client, PEER_PROCESS)) {
        client->expected = false; // at an address, only a change tells the client from a probe
    }
    if (client->connections > 0 || client->expected) {
        return false;
    }
    clients_remove(clients, client);
    return true;
}
