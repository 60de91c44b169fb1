// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/iscsi/discovery.h"

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#define LINE_MAX_BYTES 512

struct answer {
    const struct discovery_asker *asker;
    char *out;
    size_t size;
    size_t whole; // bytes of finished targets
    size_t used;
    bool full;
    bool has_target;
    bool has_list; // of those allowed
    bool allowed;
    bool has_users; // of CHAP
    bool authenticated;
    bool has_address;
};

static void put(struct answer *answer, const char *key, const char *value) {
    size_t length = strlen(key) + strlen(value) + 1;
    if (length > answer->size - answer->used) {
        answer->full = true;
        return;
    }
    memcpy(answer->out + answer->used, key, strlen(key));
    memcpy(answer->out + answer->used + strlen(key), value, strlen(value) + 1);
    answer->used += length;
}

static void put_address(struct answer *answer, const char *portal) {
    put(answer, "TargetAddress=", portal);
    answer->has_address = true;
}

static void finish_target(struct answer *answer) {
    bool told = answer->has_target && answer->has_address && !answer->full &&
                (!answer->has_list || answer->allowed) &&
                (!answer->has_users || answer->authenticated);
    if (told) {
        answer->whole = answer->used;
    }
    answer->used = answer->whole;
}

static void begin_target(struct answer *answer, const char *name) {
    const char *wanted = answer->asker->target;
    finish_target(answer);
    answer->has_target = wanted == NULL || strcasecmp(wanted, name) == 0;
    answer->has_list = answer->allowed = answer->has_address = false;
    answer->has_users = answer->authenticated = false;
    put(answer, "TargetName=", name);
}

static void take_line(struct answer *answer, const char *key, const char *value) {
    const struct discovery_asker *asker = answer->asker;
    bool six = asker->address[0] == '[';
    if (strcmp(key, "target") == 0) {
        begin_target(answer, value);
    } else if (strcmp(key, "allow") == 0 && !asker->admitted) {
        answer->has_list = true;
        answer->allowed |= strcasecmp(value, asker->initiator) == 0;
    } else if (strcmp(key, "chap") == 0 && !asker->admitted) {
        answer->has_users = true;
        answer->authenticated |= asker->chap_user != NULL && strcmp(value, asker->chap_user) == 0;
    } else if (strcmp(key, "portal") == 0 || (strcmp(key, "local") == 0 && asker->local)) {
        put_address(answer, value);
    } else if (strcmp(key, six ? "any6" : "any4") == 0) {
        char portal[LINE_MAX_BYTES];
        snprintf(portal, sizeof(portal), "%.300s:%.11s", asker->address, value);
        put_address(answer, portal);
    }
}

// Cuts the next line of the list into key and value; an empty key where it makes no sense.
static void take_next(const char **list, char line[LINE_MAX_BYTES], const char **value) {
    size_t length = strcspn(*list, "\n");
    snprintf(line, LINE_MAX_BYTES, "%.*s", (int)(length < LINE_MAX_BYTES ? length : 0), *list);
    *list += length + ((*list)[length] == '\n');
    char *blank = strchr(line, ' ');
    if (blank == NULL) {
        line[0] = '\0';
        *value = line;
        return;
    }
    *blank = '\0';
    *value = blank + 1;
}

size_t discovery_answer(const char *list, const struct discovery_asker *asker, char *out,
                        size_t size) {
    struct answer answer = {.asker = asker, .out = out, .size = size};
    while (*list != '\0' && !answer.full) {
        char line[LINE_MAX_BYTES];
        const char *value;
        take_next(&list, line, &value);
        take_line(&answer, line, value);
    }
    finish_target(&answer);
    return answer.whole;
}

unsigned discovery_group(const char *list, const char *target) {
    bool found = false;
    while (*list != '\0') {
        char line[LINE_MAX_BYTES];
        const char *value;
        take_next(&list, line, &value);
        if (strcmp(line, "target") == 0) {
            found = strcasecmp(value, target) == 0;
        } else if (found && strcmp(line, "group") == 0) {
            unsigned long group = strtoul(value, NULL, 10);
            return group >= 1 && group <= UINT16_MAX ? (unsigned)group : 1;
        }
    }
    return 1;
}

unsigned discovery_groups(const char *list, const char *target, struct export_group *groups,
                          unsigned size) {
    unsigned count = 0;
    bool found = false;
    while (*list != '\0') {
        char line[LINE_MAX_BYTES];
        const char *value;
        take_next(&list, line, &value);
        if (strcmp(line, "target") == 0) {
            found = strcasecmp(value, target) == 0;
        } else if (found && (strcmp(line, "group") == 0 || strcmp(line, "peer") == 0)) {
            char *name;
            unsigned long group = strtoul(value, &name, 10);
            if (count == size || group < 1 || group > UINT16_MAX || *name++ != ' ' ||
                strlen(name) >= sizeof(groups->gateway)) {
                return 0;
            }
            groups[count].id = (uint16_t)group;
            strcpy(groups[count++].gateway, name);
        }
    }
    return count;
}
