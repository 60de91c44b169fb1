// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/scsi/alua.h"

#include <assert.h>
#include <errno.h>
#include <string.h>

enum {
    // Transitioning, unavailable, standby, active/optimized.
    SUPPORTED_STATES = 0x80 | 0x08 | 0x04 | 0x01,
    STATUS_NONE = 0x00,
    STATUS_SET = 0x01,          // changed by SET TARGET PORT GROUPS
    IMPLICIT_TRANSITION_S = 20, // a takeover may wait for the other's lease
};

static uint32_t be16(const uint8_t *p) {
    return (uint32_t)p[0] << 8 | p[1];
}

static uint32_t be32(const uint8_t *p) {
    return be16(p) << 16 | be16(p + 2);
}

static uint8_t *put16(uint8_t *p, uint32_t value) {
    p[0] = (uint8_t)(value >> 8);
    p[1] = (uint8_t)value;
    return p + 2;
}

// A port group as initiators see it.
struct group {
    uint32_t id;
    const char *gateway;
    const uint32_t *ports; // NULL: one port, with the group's number
    unsigned ports_count;
};

struct groups {
    struct group all[ALUA_GROUPS_MAX + 1];
    unsigned count;
};

static const struct group *find_group(const struct groups *groups, uint32_t id) {
    for (unsigned i = 0; i < groups->count; i++) {
        if (groups->all[i].id == id)
            return &groups->all[i];
    }
    return NULL;
}

// Adds a group unless its number is taken. The own number belongs to the own gateway.
static void add_group(struct groups *groups, const struct alua_own *own, struct group group) {
    if (find_group(groups, group.id) != NULL ||
        (group.id == own->group && strcmp(group.gateway, own->gateway) != 0))
        return;
    assert(groups->count <= ALUA_GROUPS_MAX);
    groups->all[groups->count++] = group;
}

// The export's record decides which groups exist. The shared state also lists gateways that have
// left, so it is used only by a tgtd that runs without a gateway. The own group is always listed.
static void list_groups(const lun_shared_state *shared, const struct alua_own *own,
                        struct groups *out) {
    out->count = 0;
    for (unsigned i = 0; i < own->exported_count; i++) {
        const struct export_group *one = &own->exported[i];
        // After a change of the own number, the old one applies until tgtd is restarted.
        uint32_t id = strcmp(one->gateway, own->gateway) == 0 ? own->group : one->id;
        add_group(out, own, (struct group){id, one->gateway, NULL, 1});
    }
    for (unsigned i = 0; i < shared->groups_count && own->exported_count == 0; i++) {
        const copygate_iscsi_PortGroup *one = &shared->groups[i];
        add_group(out, own, (struct group){one->id, one->gateway, one->ports, one->ports_count});
    }
    add_group(out, own, (struct group){own->group, own->gateway, &own->port, 1});
}

static uint32_t group_port(const struct group *group, unsigned index) {
    return group->ports != NULL ? group->ports[index] : group->id;
}

static enum alua_state group_state(const lun_shared_state *shared, const struct alua_own *own,
                                   const struct group *group) {
    if (group->id == own->group)
        return own->state;
    if (own->read_only)
        return ALUA_OPTIMIZED;
    // Two of us cannot be active: whoever says so of itself while the volume is ours has not heard.
    bool active = shared->has_active_gateway &&
                  strcmp(shared->active_gateway, group->gateway) == 0 &&
                  own->state != ALUA_OPTIMIZED;
    return active ? ALUA_OPTIMIZED : ALUA_STANDBY;
}

static uint8_t *put_group(uint8_t *p, const struct group *group, enum alua_state state) {
    *p++ = (uint8_t)state;
    *p++ = SUPPORTED_STATES;
    p = put16(p, group->id);
    *p++ = 0;
    *p++ = state == ALUA_OPTIMIZED ? STATUS_SET : STATUS_NONE;
    *p++ = 0;
    *p++ = (uint8_t)group->ports_count;
    for (unsigned i = 0; i < group->ports_count; i++)
        p = put16(put16(p, 0), group_port(group, i));
    return p;
}

struct bs_status alua_report(const lun_shared_state *shared, const struct alua_own *own,
                             const uint8_t *cdb, uint8_t out[ALUA_REPORT_MAX], size_t *length) {
    *length = 0;
    unsigned format = cdb[1] >> 5;
    if (format > 1)
        return (struct bs_status){SAM_CHECK_CONDITION, KEY_ILLEGAL_REQUEST,
                                  ASC_INVALID_FIELD_IN_CDB};
    uint8_t *p = out + 4;
    if (format == 1) {
        *p++ = 0x10;
        *p++ = IMPLICIT_TRANSITION_S;
        p = put16(p, 0);
    }
    struct groups groups;
    list_groups(shared, own, &groups);
    for (unsigned i = 0; i < groups.count; i++)
        p = put_group(p, &groups.all[i], group_state(shared, own, &groups.all[i]));
    *length = (size_t)(p - out);
    assert(*length <= ALUA_REPORT_MAX);
    put16(put16(out, 0), (uint32_t)*length - 4);
    return (struct bs_status){.status = SAM_GOOD};
}

static struct bs_status illegal(uint16_t asc) {
    return (struct bs_status){SAM_CHECK_CONDITION, KEY_ILLEGAL_REQUEST, asc};
}

static struct bs_status set_failed(void) {
    return (struct bs_status){SAM_CHECK_CONDITION, KEY_HARDWARE_ERROR, ASC_SET_GROUPS_FAILED};
}

// What one descriptor asks for.
static struct bs_status parse_descriptor(const lun_shared_state *shared, const struct alua_own *own,
                                         const uint8_t *data, bool *take_over) {
    unsigned state = data[0] & 0x0f;
    uint32_t id = be16(data + 2);
    if (state != ALUA_OPTIMIZED && state != ALUA_STANDBY)
        return illegal(ASC_INVALID_FIELD_IN_PARAMETERS);
    struct groups groups;
    list_groups(shared, own, &groups);
    const struct group *group = find_group(&groups, id);
    if (group == NULL)
        return illegal(ASC_INVALID_FIELD_IN_PARAMETERS);
    if (own->read_only)
        return (struct bs_status){.status = SAM_GOOD}; // all groups stay active
    bool ours = id == own->group;
    enum alua_state now = group_state(shared, own, group);
    if (ours && state == ALUA_OPTIMIZED && now != ALUA_OPTIMIZED) {
        *take_over = true;
        return (struct bs_status){.status = SAM_GOOD};
    }
    if (state == now)
        return (struct bs_status){.status = SAM_GOOD};
    // "The other one to standby" comes with "this one to active" in one list, in either order.
    if (!ours && state == ALUA_STANDBY)
        return (struct bs_status){.status = SAM_GOOD};
    return set_failed();
}

static bool others_to(enum alua_state state, const struct alua_own *own, const uint8_t *data,
                      size_t length) {
    for (size_t at = 4; at < length; at += 4) {
        if (be16(data + at + 2) != own->group && (data[at] & 0x0f) == (unsigned)state)
            return true;
    }
    return false;
}

struct bs_status alua_parse_set(const lun_shared_state *shared, const struct alua_own *own,
                                const uint8_t *cdb, const uint8_t *data, size_t length,
                                bool *take_over) {
    *take_over = false;
    uint32_t announced = be32(cdb + 6);
    if (announced == 0)
        return (struct bs_status){.status = SAM_GOOD};
    if (announced < 4 || announced % 4 != 0 || length < announced)
        return illegal(ASC_PARAMETER_LENGTH);
    for (size_t at = 4; at < announced; at += 4) {
        struct bs_status outcome = parse_descriptor(shared, own, data + at, take_over);
        if (outcome.status != SAM_GOOD) {
            *take_over = false;
            return outcome;
        }
    }
    // What this gateway takes over is no other's any more.
    if (*take_over && others_to(ALUA_OPTIMIZED, own, data, announced)) {
        *take_over = false;
        return set_failed();
    }
    // The active group of another gateway steps back when this one takes over, not otherwise.
    bool other_active = own->state != ALUA_OPTIMIZED && shared->has_active_gateway &&
                        strcmp(shared->active_gateway, own->gateway) != 0;
    if (!*take_over && other_active && others_to(ALUA_STANDBY, own, data, announced))
        return set_failed();
    return (struct bs_status){.status = SAM_GOOD};
}

static bool answered_in_standby(const uint8_t *cdb) {
    switch (cdb[0]) {
    case 0x03: // REQUEST SENSE
    case 0x12: // INQUIRY
    case 0x15: // MODE SELECT(6)
    case 0x55: // MODE SELECT(10)
    case 0x1a: // MODE SENSE(6)
    case 0x5a: // MODE SENSE(10)
    case 0x4c: // LOG SELECT
    case 0x4d: // LOG SENSE
    case 0x1c: // RECEIVE DIAGNOSTIC RESULTS
    case 0x1d: // SEND DIAGNOSTIC
    case 0x5e: // PERSISTENT RESERVE IN
    case 0x5f: // PERSISTENT RESERVE OUT
    case 0xa0: // REPORT LUNS
    case 0xa3: // MAINTENANCE IN: REPORT TARGET PORT GROUPS and the like
    case 0x25: // READ CAPACITY(10): without it Linux gives the path no size, and multipath drops it
        return true;
    case 0x9e: // READ CAPACITY(16)
        return (cdb[1] & 0x1f) == 0x10;
    case 0xa4: // SET TARGET PORT GROUPS
        return (cdb[1] & 0x1f) == 0x0a;
    default:
        return false;
    }
}

struct bs_status alua_access(enum alua_state state, const uint8_t *cdb) {
    if (state == ALUA_OPTIMIZED || answered_in_standby(cdb))
        return (struct bs_status){.status = SAM_GOOD};
    return (struct bs_status){SAM_CHECK_CONDITION, KEY_NOT_READY,
                              state == ALUA_TRANSITIONING ? ASC_TRANSITION : ASC_STANDBY};
}

// SPC-4 7.8.6: protocol iSCSI, binary, associated with the target port.
static void put_designator(uint8_t *p, uint8_t type, uint32_t value) {
    memset(p, 0, 8);
    p[0] = 0x51;
    p[1] = 0x90 | type;
    p[3] = 4;
    put16(p + 6, value);
}

void alua_designators(const struct alua_own *own, uint8_t out[ALUA_DESCRIPTORS_SIZE]) {
    put_designator(out, 0x4, own->port);
    put_designator(out + 8, 0x5, own->group);
}

static bool lists_port(const copygate_iscsi_PortGroup *group, uint32_t port) {
    for (unsigned i = 0; i < group->ports_count; i++) {
        if (group->ports[i] == port)
            return true;
    }
    return false;
}

static bool lists_portal(const copygate_iscsi_PortGroup *group, const char *portal) {
    for (unsigned i = 0; i < group->portals_count; i++) {
        if (strcmp(group->portals[i], portal) == 0)
            return true;
    }
    return false;
}

static int refresh(copygate_iscsi_PortGroup *group, const struct alua_own *own, const char *portal,
                   bool *changed) {
    if (!lists_port(group, own->port)) {
        if (group->ports_count == sizeof(group->ports) / sizeof(group->ports[0]))
            return -ENOSPC;
        group->ports[group->ports_count++] = own->port;
        *changed = true;
    }
    if (portal == NULL || strlen(portal) >= sizeof(group->portals[0]) ||
        lists_portal(group, portal))
        return 0;
    // They are to show alone: a gateway that moved from address to address keeps its newest ones.
    unsigned room = sizeof(group->portals) / sizeof(group->portals[0]);
    if (group->portals_count == room) {
        memmove(group->portals[0], group->portals[1], sizeof(group->portals[0]) * (room - 1));
        group->portals_count--;
    }
    strcpy(group->portals[group->portals_count++], portal);
    *changed = true;
    return 0;
}

// A place for a new group, behind all others. Nobody tells of a gateway that leaves for good: of as
// many as there can be, the first makes room, but for the active gateway's. One that is there after
// all still reports itself.
static copygate_iscsi_PortGroup *new_group(lun_shared_state *shared) {
    if (shared->groups_count == ALUA_GROUPS_MAX) {
        unsigned first = 0;
        while (first < ALUA_GROUPS_MAX - 1 && shared->has_active_gateway &&
               strcmp(shared->groups[first].gateway, shared->active_gateway) == 0)
            first++;
        memmove(&shared->groups[first], &shared->groups[first + 1],
                sizeof(shared->groups[0]) * (ALUA_GROUPS_MAX - 1 - first));
        shared->groups_count--;
    }
    copygate_iscsi_PortGroup *group = &shared->groups[shared->groups_count++];
    memset(group, 0, sizeof(*group));
    return group;
}

static bool record_has_own_group(const struct alua_own *own) {
    for (unsigned i = 0; i < own->exported_count; i++) {
        if (own->exported[i].id == own->group)
            return strcmp(own->exported[i].gateway, own->gateway) == 0;
    }
    return false;
}

// Removes the gateway's earlier groups, and earlier holders of its number. Other groups stay: they
// may belong to a newer record than the one that this gateway has read.
static bool drop_replaced(lun_shared_state *shared, const struct alua_own *own) {
    unsigned kept = 0;
    for (unsigned i = 0; i < shared->groups_count; i++) {
        const copygate_iscsi_PortGroup *group = &shared->groups[i];
        if ((strcmp(group->gateway, own->gateway) == 0) == (group->id == own->group))
            memmove(&shared->groups[kept++], group, sizeof(*group));
    }
    bool dropped = kept < shared->groups_count;
    shared->groups_count = kept;
    return dropped;
}

int alua_publish(lun_shared_state *shared, const struct alua_own *own, const char *portal,
                 bool *changed) {
    *changed = record_has_own_group(own) && drop_replaced(shared, own);
    copygate_iscsi_PortGroup *found = NULL;
    for (unsigned i = 0; i < shared->groups_count; i++) {
        copygate_iscsi_PortGroup *group = &shared->groups[i];
        if (strcmp(group->gateway, own->gateway) != 0) {
            if (group->id == own->group || lists_port(group, own->port))
                return -EEXIST;
        } else if (group->id == own->group) {
            found = group;
        }
    }
    if (found != NULL)
        return refresh(found, own, portal, changed);
    found = new_group(shared);
    found->id = own->group;
    assert(strlen(own->gateway) < sizeof(found->gateway));
    strcpy(found->gateway, own->gateway);
    *changed = true;
    return refresh(found, own, portal, changed);
}

bool alua_has_others(const lun_shared_state *shared, const char *gateway) {
    for (unsigned i = 0; i < shared->groups_count; i++) {
        if (strcmp(shared->groups[i].gateway, gateway) != 0)
            return true;
    }
    return false;
}

void alua_ports(const lun_shared_state *shared, const struct alua_own *own,
                struct reservation_ports *out) {
    struct groups groups;
    list_groups(shared, own, &groups);
    out->count = 0;
    for (unsigned i = 0; i < groups.count; i++) {
        for (unsigned j = 0; j < groups.all[i].ports_count; j++) {
            if (out->count < sizeof(out->ids) / sizeof(out->ids[0]))
                out->ids[out->count++] = group_port(&groups.all[i], j);
        }
    }
}
