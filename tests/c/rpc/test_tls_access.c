// SPDX-License-Identifier: BSD-3-Clause
//
// Who may connect to whom: certificates, plain connections, renewal and the server's hooks.
#include "tls_fixture.h"

static void reconnect(void) {
    cg_channel_disconnect(t.channel, -ECONNRESET);
}

// ---- Certificates

static void both_ends_learn_the_others_subject(void **state) {
    (void)state;
    assert_int_equal(cg_channel_server_credential(t.channel), 0);
    assert_works();
    assert_int_equal(t.caller.kind, CG_CALLER_TLS);
    assert_string_equal(t.caller.principal.name, "alice");
    assert_int_equal(t.caller.principal.credential_id, 0xa1);
    assert_int_equal(t.caller.principal.roles, CG_ROLE_CLIENT);
    assert_contains(t.caller.address, "127.0.0.1:");
    assert_int_equal(cg_channel_server_credential(t.channel), 0xf0000000000000c5);
    open_channel(t.node);
    assert_works();
    assert_int_equal(t.caller.principal.roles, CG_ROLE_MDS | CG_ROLE_CHUNKSERVER);
    assert_int_equal(t.refusals, 0);
}

static void caller_from_another_cluster_is_refused(void **state) {
    (void)state;
    struct pki other;
    pki_create(&other);
    reissue("user", &(struct pki_subject){"admin", {"admin"}, .signer = &other});
    assert_fails(-EACCES, "another cluster");
    assert_contains(t.reason, "the caller's certificate is from another cluster");
    assert_string_equal(t.refused.principal.name, "");
    // The refusal may also show as an error of sending.
    finish_echo(begin_echo(16 * MIB), -EACCES, "another cluster");
    assert_int_equal(t.admitted, 0);
    pki_destroy(&other);
}

static void caller_outside_its_validity_is_refused(void **state) {
    (void)state;
    reissue("user", &(struct pki_subject){"alice", {"client"}, .shift_days = -2});
    assert_fails(-EACCES, "this identity's certificate expired on");
    RUN_UNTIL(t.refusals == 1);
    assert_contains(t.reason, "the caller's certificate expired on");
    assert_string_equal(t.refused.principal.name, "alice");
    assert_int_equal(t.refused.principal.roles, 0);
    reissue("user", &(struct pki_subject){"alice", {"client"}, .shift_days = 2});
    assert_fails(-EACCES, "check the clocks");
    RUN_UNTIL(t.refusals == 2);
    assert_int_equal(t.admitted, 0);
}

static void assert_library_client_is_refused(const char *priority, const char *reason) {
    gnutls_session_t session;
    gnutls_certificate_credentials_t empty;
    unsigned refusals = t.refusals;
    int fd = connect_raw("", 0);
    assert_int_equal(fcntl(fd, F_SETFL, O_NONBLOCK), 0);
    PKI_OK(gnutls_certificate_allocate_credentials(&empty));
    PKI_OK(gnutls_init(&session, GNUTLS_CLIENT | GNUTLS_NONBLOCK | GNUTLS_NO_SIGNAL));
    PKI_OK(gnutls_priority_set_direct(session, priority, NULL));
    PKI_OK(gnutls_credentials_set(session, GNUTLS_CRD_CERTIFICATE, empty));
    gnutls_transport_set_int(session, fd);
    RUN_UNTIL(gnutls_handshake(session) != GNUTLS_E_AGAIN);
    RUN_UNTIL(is_closed(fd));
    assert_int_equal(t.refusals, refusals + 1);
    assert_contains(t.reason, reason);
    assert_int_equal(t.admitted, 0);
    gnutls_deinit(session);
    gnutls_certificate_free_credentials(empty);
    close(fd);
}

static void caller_without_certificate_or_tls_1_3_is_refused(void **state) {
    (void)state;
    assert_library_client_is_refused("NORMAL", "sent no certificate");
    assert_library_client_is_refused("NORMAL:-VERS-TLS1.3", "TLS 1.3 protocol");
}

// allow-plain is `any` throughout: a certificate error must not lead to the fallback.
static void server_with_a_wrong_certificate_is_refused(void **state) {
    (void)state;
    static const char NAME[] = "chunkserver.copygate.internal";
    struct pki other;
    pki_create(&other);
    const struct {
        struct pki_subject subject;
        const char *reason;
    } cases[] = {
        {{"node", {"chunkserver"}, NAME, .signer = &other}, "another cluster"},
        {{"node", {"chunkserver"}, NAME, .shift_days = -2}, "server's certificate expired"},
        {{"node", {"mds"}, "mds.copygate.internal"}, "does not have the role chunkserver"},
        {{"node", {"chunkserver"}, "elsewhere.example"}, "does not have the role"},
        {{"node", {"gateway"}, NAME}, "does not have the role"},
        {{NAME, {"client"}}, "does not have the role"},
        {{"admin", {"admin"}}, "does not have the role"},
    };
    pki_write(&t.pki, "node", "allow-plain", "any\n");
    pki_write(&t.pki, "user", "allow-plain", "any\n");
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        reissue("node", &cases[i].subject);
        assert_fails(-EKEYREJECTED, cases[i].reason);
    }
    assert_int_equal(t.admitted, 0);
    open_channel_with(&(struct cg_channel_options){
        .identity = t.user, .server_roles = CG_ROLE_CHUNKSERVER | CG_ROLE_ADMIN});
    assert_works();
    pki_destroy(&other);
}

static void channel_with_identity_needs_server_roles(void **state) {
    (void)state;
    struct cg_channel *channel;
    struct cg_channel_options options = {.identity = t.user};
    assert_int_equal(cg_channel_create(t.reactor, &t.endpoint, &options, &channel), -EINVAL);
}

static void renewal_applies_to_new_connections_only(void **state) {
    (void)state;
    assert_works();
    struct pki_subject node = PKI_NODE;
    node.credential_id = "00000000000000c6";
    pki_issue(&t.pki, "node", &node);
    reissue("user", &(struct pki_subject){"alice", {"client"}, NULL, "00000000000000a2"});
    struct cg_principal principal;
    cg_identity_principal(t.user, &principal);
    cg_identity_principal(t.node, &principal);
    assert_works();
    assert_int_equal(t.caller.principal.credential_id, 0xa1);
    reconnect();
    assert_works();
    assert_int_equal(t.caller.principal.credential_id, 0xa2);
    assert_int_equal(cg_channel_server_credential(t.channel), 0xc6);

    change_file("node", "identity.pem", "damaged");
    reconnect();
    assert_works();
    assert_int_equal(cg_channel_server_credential(t.channel), 0xc6);
}

// ---- Plain connections

static void plain_caller_is_told_that_it_needs_an_identity(void **state) {
    (void)state;
    open_channel(NULL);
    struct echo *first = begin_echo(100);
    struct echo *second = begin_echo(100);
    finish_echo(first, -EREMOTEIO, "copygate join");
    finish_echo(second, -ECONNRESET, "");
    finish_echo(begin_echo(8 * MIB), -EREMOTEIO, "requires TLS");
    assert_int_equal(t.refusals, 2);
    assert_int_equal(t.refused.kind, CG_CALLER_PLAIN);
    assert_int_equal(t.handled + t.admitted, 0);
}

static void health_is_answered_without_tls(void **state) {
    (void)state;
    static const char REQUEST[] = "GET /health HTTP/1.1\r\n\r\n";
    char reply[256] = "";
    int fd = connect_raw(REQUEST, strlen(REQUEST));
    RUN_UNTIL(recv(fd, reply, sizeof(reply) - 1, MSG_DONTWAIT) > 0);
    assert_contains(reply, "200 OK");
    RUN_UNTIL(is_closed(fd));
    assert_int_equal(t.refusals, 0);
    close(fd);
}

static void allow_plain_decides_roles_and_closes_connections(void **state) {
    (void)state;
    open_channel(NULL);
    change_file("node", "allow-plain", "any\n");
    assert_works();
    assert_int_equal(t.caller.kind, CG_CALLER_PLAIN);
    assert_int_equal(t.caller.principal.roles, CG_ROLES_ALL);
    idle(3 * CG_NS_PER_S);
    assert_int_equal(cg_channel_generation(t.channel), 1);

    pki_write(&t.pki, "node", "allow-plain", "10.0.0.0/8\n127.0.0.0/24\n");
    RUN_UNTIL(cg_channel_generation(t.channel) == 2);
    assert_works();
    assert_int_equal(t.caller.principal.roles, CG_ROLE_GATEWAY);

    pki_write(&t.pki, "node", "allow-plain", "10.0.0.0/8\n");
    RUN_UNTIL(cg_channel_generation(t.channel) == 3);
    assert_fails(-EREMOTEIO, "requires TLS");
}

static void caller_falls_back_only_while_any_is_allowed(void **state) {
    (void)state;
    start_server(NULL, 0);
    assert_fails(-EPROTONOSUPPORT, "does not speak TLS");
    change_file("user", "allow-plain", "127.0.0.0/8\n");
    assert_fails(-EPROTONOSUPPORT, "does not speak TLS");
    change_file("user", "allow-plain", "any\n");
    assert_works();
    assert_int_equal(t.caller.kind, CG_CALLER_PLAIN);

    pki_write(&t.pki, "node", "allow-plain", "any\n");
    start_server(t.node, 0);
    idle(CG_NS_PER_S);
    assert_works();
    assert_int_equal(t.caller.kind, CG_CALLER_TLS);
}

static void silent_server_is_no_reason_to_fall_back(void **state) {
    (void)state;
    change_file("user", "allow-plain", "any\n");
    int fd = listen_raw(&t.endpoint);
    open_channel(t.user);
    assert_fails(-EHOSTUNREACH, "did not complete the TLS handshake");
    close(fd);
}

static void listen_beside(void) {
    char address[CG_ENDPOINT_TEXT_MAX];
    cg_endpoint_format(&t.endpoint, address, sizeof(address));
    cg_endpoint_beside(address, &t.endpoint);
    assert_int_equal(cg_server_listen(t.server, &t.endpoint, NULL), 0);
}

static void unix_sockets_are_plain_and_have_every_role(void **state) {
    (void)state;
    listen_beside();
    open_channel(t.user);
    assert_works();
    assert_int_equal(t.caller.kind, CG_CALLER_LOCAL);
    assert_int_equal(t.caller.principal.roles, CG_ROLES_ALL);
}

static void abstract_socket_gives_other_users_no_role(void **state) {
    (void)state;
    const uid_t nobody = 65534;
    struct cg_endpoint tcp = t.endpoint;
    listen_beside();
    struct cg_endpoint beside = t.endpoint;
    open_channel(NULL);
    if (geteuid() != 0 || syscall(SYS_setresuid, -1, nobody, -1) != 0) {
        skip();
    }
    struct echo *echo = begin_echo(100);
    cg_channel_flush(t.channel); // connects
    assert_int_equal(syscall(SYS_setresuid, -1, 0, -1), 0);
    finish_echo(echo, -EREMOTEIO, "requires TLS");

    t.endpoint = tcp;
    open_channel_with(&(struct cg_channel_options){
        .identity = t.user, .server_roles = CG_ROLE_CHUNKSERVER, .beside = &beside});
    assert_int_equal(syscall(SYS_setresuid, -1, nobody, -1), 0);
    echo = begin_echo(100);
    cg_channel_flush(t.channel);
    assert_int_equal(syscall(SYS_setresuid, -1, 0, -1), 0);
    finish_echo(echo, 0, "");
    assert_int_equal(t.caller.kind, CG_CALLER_TLS);
}

// ---- Hooks

static void admit_refuses_a_connection_with_its_reason(void **state) {
    (void)state;
    t.admit_answer = "the user is disabled";
    assert_fails(-EREMOTEIO, "the user is disabled");
    assert_string_equal(t.reason, "the user is disabled");
    assert_string_equal(t.refused.principal.name, "alice");
    RUN_UNTIL(cg_channel_generation(t.channel) == 2);
    t.admit_answer = NULL;
    assert_works();
}

static void authorize_refuses_one_request(void **state) {
    (void)state;
    t.authorize_answer = "not this volume";
    assert_fails(-EREMOTEIO, "not this volume");
    t.authorize_answer = NULL;
    assert_works();
    assert_int_equal(t.admitted, 1);
}

static bool has_name(void *name, const struct cg_caller *caller) {
    return strcmp(caller->principal.name, name) == 0;
}

static void closed_connection_keeps_its_state_until_the_last_reply(void **state) {
    (void)state;
    t.hold = true;
    struct echo *held = begin_echo(100);
    RUN_UNTIL(t.held != NULL);
    struct echo *late = begin_echo(100);
    cg_channel_flush(t.channel);
    assert_int_equal(cg_server_close_if(t.server, has_name, (char[]){"bob"}), 0);
    assert_int_equal(cg_server_close_if(t.server, has_name, (char[]){"alice"}), 1);
    finish_echo(held, -ECONNRESET, "");
    finish_echo(late, -ECONNRESET, "");
    assert_int_equal(t.handled, 1);
    assert_int_equal(t.states_freed, 0);
    assert_non_null(cg_server_caller(t.held)->state);
    answer(t.held);
    assert_int_equal(t.states_freed, 1);
}

static void greet(void *greeting) {
    *(struct echo **)greeting = begin_echo(7);
}

static void calls_of_the_connected_hook_are_sent_first(void **state) {
    (void)state;
    struct echo *greeting = NULL;
    open_channel_with(&(struct cg_channel_options){.identity = t.user,
                                                   .server_roles = CG_ROLE_CHUNKSERVER,
                                                   .connected = greet,
                                                   .connected_context = &greeting});
    for (unsigned connection = 1; connection <= 2; connection++) {
        assert_works();
        finish_echo(greeting, 0, "");
        assert_int_equal(cg_channel_generation(t.channel), connection);
        reconnect();
    }
    const uint32_t expected[] = {7, 5000, 7, 5000};
    assert_memory_equal(t.lengths, expected, sizeof(expected));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        WITH(both_ends_learn_the_others_subject),
        WITH(caller_from_another_cluster_is_refused),
        WITH(caller_outside_its_validity_is_refused),
        WITH(caller_without_certificate_or_tls_1_3_is_refused),
        WITH(server_with_a_wrong_certificate_is_refused),
        WITH(channel_with_identity_needs_server_roles),
        WITH(renewal_applies_to_new_connections_only),
        WITH(plain_caller_is_told_that_it_needs_an_identity),
        WITH(health_is_answered_without_tls),
        WITH(allow_plain_decides_roles_and_closes_connections),
        WITH(caller_falls_back_only_while_any_is_allowed),
        WITH(silent_server_is_no_reason_to_fall_back),
        WITH(unix_sockets_are_plain_and_have_every_role),
        WITH(abstract_socket_gives_other_users_no_role),
        WITH(admit_refuses_a_connection_with_its_reason),
        WITH(authorize_refuses_one_request),
        WITH(closed_connection_keeps_its_state_until_the_last_reply),
        WITH(calls_of_the_connected_hook_are_sent_first),
    };
    return cmocka_run_group_tests_name("TLS access", tests, NULL, NULL);
}
