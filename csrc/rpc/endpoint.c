// SPDX-License-Identifier: BSD-3-Clause
#include "rpc/endpoint.h"

#include <arpa/inet.h>
#include <assert.h>
#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/un.h>

#define UNIX_PREFIX "unix:"
#define HOST_MAX    255U

static int parse_unix(const char *path, struct cg_endpoint *out) {
    struct sockaddr_un *address = (struct sockaddr_un *)(void *)&out->address;
    size_t length = strlen(path);
    if (length == 0) {
        return -EINVAL;
    }
    if (length >= sizeof(address->sun_path)) {
        return -ENAMETOOLONG;
    }
    memset(out, 0, sizeof(*out));
    address->sun_family = AF_UNIX;
    memcpy(address->sun_path, path, length + 1);
    out->length = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + length + 1);
    return 0;
}

static int parse_port(const char *text) {
    size_t length = strlen(text);
    if (length == 0 || length > 5 || strspn(text, "0123456789") != length) {
        return -EINVAL;
    }
    int port = atoi(text);
    return port <= 65535 ? port : -EINVAL;
}

// "[::1]" or "host" before the last colon; the port goes to *port.
static int split_host(const char *text, char *host, int *port) {
    const char *begin = text;
    const char *end;
    const char *colon;
    if (text[0] == '[') {
        begin = text + 1;
        end = strchr(begin, ']');
        if (end == NULL || end[1] != ':') {
            return -EINVAL;
        }
        colon = end + 1;
    } else {
        colon = strrchr(text, ':');
        if (colon == NULL || memchr(text, ':', (size_t)(colon - text)) != NULL) {
            return -EINVAL;
        }
        end = colon;
    }
    size_t length = (size_t)(end - begin);
    if (length == 0 || length > HOST_MAX) {
        return -EINVAL;
    }
    memcpy(host, begin, length);
    host[length] = '\0';
    *port = parse_port(colon + 1);
    return *port < 0 ? *port : 0;
}

static int look_up(const char *text, int flags, struct addrinfo **found) {
    char host[HOST_MAX + 1];
    int port;
    int rc = split_host(text, host, &port);
    if (rc < 0) {
        return rc;
    }
    char service[8];
    snprintf(service, sizeof(service), "%d", port);
    struct addrinfo hints = {
        .ai_family = text[0] == '[' ? AF_INET6 : AF_UNSPEC,
        .ai_socktype = SOCK_STREAM,
        .ai_flags = AI_NUMERICSERV | flags,
    };
    return getaddrinfo(host, service, &hints, found) == 0 ? 0 : -EHOSTUNREACH;
}

// Appends the addresses of one family that `out` lacks. Returns the new count.
static unsigned take_family(const struct addrinfo *found, int family, struct cg_endpoint *out,
                            unsigned count, unsigned capacity) {
    for (; found != NULL && count < capacity; found = found->ai_next) {
        struct cg_endpoint endpoint = {.length = found->ai_addrlen};
        memcpy(&endpoint.address, found->ai_addr, found->ai_addrlen);
        bool wanted = found->ai_family == family;
        for (unsigned i = 0; wanted && i < count; i++) {
            wanted = !cg_endpoint_equal(&out[i], &endpoint);
        }
        if (wanted) {
            out[count++] = endpoint;
        }
    }
    return count;
}

static int resolve(const char *text, int flags, struct cg_endpoint *out, unsigned capacity) {
    assert(capacity > 0);
    if (strncmp(text, UNIX_PREFIX, strlen(UNIX_PREFIX)) == 0) {
        int rc = parse_unix(text + strlen(UNIX_PREFIX), out);
        return rc < 0 ? rc : 1;
    }
    struct addrinfo *found = NULL;
    int rc = look_up(text, flags, &found);
    if (rc < 0) {
        return rc;
    }
    unsigned count = take_family(found, AF_INET, out, 0, capacity);
    count = take_family(found, AF_INET6, out, count, capacity);
    freeaddrinfo(found);
    return count > 0 ? (int)count : -EHOSTUNREACH;
}

int cg_endpoint_resolve(const char *text, struct cg_endpoint *out, unsigned capacity) {
    return resolve(text, 0, out, capacity);
}

int cg_endpoint_parse(const char *text, struct cg_endpoint *out) {
    int rc = resolve(text, 0, out, 1);
    return rc < 0 ? rc : 0;
}

int cg_endpoint_parse_literal(const char *text, struct cg_endpoint *out) {
    memset(out, 0, sizeof(*out));
    int rc = resolve(text, AI_NUMERICHOST, out, 1);
    return rc < 0 ? rc : 0;
}

void cg_endpoint_beside(const char *address, struct cg_endpoint *out) {
    struct sockaddr_un *name = (struct sockaddr_un *)(void *)&out->address;
    memset(out, 0, sizeof(*out));
    if (strncmp(address, UNIX_PREFIX, strlen(UNIX_PREFIX)) == 0) {
        return;
    }
    name->sun_family = AF_UNIX;
    size_t room = sizeof(name->sun_path) - 1;
    int length = snprintf(name->sun_path + 1, room, "copygate-rpc/%s", address);
    size_t used = (size_t)length < room ? (size_t)length : room - 1;
    out->length = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + 1 + used);
}

void cg_endpoint_format(const struct cg_endpoint *endpoint, char *out, size_t size) {
    char host[INET6_ADDRSTRLEN];
    switch (endpoint->address.ss_family) {
    case AF_UNIX: {
        const struct sockaddr_un *address = (const void *)&endpoint->address;
        bool abstract = address->sun_path[0] == '\0' && endpoint->length > sizeof(sa_family_t);
        snprintf(out, size, UNIX_PREFIX "%s%s", abstract ? "@" : "",
                 address->sun_path + (abstract ? 1 : 0));
        return;
    }
    case AF_INET: {
        const struct sockaddr_in *address = (const void *)&endpoint->address;
        inet_ntop(AF_INET, &address->sin_addr, host, sizeof(host));
        snprintf(out, size, "%s:%u", host, ntohs(address->sin_port));
        return;
    }
    case AF_INET6: {
        const struct sockaddr_in6 *address = (const void *)&endpoint->address;
        inet_ntop(AF_INET6, &address->sin6_addr, host, sizeof(host));
        snprintf(out, size, "[%s]:%u", host, ntohs(address->sin6_port));
        return;
    }
    default:
        snprintf(out, size, "?");
    }
}

bool cg_endpoint_equal(const struct cg_endpoint *a, const struct cg_endpoint *b) {
    if (a->address.ss_family != b->address.ss_family) {
        return false;
    }
    switch (a->address.ss_family) {
    case AF_UNIX: {
        const struct sockaddr_un *x = (const void *)&a->address;
        const struct sockaddr_un *y = (const void *)&b->address;
        if (x->sun_path[0] == '\0' || y->sun_path[0] == '\0') {
            return a->length == b->length && memcmp(x, y, a->length) == 0;
        }
        return strcmp(x->sun_path, y->sun_path) == 0;
    }
    case AF_INET: {
        const struct sockaddr_in *x = (const void *)&a->address;
        const struct sockaddr_in *y = (const void *)&b->address;
        return x->sin_port == y->sin_port && x->sin_addr.s_addr == y->sin_addr.s_addr;
    }
    case AF_INET6: {
        const struct sockaddr_in6 *x = (const void *)&a->address;
        const struct sockaddr_in6 *y = (const void *)&b->address;
        return x->sin6_port == y->sin6_port && x->sin6_scope_id == y->sin6_scope_id &&
               memcmp(&x->sin6_addr, &y->sin6_addr, sizeof(x->sin6_addr)) == 0;
    }
    default:
        return false;
    }
}

_Static_assert(offsetof(struct sockaddr_in, sin_port) == offsetof(struct sockaddr_in6, sin6_port),
               "one accessor serves both families");

uint16_t cg_endpoint_port(const struct cg_endpoint *endpoint) {
    return ntohs(((const struct sockaddr_in *)&endpoint->address)->sin_port);
}

void cg_endpoint_set_port(struct cg_endpoint *endpoint, uint16_t port) {
    ((struct sockaddr_in *)&endpoint->address)->sin_port = htons(port);
}

void cg_endpoint_unmap(struct cg_endpoint *endpoint) {
    const struct sockaddr_in6 *six = (const struct sockaddr_in6 *)&endpoint->address;
    if (six->sin6_family == AF_INET6 && IN6_IS_ADDR_V4MAPPED(&six->sin6_addr)) {
        struct sockaddr_in four = {.sin_family = AF_INET, .sin_port = six->sin6_port};
        memcpy(&four.sin_addr, &six->sin6_addr.s6_addr[12], sizeof(four.sin_addr));
        *endpoint = (struct cg_endpoint){.length = sizeof(four)};
        memcpy(&endpoint->address, &four, sizeof(four));
    }
}
