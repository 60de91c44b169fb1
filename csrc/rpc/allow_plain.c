// SPDX-License-Identifier: BSD-3-Clause
#include "rpc/allow_plain.h"

#include <arpa/inet.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#define BLANKS " \t\r"

// Returns the family of `address` and its bytes. An IPv4 caller of an IPv6 listener is AF_INET.
static int address_bytes(const struct sockaddr_storage *address, const uint8_t **bytes) {
    if (address->ss_family == AF_INET) {
        *bytes = (const uint8_t *)&((const struct sockaddr_in *)address)->sin_addr;
    } else if (address->ss_family == AF_INET6) {
        const struct in6_addr *ip = &((const struct sockaddr_in6 *)address)->sin6_addr;
        *bytes = ip->s6_addr;
        if (IN6_IS_ADDR_V4MAPPED(ip)) {
            *bytes += 12;
            return AF_INET;
        }
    } else {
        return AF_UNSPEC;
    }
    return address->ss_family;
}

// `network` is "ip" or "ip/bits", and is modified.
static bool network_contains(char *network, const struct sockaddr_storage *address) {
    const uint8_t *bytes = NULL;
    int family = address_bytes(address, &bytes);
    unsigned long bits_max = family == AF_INET ? 32 : 128;
    unsigned long bits = bits_max;
    char *slash = strchr(network, '/');
    if (slash != NULL) {
        *slash++ = '\0';
        if (*slash == '\0' || slash[strspn(slash, "0123456789")] != '\0') {
            return false;
        }
        bits = strtoul(slash, NULL, 10);
    }
    uint8_t prefix[16];
    if (family == AF_UNSPEC || bits > bits_max || inet_pton(family, network, prefix) != 1) {
        return false;
    }
    size_t whole = bits / 8;
    return memcmp(prefix, bytes, whole) == 0 &&
           (bits % 8 == 0 || (prefix[whole] ^ bytes[whole]) >> (8 - bits % 8) == 0);
}

enum cg_plain_rule cg_allow_plain_match(const char *text, const struct sockaddr_storage *address) {
    enum cg_plain_rule rule = CG_PLAIN_REFUSED;
    while (*(text += strspn(text, BLANKS "\n")) != '\0') {
        const char *start = text;
        size_t length = strcspn(start, "\n");
        text += length;
        while (strchr(BLANKS, start[length - 1]) != NULL) {
            length--;
        }
        char line[INET6_ADDRSTRLEN + sizeof("/128")];
        if (length >= sizeof(line)) {
            continue;
        }
        memcpy(line, start, length);
        line[length] = '\0';
        if (strcmp(line, "any") == 0) {
            return CG_PLAIN_ANY;
        }
        if (address != NULL && network_contains(line, address)) {
            rule = CG_PLAIN_NETWORK;
        }
    }
    return rule;
}
