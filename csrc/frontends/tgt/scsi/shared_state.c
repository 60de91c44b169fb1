// SPDX-License-Identifier: GPL-2.0-only
#include "frontends/tgt/scsi/shared_state.h"

#include <pb_decode.h>
#include <pb_encode.h>
#include <string.h>

#define WIRE_SIZE(type, field) sizeof(((copygate_iscsi_##type *)0)->field)
_Static_assert(WIRE_SIZE(LunState, groups) == LUN_GROUPS_MAX * sizeof(copygate_iscsi_PortGroup) &&
                   WIRE_SIZE(LunState, active_gateway) == LUN_GATEWAY_SIZE &&
                   WIRE_SIZE(ReservationState, reserved_by) == RESERVATION_NAME_SIZE,
               "iscsi.options has the same sizes");

// The fields that the structs in memory and nanopb's have in common.
#define COPY_LUN_FIELDS(to, from)                                                                  \
    do {                                                                                           \
        (to)->groups_count = (pb_size_t)(from)->groups_count;                                      \
        memcpy((to)->groups, (from)->groups, sizeof((to)->groups));                                \
        (to)->has_active_gateway = (from)->has_active_gateway;                                     \
        memcpy((to)->active_gateway, (from)->active_gateway, LUN_GATEWAY_SIZE);                    \
        (to)->active_epoch = (from)->active_epoch;                                                 \
        (to)->resets = (from)->resets;                                                             \
        (to)->hosts.generation = (from)->hosts.generation;                                         \
        memcpy((to)->hosts.writer, (from)->hosts.writer, HOST_NAME_SIZE);                          \
        (to)->hosts.hosts_count = (from)->hosts.hosts_count;                                       \
        memcpy((to)->hosts.hosts, (from)->hosts.hosts,                                             \
               (to)->hosts.hosts_count * sizeof(lun_host));                                        \
        (to)->reservations.generation = (from)->reservations.generation;                           \
        (to)->reservations.has_type = (from)->reservations.has_type;                               \
        (to)->reservations.type = (from)->reservations.type;                                       \
        (to)->reservations.has_aptpl = (from)->reservations.has_aptpl;                             \
        (to)->reservations.aptpl = (from)->reservations.aptpl;                                     \
        (to)->reservations.has_reserved_by = (from)->reservations.has_reserved_by;                 \
        memcpy((to)->reservations.reserved_by, (from)->reservations.reserved_by,                   \
               RESERVATION_NAME_SIZE);                                                             \
        (to)->reservations.has_reserved_port = (from)->reservations.has_reserved_port;             \
        (to)->reservations.reserved_port = (from)->reservations.reserved_port;                     \
        (to)->reservations.has_change = (from)->reservations.has_change;                           \
        (to)->reservations.change = (from)->reservations.change;                                   \
    } while (0)

void lun_shared_copy(lun_shared_state *to, const lun_shared_state *from) {
    memcpy(to, from,
           offsetof(lun_shared_state, reservations) + reservation_size(&from->reservations));
}

static bool decode_registration(pb_istream_t *stream, const pb_field_t *field, void **argument) {
    (void)field;
    reservation_state *state = *argument;
    if (state->registrations_count == RESERVATION_REGISTRATIONS_MAX)
        return false;
    copygate_iscsi_Registration *one = &state->registrations[state->registrations_count++];
    memset(one, 0, sizeof(*one));
    return pb_decode(stream, copygate_iscsi_Registration_fields, one);
}

bool lun_shared_decode(const uint8_t *data, size_t length, lun_shared_state *out) {
    copygate_iscsi_LunState wire = copygate_iscsi_LunState_init_zero;
    wire.reservations.registrations =
        (pb_callback_t){.funcs.decode = decode_registration, .arg = &out->reservations};
    memset(out, 0, offsetof(lun_shared_state, reservations.registrations));
    pb_istream_t stream = pb_istream_from_buffer(data, length);
    if (!pb_decode_ex(&stream, copygate_iscsi_LunState_fields, &wire, PB_DECODE_NOINIT))
        return false;
    COPY_LUN_FIELDS(out, &wire);
    return reservation_valid(&out->reservations);
}

static bool encode_registrations(pb_ostream_t *stream, const pb_field_t *field,
                                 void *const *argument) {
    const reservation_state *state = *argument;
    for (unsigned i = 0; i < state->registrations_count; i++) {
        if (!pb_encode_tag_for_field(stream, field) ||
            !pb_encode_submessage(stream, copygate_iscsi_Registration_fields,
                                  &state->registrations[i]))
            return false;
    }
    return true;
}

bool lun_shared_encode(const lun_shared_state *state, uint8_t *out, size_t size, size_t *length) {
    copygate_iscsi_LunState wire = copygate_iscsi_LunState_init_zero;
    COPY_LUN_FIELDS(&wire, state);
    wire.has_active_epoch = state->has_active_gateway;
    wire.has_resets = state->resets != 0;
    wire.has_hosts = true;
    wire.has_reservations = true;
    wire.reservations.registrations = (pb_callback_t){
        .funcs.encode = encode_registrations, .arg = (void *)(uintptr_t)&state->reservations};
    pb_ostream_t stream = pb_ostream_from_buffer(out, size);
    bool fits = pb_encode(&stream, copygate_iscsi_LunState_fields, &wire);
    *length = stream.bytes_written;
    return fits;
}
