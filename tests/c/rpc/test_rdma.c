// SPDX-License-Identifier: BSD-3-Clause
//
// The move of a channel to RDMA, its fallback to TCP, and who is admitted, on simulated verbs.
// test_rpc.c runs the tests of ordinary calls on RDMA.
#include <sys/wait.h>

#include "base/bytes.h"
#include "base/reactor_internal.h"
#include "rpc/rdma_verbs.h"
#include "tls_fixture.h"
#include "verbs/verbs.h"

static struct cg_rdma *client_rdma;
static struct cg_rdma_counts client_counts, server_counts;
static unsigned connections; // that the channel has reported

// Skips idle time up to the next timer, so that hundreds of time-outs cost little.
static void hurry(void) {
    int events = cg_reactor_progress(t.reactor);
    assert_true(events >= 0);
    if (events == 0 && !simclock_packets_are_queued()) {
        uint64_t next_ns = cg_now_ns() + CG_NS_PER_S / 2;
        if (t.reactor->heap_count > 0 && t.reactor->heap[1]->deadline_ns < next_ns) {
            next_ns = t.reactor->heap[1]->deadline_ns;
        }
        uint64_t now_ns = cg_now_ns();
        simclock.now_ns += next_ns > now_ns ? next_ns - now_ns : 0;
    }
}

#undef RUN_UNTIL
#define RUN_UNTIL(condition) AWAIT_WITH(condition, hurry())

static void pass(uint64_t seconds) {
    uint64_t end = cg_now_ns() + seconds * CG_NS_PER_S;
    RUN_UNTIL(cg_now_ns() >= end);
}

static void on_connected(void *context) {
    (void)context;
    connections++;
}

static void stop(void) {
    cg_channel_destroy(t.channel);
    cg_server_destroy(t.server);
    cg_rdma_destroy(client_rdma);
    cg_rdma_destroy(t.server_rdma);
    t.channel = NULL;
    t.server = NULL;
    client_rdma = t.server_rdma = NULL;
    assert_int_equal(verbs.objects, 0);
    struct cg_rdma_report report;
    assert_false(cg_rdma_report(&client_counts, &report));
    assert_int_equal(report.rdma + report.tcp + server_counts.connections, 0);
    assert_int_equal(client_counts.pinned_bytes + server_counts.pinned_bytes, 0);
    verbs = (struct simulated_verbs){.seed = verbs.seed + 1};
}

static void open_rdma_channel(struct cg_identity *identity) {
    connections = 0;
    open_channel_with(&(struct cg_channel_options){.identity = identity,
                                                   .server_roles = CG_ROLE_CHUNKSERVER,
                                                   .connected = on_connected,
                                                   .rdma = client_rdma});
}

static void start(bool tls) {
    stop();
    setenv(CG_RDMA_VARIABLE, "on", 1);
    assert_int_equal(cg_rdma_create(t.reactor, &client_counts, &client_rdma, NULL, 0), 0);
    assert_int_equal(cg_rdma_create(t.reactor, &server_counts, &t.server_rdma, NULL, 0), 0);
    start_server(tls ? t.node : NULL, 0);
    open_rdma_channel(tls ? t.user : NULL);
}

static int set_up_rdma(void **state) {
    set_up(state);
    start(true);
    return 0;
}

static int tear_down_rdma(void **state) {
    stop();
    return tear_down(state);
}

static bool on_rdma(void) {
    return t.channel->stream.rdma != NULL;
}

static struct cg_rdma_report report(void) {
    struct cg_rdma_report out;
    assert_true(cg_rdma_report(&client_counts, &out));
    return out;
}

static void assert_moves(void) {
    assert_works();
    RUN_UNTIL(on_rdma());
    uint64_t before = server_counts.received_bytes;
    assert_works();
    assert_true(server_counts.received_bytes >= before + 5000);
    assert_int_equal(report().rdma, 1);
    assert_int_equal(report().tcp, 0);
}

static void assert_falls_back(const char *reason) {
    assert_works();
    RUN_UNTIL(strcmp(report().reason, reason) == 0);
    assert_works();
    assert_false(on_rdma());
    assert_int_equal(report().tcp, 1);
}

// ---- A steady load. A request's length tells its place in the order.

enum { DEPTH = 8, LENGTHS = 64 };

static struct {
    struct echo *calls[DEPTH];
    unsigned begun, arrived, failed, out_of_order;
} load;

static uint32_t length_of(unsigned number) {
    return 1 + number % LENGTHS * 601;
}

static void observe_order(const struct cg_server_request *request) {
    load.out_of_order += request->attachment_length != length_of(load.arrived++);
}

static void collect(struct echo **echo) {
    int status = (*echo)->call.status;
    if (status != 0) {
        assert_true(status == -ECONNRESET || status == -ETIMEDOUT);
        load.failed++;
    }
    if ((*echo)->call.one_way) {
        memcpy((*echo)->in.iov_base, (*echo)->out.iov_base, (*echo)->out.iov_len);
    }
    finish_echo(*echo, status, "");
    *echo = NULL;
}

// Replaces the calls that have ended. Returns whether any is under way.
static bool load_step(bool refill) {
    bool busy = false;
    for (unsigned i = 0; i < DEPTH; i++) {
        if (load.calls[i] != NULL && load.calls[i]->done) {
            collect(&load.calls[i]);
        }
        if (load.calls[i] == NULL && refill) {
            load.calls[i] = begin_echo(length_of(load.begun++));
            load.calls[i]->call.one_way = i % 2 == 1; // read only when it is sent
        }
        busy |= load.calls[i] != NULL;
    }
    hurry();
    return busy;
}

static void load_begin(void) {
    memset(&load, 0, sizeof(load));
    t.observe = observe_order;
}

static void load_end(void) {
    AWAIT_WITH(!load_step(false), (void)0);
}

static void move_under_load_keeps_every_call_in_order(void **state) {
    (void)state;
    for (unsigned round = 0; round < 20; round++) {
        start(round % 2 == 0);
        load_begin();
        while (!on_rdma()) {
            load_step(true);
            simclock.now_ns += CG_NS_PER_MS / 2; // a busy process sees no simulated time pass
        }
        for (unsigned more = load.begun + 100; load.begun < more;) {
            load_step(true);
        }
        load_end();
        RUN_UNTIL(load.arrived == load.begun);
        assert_int_equal(load.failed + load.out_of_order, 0);
        assert_int_equal(connections, 2);
        assert_int_equal(cg_channel_generation(t.channel), 2);
    }
}

// Returns whether the step was reached.
static bool run_with_fault(bool tls, unsigned *step, unsigned at) {
    start(tls);
    *step = at;
    load_begin();
    // Until the fault has struck, or RDMA has carried some calls.
    for (unsigned moved = 0; verbs.steps < at && moved < 6; moved += on_rdma()) {
        load_step(true);
        simclock.now_ns += 5 * CG_NS_PER_MS;
    }
    bool reached = verbs.steps >= at;
    load_step(true);
    load_end();
    *step = 0;
    if (verbs.silent) {
        pass(6);
        verbs.silent = false;
    }
    if (connections == 1) { // it has never moved
        RUN_UNTIL(load.arrived == load.begun);
        assert_int_equal(load.failed + load.out_of_order, 0);
    }
    // A fault just before the move may show only after it, in one more round of calls.
    t.observe = NULL;
    do {
        load.failed = 0;
        load_step(true);
        load_end();
        RUN_UNTIL(on_rdma() || t.channel->state == CHANNEL_IDLE);
    } while (load.failed > 0 || !on_rdma());
    return reached;
}

static void a_fault_at_any_step_loses_no_data_and_passes(void **state) {
    (void)state;
    for (unsigned variant = 0; variant < 4; variant++) {
        unsigned *step = variant < 2 ? &verbs.fail_at : &verbs.silent_at;
        unsigned at = 1;
        while (run_with_fault(variant % 2 == 1, step, at)) {
            at += variant < 2 ? 1 : 5; // silence begins at the next transfer anyway
        }
        assert_true(at > 2 * CG_RDMA_DEPTH + 30);
    }
}

// ---- Reasons for TCP

static void each_obstacle_is_named_and_rdma_follows_its_end(void **state) {
    (void)state;
    const struct {
        struct simulated_verbs obstacle;
        const char *reason;
    } cases[] = {
        {{.no_device = true}, "peer_no_device"},
        {{.memlock = 1}, "peer_memlock"},
        {{.memlock = CG_RDMA_PINNED_BYTES}, "memlock"},
        {{.cut = true}, "unreachable"},
        {{.mtu = 1024}, "mtu"},
    };
    for (unsigned i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        start(true);
        verbs = cases[i].obstacle;
        assert_falls_back(cases[i].reason);
        assert_int_equal(connections, 1);
        verbs.no_device = verbs.cut = false;
        verbs.memlock = verbs.mtu = 0;
        assert_moves();
    }
}

static void attempts_back_off_to_one_a_minute(void **state) {
    (void)state;
    verbs.no_device = true;
    assert_falls_back("peer_no_device");
    pass(70);
    uint64_t requests = stats().requests;
    pass(180);
    assert_int_equal(stats().requests - requests, 3);
}

static void server_without_rdma_is_asked_once_for_each_connection(void **state) {
    (void)state;
    struct cg_rdma *rdma = t.server_rdma;
    t.server_rdma = NULL;
    start_server(t.node, 0);
    t.server_rdma = rdma;
    assert_falls_back("peer_off");
    pass(70);
    assert_int_equal(stats().requests, 3);
    assert_int_equal(verbs.steps, 0);
    start_server(t.node, 0);
    RUN_UNTIL(t.channel->state == CHANNEL_IDLE);
    assert_moves();
}

static void slow_call_postpones_the_move_and_holds_others_only_briefly(void **state) {
    (void)state;
    assert_works();
    t.hold = true;
    struct echo *slow = begin_echo(100);
    RUN_UNTIL(t.held != NULL);
    t.hold = false;
    RUN_UNTIL(t.channel->held != NULL);
    struct echo *cancelled = begin_echo(100);
    cg_channel_cancel(t.channel, &cancelled->call);
    finish_echo(cancelled, -ECANCELED, "");
    assert_falls_back("busy");
    answer(t.held);
    finish_echo(slow, 0, "");
    assert_moves();
}

static void unread_one_way_call_postpones_the_move(void **state) {
    (void)state;
    assert_works();
    RUN_UNTIL(verbs.pinned > 0);
    t.server->options.inflight_max = 1;
    for (unsigned i = 0; i < 2; i++) { // the server holds the first, and does not read the second
        t.hold = true;
        struct echo *one_way = begin_echo(100);
        one_way->call.one_way = true;
        RUN_UNTIL(one_way->done && t.held != NULL);
        collect(&one_way);
    }
    RUN_UNTIL(on_rdma() || strcmp(report().reason, "busy") == 0);
    assert_false(on_rdma());
    t.hold = false;
    answer(t.held);
    assert_moves();
}

static void held_calls_end_with_their_channel(void **state) {
    (void)state;
    assert_works();
    RUN_UNTIL(t.channel->held != NULL);
    struct echo *held = begin_echo(100);
    cg_channel_destroy(t.channel);
    t.channel = NULL;
    finish_echo(held, -ECANCELED, "");
}

static void connections_and_pinned_memory_are_bounded(void **state) {
    (void)state;
    static struct cg_stream streams[CG_RDMA_CONNECTIONS_MAX];
    const uint8_t token[CG_RDMA_TOKEN_SIZE] = {0};
    struct rlimit files;
    getrlimit(RLIMIT_NOFILE, &files);
    files.rlim_cur = files.rlim_max;
    setrlimit(RLIMIT_NOFILE, &files);
    for (unsigned i = 0; i < CG_RDMA_CONNECTIONS_MAX; i++) {
        struct cg_endpoint local = t.endpoint;
        assert_int_equal(cg_rdma_accept(t.server_rdma, &local, token, &streams[i]), 0);
    }
    assert_falls_back("peer_limit");
    assert_int_equal(verbs.pinned, 544 * MIB); // as the manual states
    assert_int_equal(server_counts.pinned_bytes, verbs.pinned);
    for (unsigned i = 0; i < CG_RDMA_CONNECTIONS_MAX; i++) {
        streams[i].ops->close(&streams[i]);
    }
    assert_moves();
}

static void forked_child_opens_no_device(void **state) {
    (void)state;
    assert_moves();
    pid_t child = fork();
    if (child == 0) {
        struct cg_stream stream;
        _exit(cg_rdma_connect(client_rdma, &t.endpoint, (uint8_t[CG_RDMA_TOKEN_SIZE]){0}, &stream));
    }
    int status;
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, W_EXITCODE(CG_RDMA_FORKED, 0));
    assert_works();
}

// ---- Established connections

static void idle_connection_lasts_and_only_pings(void **state) {
    (void)state;
    assert_works();
    RUN_UNTIL(on_rdma()); // and no call follows, so the server has seen none on this connection
    pass(1);
    unsigned messages = verbs.messages;
    pass(120);
    assert_in_range(verbs.messages - messages, 2 * 11, 4 * 13); // a ping in 10 s, from either end
    assert_true(on_rdma());
    assert_works();
    assert_int_equal(connections, 2);
}

static void cut_of_an_idle_connection_frees_both_ends(void **state) {
    (void)state;
    for (int silent = 0; silent < 2; silent++) {
        start(true);
        assert_moves();
        *(silent ? &verbs.silent : &verbs.cut) = true;
        pass(silent ? 55 : 0);
        assert_true(on_rdma());
        pass(16);
        assert_int_equal(verbs.pinned, 0);
        assert_int_equal(stats().connections, 0);
        assert_falls_back("unreachable");
    }
}

static void tcp_follows_a_connection_that_its_owner_gave_up(void **state) {
    (void)state;
    assert_moves();
    verbs.silent = true;
    struct echo *lost = begin_echo(100);
    pass(1);
    cg_channel_disconnect(t.channel, -ECONNRESET);
    finish_echo(lost, -ECONNRESET, "");
    assert_falls_back("lost");
    verbs.silent = false;
    for (uint64_t backoff_s = 2; backoff_s <= 8; backoff_s *= 2) {
        assert_moves();
        uint64_t lost_ns = cg_now_ns();
        cg_channel_disconnect(t.channel, -ECONNRESET);
        assert_works();
        RUN_UNTIL(on_rdma());
        assert_true(cg_now_ns() - lost_ns >= backoff_s * CG_NS_PER_S);
    }
}

static void closing_delivers_what_was_written(void **state) {
    (void)state;
    for (unsigned round = 0; round < 100; round++) {
        start(false);
        assert_moves();
        unsigned handled = t.handled;
        t.hold = true;
        struct echo *last = begin_echo(round % 4 == 0 ? 200 << 10 : 100);
        last->call.one_way = true;
        cg_channel_flush(t.channel);
        cg_channel_disconnect(t.channel, -ECONNRESET);
        RUN_UNTIL(last->done);
        collect(&last);
        RUN_UNTIL(verbs.pinned == 0);
        assert_int_equal(t.handled, handled + 1);
        t.hold = false;
        answer(t.held);
    }
}

static void removed_device_is_released_and_its_successor_is_used(void **state) {
    (void)state;
    for (int in_use = 0; in_use < 2; in_use++) {
        assert_moves();
        if (!in_use) {
            cg_channel_disconnect(t.channel, -ECONNRESET);
            RUN_UNTIL(verbs.pinned == 0);
        }
        verbs.no_device = true;
        int witness = verbs_remove_device();
        assert_int_equal(read(witness, &(char){0}, 1), -1);
        pass(2);
        assert_int_equal(read(witness, &(char){0}, 1), 0);
        assert_int_equal(verbs.pinned, 0);
        assert_falls_back("peer_no_device");
        verbs.no_device = false;
    }
    assert_moves();
}

// ---- Admission

static uint8_t offer[CG_RDMA_OFFER_SIZE];

static void note_offer(struct cg_rpc_call *call) {
    if (call->status == 0) {
        memcpy(offer, call->reply, call->reply_length);
    }
    note_done(call);
}

// Asks as a caller of our own making would. Returns the call's status.
static int ask_for_offer(uint32_t version) {
    static const struct cg_rpc_method method = {CG_RDMA_SERVICE, "Offer"};
    uint8_t format[CG_RDMA_FORMAT_SIZE];
    cg_rdma_format(format);
    cg_put_u32(format, version);
    struct echo echo = {.call = {.method = &method,
                                 .request = format,
                                 .request_length = sizeof(format),
                                 .timeout_ns = 60 * CG_NS_PER_S,
                                 .done = note_offer}};
    cg_channel_call(t.channel, &echo.call);
    RUN_UNTIL(echo.done);
    return echo.call.status;
}

static void ignore_events(struct cg_watch *watch, uint32_t events) {
    (void)watch, (void)events;
}

static enum cg_rdma_reason take_offer(struct cg_stream *stream) {
    struct cg_endpoint server = t.endpoint;
    cg_endpoint_set_port(&server, (uint16_t)cg_get_u32(offer + 4));
    assert_int_equal(cg_rdma_connect(client_rdma, &server, offer + 8, stream), 0);
    stream->watch.ready = ignore_events;
    stream->ops->watch(stream, t.reactor, 0);
    RUN_UNTIL(cg_rdma_failure(stream) != 0 || client_counts.connections == 1);
    return cg_rdma_failure(stream);
}

static void caller_on_rdma_has_the_same_subject_and_is_admitted_again(void **state) {
    (void)state;
    assert_moves();
    assert_int_equal(t.admitted, 2);
    assert_int_equal(t.caller.kind, CG_CALLER_TLS);
    assert_string_equal(t.caller.principal.name, "alice");
    assert_int_equal(t.caller.principal.roles, CG_ROLE_CLIENT);
    assert_contains(t.caller.address, "127.0.0.1:");
    assert_int_equal(cg_channel_server_credential(t.channel), 0xf0000000000000c5);
    t.authorize_answer = "no ticket";
    assert_fails(-EREMOTEIO, "no ticket");
    assert_true(on_rdma());
}

static bool matches_all(void *context, const struct cg_caller *caller) {
    (void)context, (void)caller;
    return true;
}

static void revoked_caller_is_refused_on_rdma(void **state) {
    (void)state;
    assert_works();
    t.admit_answer = "the user is disabled";
    RUN_UNTIL(on_rdma());
    assert_fails(-EREMOTEIO, "disabled");
    t.admit_answer = NULL;
    RUN_UNTIL(!on_rdma());
    assert_moves();
    assert_int_equal(cg_server_close_if(t.server, matches_all, NULL), 1);
    RUN_UNTIL(verbs.pinned == 0);
}

static void caller_without_an_identity_gets_no_offer(void **state) {
    (void)state;
    open_rdma_channel(NULL);
    assert_fails(-EREMOTEIO, "requires TLS");
    pass(2);
    assert_int_equal(ask_for_offer(CG_RDMA_VERSION), -EREMOTEIO);
    pass(1);
    change_file("node", "allow-plain", "127.0.0.0/8\n");
    assert_falls_back("peer_plain");
    assert_int_equal(verbs.steps, 0);
}

static void plain_frames_on_rdma_are_refused_despite_allow_plain(void **state) {
    (void)state;
    change_file("node", "allow-plain", "any\n");
    open_channel(t.user);
    assert_int_equal(ask_for_offer(CG_RDMA_VERSION), 0);
    struct cg_stream stream;
    assert_int_equal(take_offer(&stream), 0);
    cg_channel_replace_stream(t.channel, &stream, NULL);
    assert_fails(-EREMOTEIO, "requires TLS");
}

static void offer_needs_the_format_and_the_token_and_expires(void **state) {
    (void)state;
    start(false);
    open_channel(NULL);
    assert_int_equal(ask_for_offer(CG_RDMA_VERSION + 1), 0);
    assert_int_equal(cg_get_u32(offer), CG_RDMA_OFF);
    assert_int_equal(ask_for_offer(CG_RDMA_VERSION), 0);
    struct cg_stream stream;
    const enum cg_rdma_reason results[] = {CG_RDMA_UNREACHABLE, 0};
    for (unsigned i = 0; i < 2; i++) {
        offer[CG_RDMA_OFFER_SIZE - 1] ^= 1;
        assert_int_equal(take_offer(&stream), results[i]);
        stream.ops->close(&stream);
    }
    RUN_UNTIL(verbs.pinned == 0);
    assert_int_equal(take_offer(&stream), CG_RDMA_UNREACHABLE); // it was used
    stream.ops->close(&stream);
    assert_int_equal(ask_for_offer(CG_RDMA_VERSION), 0);
    assert_int_equal(verbs.pinned, CG_RDMA_PINNED_BYTES);
    pass(6);
    assert_int_equal(verbs.pinned, 0);
    assert_int_equal(stats().connections, 1);
}

static void peer_that_invents_credits_loses_its_connection(void **state) {
    (void)state;
    assert_moves();
    struct cg_queue_pair *pair = (struct cg_queue_pair *)t.channel->stream.rdma; // its first field
    assert_int_equal(cg_queue_pair_send(pair, UINT16_MAX, 0, CG_RDMA_DATA_SLOTS + 1), 0);
    RUN_UNTIL(verbs.pinned == 0);
    assert_moves();
}

static void setting_takes_usual_spellings_and_refuses_others(void **state) {
    (void)state;
    const struct {
        const char *value;
        int result;
    } cases[] = {
        {"on", 1},           {" True\r", 1},          {"1", 1}, {"", 0}, {"OFF", 0}, {"no", 0},
        {"o", -ENOPROTOOPT}, {"on,off", -ENOPROTOOPT}};
    char error[128] = "";
    for (unsigned i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        setenv(CG_RDMA_VARIABLE, cases[i].value, 1);
        assert_int_equal(cg_rdma_setting(error, sizeof(error)), cases[i].result);
    }
    assert_contains(error, "on,off");
    unsetenv(CG_RDMA_VARIABLE);
    assert_int_equal(cg_rdma_setting(error, sizeof(error)), 0);
}

#undef WITH
#define WITH(test) cmocka_unit_test_setup_teardown(test, set_up_rdma, tear_down_rdma)

// Usage: test_rdma [PATTERN [SEED]]
int main(int argc, char **argv) {
    const struct CMUnitTest tests[] = {
        WITH(move_under_load_keeps_every_call_in_order),
        WITH(a_fault_at_any_step_loses_no_data_and_passes),
        WITH(each_obstacle_is_named_and_rdma_follows_its_end),
        WITH(attempts_back_off_to_one_a_minute),
        WITH(server_without_rdma_is_asked_once_for_each_connection),
        WITH(slow_call_postpones_the_move_and_holds_others_only_briefly),
        WITH(unread_one_way_call_postpones_the_move),
        WITH(held_calls_end_with_their_channel),
        WITH(connections_and_pinned_memory_are_bounded),
        WITH(forked_child_opens_no_device),
        WITH(idle_connection_lasts_and_only_pings),
        WITH(cut_of_an_idle_connection_frees_both_ends),
        WITH(tcp_follows_a_connection_that_its_owner_gave_up),
        WITH(closing_delivers_what_was_written),
        WITH(removed_device_is_released_and_its_successor_is_used),
        WITH(caller_on_rdma_has_the_same_subject_and_is_admitted_again),
        WITH(revoked_caller_is_refused_on_rdma),
        WITH(caller_without_an_identity_gets_no_offer),
        WITH(plain_frames_on_rdma_are_refused_despite_allow_plain),
        WITH(offer_needs_the_format_and_the_token_and_expires),
        WITH(peer_that_invents_credits_loses_its_connection),
        WITH(setting_takes_usual_spellings_and_refuses_others),
    };
    cmocka_set_test_filter(argc > 1 ? argv[1] : "*");
    verbs.seed = argc > 2 ? strtoull(argv[2], NULL, 10) : 0;
    return cmocka_run_group_tests_name("rpc on RDMA", tests, NULL, NULL);
}
