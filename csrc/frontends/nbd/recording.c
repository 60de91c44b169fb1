// SPDX-License-Identifier: BSD-3-Clause
//
// Enters the server's connections in the record of clients.h, and saves it in the background.
#include <assert.h>
#include <errno.h>
#include <sys/socket.h>

#include "frontends/nbd/server_internal.h"

static struct cg_volume *connection_handle(const struct nbd_connection *connection) {
    return connection->visit.volume != NULL ? connection->visit.volume->handle : NULL;
}

// Finds or creates the connection's client. NULL: it needs none, or the connection has failed.
static struct nbd_client *connection_attach(struct nbd_connection *connection) {
    struct nbd_server *server = connection->server;
    const struct nbd_volume *volume = connection->visit.volume;
    assert(connection->client == NULL && connection->visit.admitted);
    if ((server->options.shared && !volume->lost) || !nbd_clients_can_record(volume->handle)) {
        return NULL;
    }
    char peer[NBD_PEER_SIZE] = NBD_PEER_TLS;
    if (!server->options.relayed) {
        struct ucred process = {0};
        socklen_t size = sizeof(process);
        (void)getsockopt(connection->fd, SOL_SOCKET, SO_PEERCRED, &process, &size);
        nbd_clients_name_peer(&server->record, connection->fd, process.pid, peer);
    }
    connection->client = nbd_clients_attach(&server->record, peer, volume->name, volume->handle);
    if (connection->client == NULL) {
        connection->error = -ENOMEM;
    }
    return connection->client;
}

bool nbd_client_enter(struct nbd_connection *connection) {
    struct nbd_clients *clients = &connection->server->record;
    if (connection->client == NULL) {
        if (connection_attach(connection) == NULL) {
            return true;
        }
        nbd_client_return(clients, connection->client, connection_handle(connection));
        nbd_clients_save(connection->server);
    }
    return !clients->saving || clients->attempted >= connection->client->version;
}

void nbd_client_inherit(struct nbd_connection *connection) {
    if (connection->inherits_client && connection_attach(connection) != NULL) {
        nbd_client_continue(&connection->server->record, connection->client,
                            connection_handle(connection), connection->inherits_unverified);
        nbd_clients_save(connection->server);
    }
}

bool nbd_client_admit(struct nbd_connection *connection, bool changes) {
    return connection->client == NULL ||
           nbd_client_check(connection->client, connection_handle(connection), changes);
}

void nbd_client_leave(struct nbd_connection *connection, enum nbd_departure how) {
    struct nbd_client *client = connection->client;
    connection->client = NULL;
    if (client != NULL &&
        nbd_client_detach(&connection->server->record, client, connection_handle(connection),
                          connection->handshake == NULL, how)) {
        nbd_clients_save(connection->server);
    }
}

// On a thread of the reactor's pool.
static void record_run_save(struct cg_file_op *op) {
    op->result = nbd_clients_write(CG_CONTAINER_OF(op, struct nbd_clients, save.op));
}

// The server's sweep repeats a save that has failed.
static void record_on_saved(struct cg_file_op *op) {
    struct nbd_server *server = CG_CONTAINER_OF(op, struct nbd_server, record.save.op);
    struct nbd_clients *clients = &server->record;
    assert(clients->saving);
    nbd_clients_end_save(clients, (int)op->result);
    if (clients->attempted != clients->version) {
        nbd_clients_save(server);
    }
    nbd_server_recorded(server);
}

void nbd_clients_save(struct nbd_server *server) {
    struct nbd_clients *clients = &server->record;
    if (!server->passed && !server->volumes.leaving && nbd_clients_begin_save(clients)) {
        clients->save.op = (struct cg_file_op){
            .opcode = CG_FILE_CALL, .call = record_run_save, .done = record_on_saved};
        cg_reactor_file(server->reactor, &clients->save.op);
    }
}
