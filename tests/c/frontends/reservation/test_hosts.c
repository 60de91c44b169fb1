// SPDX-License-Identifier: GPL-2.0-only
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "copygate.h"
#include "frontends/tgt/scsi/shared_state.h"

static lun_shared_state state;
static lun_hosts *const hosts = &state.hosts;

static int clear(void **unused) {
    (void)unused;
    memset(&state, 0, sizeof(state));
    return 0;
}

static void note(const char *name, uint32_t generation, copygate_iscsi_Host_Presence presence) {
    lun_host host = {.generation = generation, .presence = presence};
    snprintf(host.name, sizeof(host.name), "%s", name);
    hosts_merge(hosts, &host);
}

static enum hosts_verdict judge(const char *name, bool writes) {
    const lun_host *other;
    return hosts_judge(hosts, name, false, writes, &other);
}

static void returning_host_precedes_a_reader(void **unused) {
    (void)unused;
    note("a", 0, HOST_LOGGED_IN);
    hosts_claim(hosts, "a");
    assert_int_equal(judge("b", false), HOSTS_OCCUPIED);
    note("a", 1, HOST_MISSED);
    assert_int_equal(judge("b", false), HOSTS_AWAIT);
    note("a", 1, HOST_GONE);
    note("b", 1, HOST_LOGGED_IN);
    assert_int_equal(judge("b", false), HOSTS_ADMIT);
    assert_int_equal(judge("b", true), HOSTS_CLAIM);
    note("a", 1, HOST_LOGGED_IN);
    assert_int_equal(judge("b", false), HOSTS_OCCUPIED);
    assert_int_equal(judge("a", true), HOSTS_CLAIM); // the reader has a cache too
    hosts_claim(hosts, "a");
    assert_int_equal(judge("a", true), HOSTS_ADMIT);
    note("a", 2, HOST_LOGGED_OUT);
    assert_int_equal(judge("b", false), HOSTS_OUTDATED);
}

static void remaining_path_stays_outdated_after_a_logout(void **unused) {
    (void)unused;
    note("a", 0, HOST_LOGGED_IN);
    hosts->generation++;
    note("a", 0, HOST_LOGGED_OUT);
    note("a", 0, HOST_LOGGED_IN);
    assert_int_equal(judge("a", false), HOSTS_OUTDATED);
}

static void generation_from_before_a_restore_is_not_kept(void **unused) {
    (void)unused;
    note("a", 7, HOST_LOGGED_IN);
    hosts->generation++;
    assert_int_equal(judge("a", false), HOSTS_OUTDATED);
}

static void full_list_drops_a_host_that_is_gone_and_fits_the_state(void **unused) {
    (void)unused;
    char name[HOST_NAME_SIZE];
    for (unsigned i = 0; i <= HOSTS_MAX; i++) {
        snprintf(name, sizeof(name), "%0223u", i);
        note(name, 0, i == 5 ? HOST_GONE : HOST_LOGGED_IN);
    }
    assert_int_equal(hosts->hosts_count, HOSTS_MAX);
    assert_non_null(hosts_find(hosts, name));
    for (unsigned i = 0; i < HOSTS_MAX; i++)
        assert_int_equal(hosts->hosts[i].presence, HOST_LOGGED_IN);

    reservation_state *reservations = &state.reservations;
    while (reservations->registrations_count < RESERVATION_REGISTRATIONS_MAX) {
        unsigned i = reservations->registrations_count++;
        copygate_iscsi_Registration *one = &reservations->registrations[i];
        snprintf(one->initiator_port, sizeof(one->initiator_port), "%0255u", i);
        one->key = one->target_port = 65535;
    }
    static uint8_t bytes[CG_STATE_LIMIT];
    static lun_shared_state decoded;
    size_t length;
    assert_true(lun_shared_encode(&state, bytes, sizeof(bytes) - sizeof(state.groups), &length));
    assert_true(lun_shared_decode(bytes, length, &decoded));
    assert_true(hosts_equal(hosts, &decoded.hosts));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(returning_host_precedes_a_reader, clear),
        cmocka_unit_test_setup(remaining_path_stays_outdated_after_a_logout, clear),
        cmocka_unit_test_setup(generation_from_before_a_restore_is_not_kept, clear),
        cmocka_unit_test_setup(full_list_drops_a_host_that_is_gone_and_fits_the_state, clear),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
