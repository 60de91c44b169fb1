// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbdkit_peer.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "frontends/access.h"

#define NBDKIT_API_VERSION 2
#include <nbdkit-plugin.h>

struct peer {
    struct sockaddr_storage address; // AF_UNSPEC: a pipe of `nbdkit -s`
    socklen_t address_size;
    int fd;
    bool is_admitted; // a filter may open the plugin again after the client has gone
};

static struct nbd_access local_access;
static bool admits_all;
static bool tls_authenticates;
static pthread_key_t current;

// Without one of these options, nbdkit's TLS admits any client. No function reports them.
static bool nbdkit_verifies_clients(void) {
    FILE *file = fopen("/proc/self/cmdline", "re");
    char *word = NULL;
    size_t size = 0;
    bool found = false;
    while (file != NULL && !found && getdelim(&word, &size, '\0', file) > 0) {
        found = strncmp(word, "--tls-verify-peer", strlen("--tls-v")) == 0 ||
                strncmp(word, "--tls-psk", strlen("--tls-p")) == 0;
    }
    free(word);
    if (file != NULL) {
        fclose(file);
    }
    return found;
}

// Returns how many descriptors match, and in `first` the lowest one or -1.
static unsigned descriptors_find(bool (*matches)(int fd, const struct peer *peer),
                                 const struct peer *peer, int *first) {
    DIR *listing = opendir("/proc/self/fd");
    unsigned count = 0;
    *first = -1;
    for (struct dirent *entry; listing != NULL && (entry = readdir(listing)) != NULL;) {
        int fd = (int)strtol(entry->d_name, NULL, 10);
        if (entry->d_name[0] != '.' && matches(fd, peer) && count++ == 0) {
            *first = fd;
        }
    }
    if (listing != NULL) {
        closedir(listing);
    }
    return count;
}

static bool descriptor_listens(int fd, const struct peer *peer) {
    (void)peer;
    int listens = 0;
    socklen_t size = sizeof(listens);
    return getsockopt(fd, SOL_SOCKET, SO_ACCEPTCONN, &listens, &size) == 0 && listens != 0;
}

static bool descriptor_has_peer(int fd, const struct peer *peer) {
    struct sockaddr_storage address;
    socklen_t size = sizeof(address);
    return getpeername(fd, (struct sockaddr *)&address, &size) == 0 && size == peer->address_size &&
           memcmp(&address, &peer->address, size) == 0;
}

static bool peer_is_local(const struct peer *peer) {
    return peer->address.ss_family == AF_UNIX || peer->address.ss_family == AF_UNSPEC;
}

static void peer_destroy(void *pointer) {
    struct peer *peer = pointer;
    if (peer->fd >= 0) {
        close(peer->fd);
    }
    free(peer);
}

// Returns NULL after nbdkit_error.
static struct peer *peer_create(void) {
    struct peer *peer = calloc(1, sizeof(*peer));
    if (peer == NULL) {
        nbdkit_error("cannot accept a client: %m");
        return NULL;
    }
    peer->fd = -1;
    peer->address_size = sizeof(peer->address);
    errno = 0;
    if ((nbdkit_peer_name((struct sockaddr *)&peer->address, &peer->address_size) != 0 &&
         errno != ENOTSOCK) ||
        pthread_setspecific(current, peer) != 0) {
        free(peer);
        return NULL;
    }
    // Two clients can have one address and port if they connect to different addresses.
    int fd;
    if (!peer_is_local(peer) && descriptors_find(descriptor_has_peer, peer, &fd) == 1) {
        peer->fd = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    }
    return peer;
}

int nbd_peer_init(const char *mds, bool allow_remote) {
    nbd_access_init(&local_access, mds);
    admits_all = allow_remote;
    tls_authenticates = nbdkit_verifies_clients();
    int error = pthread_key_create(&current, peer_destroy);
    if (error != 0) {
        nbdkit_error("cannot create a thread-specific key: %s", strerror(error));
        return -1;
    }
    return 0;
}

int nbd_peer_find_listener(void) {
    int fd;
    (void)descriptors_find(descriptor_listens, NULL, &fd);
    return fd;
}

int nbd_peer_admit(bool is_tls) {
    struct peer *peer = pthread_getspecific(current);
    if (peer == NULL && (peer = peer_create()) == NULL) {
        return -1;
    }
    char refusal[NBD_REFUSAL_SIZE] = "refused a client whose socket is not in /proc/self/fd";
    peer->is_admitted = peer->is_admitted || admits_all || (is_tls && tls_authenticates) ||
                        peer_is_local(peer) ||
                        (peer->fd >= 0 && nbd_access_admits(&local_access, peer->fd, refusal));
    if (peer->is_admitted) {
        return 0;
    }
    // Only `copygate backup serve` has no MDS.
    nbdkit_error("%s; %s", refusal[0] != '\0' ? refusal : "the client has disconnected",
                 local_access.mds == NULL ? "admit every client with --allow-remote"
                                          : "use TLS with --tls-verify-peer or --tls-psk, or admit "
                                            "every client with allow-remote=yes");
    nbdkit_set_error(EPERM);
    return -1;
}

int nbd_peer_socket(void) {
    const struct peer *peer = pthread_getspecific(current);
    return peer != NULL ? peer->fd : -1;
}

pid_t nbd_peer_process(void) {
    const struct peer *peer = pthread_getspecific(current);
    int64_t pid = peer != NULL && peer->address.ss_family == AF_UNIX ? nbdkit_peer_pid() : 0;
    return pid > 0 ? (pid_t)pid : 0;
}

bool nbd_peer_was_reset(void) {
    int fd = nbd_peer_socket(), error = 0;
    struct tcp_info info = {0};
    socklen_t info_size = sizeof(info), error_size = sizeof(error);
    // EPIPE: the client closed first, and then reset what nbdkit still sent, such as TLS's last
    // record.
    return fd >= 0 && getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &info_size) == 0 &&
           info.tcpi_state == TCP_CLOSE &&
           getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &error_size) == 0 && error != EPIPE;
}
