// SPDX-License-Identifier: BSD-3-Clause
//
// Exhaustive, bounded search of one copyset with two voters and a grant (decision 109). It has its
// own model of raft, and shares no code with the product.
//
//     grant_model                  all scenarios, then all weakened variants
//     grant_model NAME [E T D]     one of them, with its shortest trace; optionally with other
//                                  bounds for entries, terms and delayed messages
//     grant_model --rules NAME ... the same, and each distinct use of a rule as a line of JSON, for
//                                  tests/unit/mds/test_grant_rules.py
//
// Exit status 0: every scenario holds, and every variant fails.
//
// Modelled: terms, votes, logs and configurations; entries that a leader sends before they are
// durable; crashes; leases; the MDS's record; lost, delayed and repeated requests and steps.
// A member may ask at any time, so failure detection can be arbitrarily wrong. A member that is
// down, frozen, cut off or destroyed takes no step. Every committed entry counts as an acknowledged
// write. Members without a vote are learners. An operator's force gives up the writes that the
// survivor lacks, and a new member C then takes the other one's place.
//
// Assumed: etcd is linearizable; a lease ends no later than the promise behind it; an election and
// an append are atomic; a request to the MDS does not outlive a restore, although an answer does.
// The MDS uses a configuration's index only to order reports. A request does not outlive a force
// either. The survivor does not lead, and a dismissed member is stopped before it takes a step.
// Not modelled: state copies, quiet groups, restored disks, time, several copysets, gateways.
#include <assert.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

typedef uint8_t u8;
enum { CLOSED = 3, OPEN = 4, MISSING = 5 }; // holders, besides the members 0 to 2
enum { FORGOTTEN = 8, LOG_MAX = 19, DELAYS_MAX = 2, STATES_MAX = 1 << 25 };

struct log {
    u8 count;
    u8 entry[LOG_MAX]; // term << 3 | voters; the voters are 0 unless it is a configuration
};
struct member {
    u8 term, durable, leads;
    u8 stands; // it is a candidate, and can still win `term`
    u8 commit; // of a leader, once an entry of its term is committed
    u8 backs;  // the leaders whose leases rest on this member's promise
    struct log log;
};
struct record {
    u8 voters, index; // the last committed configuration that a leader reported
    u8 holder, term;  // the grant
};
enum kind { NONE, REPORT, ASK, DEMOTE, PROMOTE_THIRD };
struct message {
    u8 kind, term, member, index, voters;
};
struct state {
    struct record record;
    u8 seen[3]; // in the MDS's memory, while the grant is missing: each member's first term
    u8 restored;
    u8 absent;  // the members that are dismissed, or not created yet
    u8 forcing; // the survivor of a force, as a set, until it has reported as leader
    struct message delayed[DELAYS_MAX]; // each can arrive at any time, repeatedly
    struct log acknowledged;
    struct member member[3];
};

enum weakness {
    SOUND,
    SECOND_HOLDER,
    ANSWER_FIRST,
    DEMOTE_ANY_TERM,
    UNCOMMITTED,
    SAME_TERM,
    TERM_DECREASES,
    LEARNER_ASKS,
    PLAIN_REMOVAL,
    FORCE_WHEN_LOST,
    NO_TRANSFER,
    UNDER_LEASE,
    PROMISE_FORGOTTEN,
    SOLE_LEASE_KEPT,
    BACKUP_HAS_GRANTS,
    REOPEN_BOTH,
    REOPEN_FIRST,
    REOPEN_ONE,
    THIRD_UNGUARDED,
    THIRD_BY_HOLDER,
    CLOSE_OVERRIDES,
    THIRD_ANY_TERM,
    THREE_RELEASE,
    FORCE_DISMISSES_NONE,
};
enum { LEASES = 1, RESTORE = 2, CONVERGES = 4, FROM_ONE = 8, FORCE = 16 };
static struct run {
    const char *name;
    int members, entries, terms, delays, features;
    enum weakness weak;
} run, runs[] = {
           {"failover", 2, 6, 5, 0, CONVERGES},
           {"one-delay", 2, 5, 4, 1, CONVERGES},
           {"two-delays", 2, 4, 4, 2, CONVERGES},
           {"from-one-replica", 2, 5, 4, 1, FROM_ONE | CONVERGES},
           {"leases", 2, 6, 5, 0, LEASES},
           {"leases-and-delay", 2, 4, 4, 1, LEASES},
           {"restore", 2, 5, 4, 0, RESTORE | CONVERGES},
           {"restore-and-delay", 2, 4, 4, 1, RESTORE | CONVERGES},
           // C is another disk of a machine, or a third machine. A move then removes a voter.
           {"move-and-grow", 3, 5, 4, 0, 0},
           {"move-and-delay", 3, 4, 4, 1, 0},
           {"move-and-leases", 3, 4, 3, 0, LEASES},
           {"move-and-restore", 3, 4, 3, 0, RESTORE},
           {"force", 3, 6, 5, 0, FORCE},
           {"force-and-delay", 3, 5, 4, 1, FORCE},

           {"second-holder", 2, 6, 5, 0, 0, SECOND_HOLDER},
           {"answer-before-store", 2, 6, 5, 0, 0, ANSWER_FIRST},
           {"demote-in-any-term", 2, 4, 4, 1, 0, DEMOTE_ANY_TERM},
           {"uncommitted-releases", 2, 6, 5, 0, 0, UNCOMMITTED},
           {"same-term-releases", 2, 6, 5, 0, 0, SAME_TERM},
           {"term-decreases", 2, 4, 4, 1, 0, TERM_DECREASES},
           {"learner-may-ask", 2, 5, 4, 0, FROM_ONE, LEARNER_ASKS},
           {"plain-removal", 2, 6, 5, 0, 0, PLAIN_REMOVAL},
           {"force-after-lost-disk", 2, 6, 5, 0, 0, FORCE_WHEN_LOST},
           {"no-transfer", 2, 6, 5, 0, CONVERGES, NO_TRANSFER},
           {"demote-under-lease", 2, 6, 5, 0, LEASES, UNDER_LEASE},
           {"restart-forgets-promise", 2, 6, 5, 0, LEASES, PROMISE_FORGOTTEN},
           {"sole-lease-kept", 2, 6, 5, 0, LEASES, SOLE_LEASE_KEPT},
           {"backup-has-grants", 2, 5, 4, 0, RESTORE, BACKUP_HAS_GRANTS},
           {"reopen-when-both-report", 2, 5, 4, 0, RESTORE, REOPEN_BOTH},
           {"reopen-at-first-report", 2, 5, 4, 0, RESTORE, REOPEN_FIRST},
           {"reopen-after-one-member", 2, 4, 4, 1, RESTORE, REOPEN_ONE},
           {"third-voter-unguarded", 3, 4, 3, 0, 0, THIRD_UNGUARDED},
           {"third-voter-by-holder", 3, 4, 3, 0, 0, THIRD_BY_HOLDER},
           {"close-overrides-holder", 3, 4, 3, 0, 0, CLOSE_OVERRIDES},
           {"promote-in-any-term", 3, 4, 4, 1, 0, THIRD_ANY_TERM},
           {"three-voters-release", 3, 5, 4, 0, 0, THREE_RELEASE},
           {"force-dismisses-nobody", 3, 5, 4, 0, FORCE, FORCE_DISMISSES_NONE},
       };

#define WEAK(name) (run.weak == (name))
#define EACH(i)    for (int i = 0; i < run.members; i++)
#define COUNT      __builtin_popcount

static const char *violation;
static void reach(const struct state *s, const char *how);
static struct {
    int actor, number;
    const char *what;
} step;

// ---- Logs

static int latest(const struct log *log, int end) {
    while (end > 0 && (log->entry[end - 1] & 7) == 0) {
        end--;
    }
    return end;
}
static int config_index(const struct member *m) {
    return latest(&m->log, m->log.count);
}
static int voters(const struct member *m) {
    return m->log.entry[config_index(m) - 1] & 7;
}
static int term_at(const struct log *log, int index) {
    return log->entry[index - 1] >> 3;
}
static bool is_majority(int some, int all) {
    return 2 * COUNT(some & all) > COUNT(all);
}
static void push(struct member *m, int config) {
    m->log.entry[m->log.count++] = m->term << 3 | config;
}

static int shared(const struct log *a, const struct log *b) {
    int n = 0;
    while (n < a->count && n < b->count && a->entry[n] == b->entry[n]) {
        n++;
    }
    return n;
}

static int stored(const struct member *m, const struct log *log) {
    int n = shared(&m->log, log);
    return n < m->durable ? n : m->durable;
}

static void cut(struct log *log, int count) {
    log->count = count;
    memset(log->entry + count, 0, LOG_MAX - count);
}

// ---- The MDS

// Only then may the status be healthy.
static bool is_open(const struct record *r) {
    return r->holder == OPEN && COUNT(r->voters) == 2;
}

enum rule { FOUND, TAKE, CLOSE, RELEASE, OPERATOR };
struct use {
    u8 rule, voters, member, term, seen[3];
    u8 holder_before, term_before, holder, holder_term, is_allowed;
};
enum { USES_MAX = 1 << 16 };
static bool prints_rules;

static void print_use(struct use use, struct record before, struct record after) {
    static const char *const rules[] = {"found", "take", "close", "release", "force"};
    static const char *const holders[] = {"A", "B", "C", "closed", "open", "missing"};
    static struct use printed[USES_MAX];
    static unsigned printed_count;
    if (!prints_rules) {
        return;
    }
    use.holder_before = before.holder, use.term_before = before.term;
    use.holder = after.holder, use.holder_term = after.term;
    uint32_t at = 0;
    for (size_t k = 0; k < sizeof(use); k++) {
        at = (at * 31 + ((u8 *)&use)[k]) % USES_MAX;
    }
    for (; printed[at].voters != 0; at = (at + 1) % USES_MAX) {
        if (memcmp(&printed[at], &use, sizeof(use)) == 0) {
            return;
        }
    }
    assert(use.voters != 0 && printed_count < USES_MAX - 1);
    printed[at] = use;
    printed_count++;
    printf("{\"rule\": \"%s\", \"voters\": %d, \"member\": \"%s\", \"term\": %d, "
           "\"seen\": [%d, %d, %d], \"allowed\": %d, \"before\": [\"%s\", %d], "
           "\"after\": [\"%s\", %d]}\n",
           rules[use.rule], use.voters, holders[use.member], use.term, use.seen[0], use.seen[1],
           use.seen[2], use.is_allowed, holders[before.holder], before.term, holders[after.holder],
           after.term);
}

// The grant rule. `holder` is the asker, or CLOSED.
static bool decide(struct record *r, int asker, int term, int holder) {
    const struct record before = *r;
    bool overrides = WEAK(SECOND_HOLDER) || (WEAK(CLOSE_OVERRIDES) && holder == CLOSED);
    bool is_allowed = (r->holder == OPEN || r->holder == holder || overrides) &&
                      (r->voters >> asker & 1 || WEAK(LEARNER_ASKS));
    if (is_allowed) {
        r->holder = holder;
        r->term = term > r->term || WEAK(TERM_DECREASES) ? term : r->term;
    }
    enum rule rule = holder == CLOSED ? CLOSE : TAKE;
    print_use((struct use){rule, r->voters, asker, term, .is_allowed = is_allowed}, before, *r);
    return is_allowed;
}

// A leader reports its committed configuration. This is the release rule.
static void observe(struct state *s, int term, int index, int config) {
    struct record *r = &s->record;
    const struct record before = *r;
    const struct use use = {RELEASE, config, 0, term, {s->seen[0], s->seen[1], s->seen[2]}};
    s->forcing = 0;
    if (index > r->index) {
        r->voters = config;
        r->index = index;
    }
    bool opens = term > r->term || (term == r->term && WEAK(SAME_TERM));
    if (r->holder == MISSING) {
        int earlier = 0;
        EACH(i) {
            earlier |= (s->seen[i] < term) << i;
        }
        opens =
            !(config & ~earlier) || WEAK(REOPEN_FIRST) || (config & earlier && WEAK(REOPEN_ONE));
    }
    if (opens && (COUNT(config) == 2 || (COUNT(config) == 3 && WEAK(THREE_RELEASE)))) {
        r->holder = OPEN;
        memset(s->seen, 0, sizeof(s->seen));
    }
    print_use(use, before, *r);
}

static void report(struct state *s, int i) {
    const struct member *m = &s->member[i];
    if (m->commit >= config_index(m)) {
        observe(s, m->term, config_index(m), voters(m));
    }
}

// ---- The raft core

static void follow(struct state *s, int i, int term) {
    if (s->member[i].leads) {
        EACH(j) { // its lease is over
            s->member[j].backs &= ~(1 << i);
            s->member[j].backs *= s->member[j].backs != FORGOTTEN;
        }
    }
    s->member[i].term = term;
    s->member[i].leads = s->member[i].stands = false;
    s->member[i].commit = 0;
}

static void force(struct state *s, int i) {
    follow(s, i, s->member[i].term + 1);
    push(&s->member[i], 1 << i);
}

static bool is_bound(const struct member *m) {
    return m->backs != 0 && m->backs < FORGOTTEN;
}

// One of two voters, leader or not, becomes the only one.
static bool demote(struct state *s, int i, int term) {
    const struct member *m = &s->member[i];
    if (COUNT(voters(m)) != 2 || !(voters(m) >> i & 1) ||
        (m->term != term && !WEAK(DEMOTE_ANY_TERM)) ||
        (is_bound(m) && !m->leads && !WEAK(UNDER_LEASE))) {
        return false;
    }
    force(s, i);
    return true;
}

// A leader that votes has handed over, which ends its lease. A sole voter need not wait.
static bool elect(struct state *s, int i, int quorum) {
    struct member *m = &s->member[i];
    int all = voters(m), term = 0;
    if (m->leads || !(quorum >> i & 1) || quorum & (~all | s->absent) ||
        !is_majority(quorum, all)) {
        return false;
    }
    EACH(j) {
        const struct member *v = &s->member[j];
        int newer = term_at(&v->log, v->log.count) - term_at(&m->log, m->log.count);
        if (!(quorum >> j & 1)) {
            continue;
        }
        if (newer > 0 || (newer == 0 && v->log.count > m->log.count) ||
            (is_bound(v) && v->backs & ~quorum && all != 1 << i)) {
            return false;
        }
        bool stands = j == i && v->stands;
        term = v->term - stands > term ? v->term - stands : term;
    }
    EACH(j) {
        if (quorum >> j & 1) {
            follow(s, j, term + 1);
            s->member[j].durable = s->member[j].log.count;
        }
    }
    m->leads = true;
    push(m, 0);
    return true;
}

// The follower stores one more entry. The leader may count it at any later time.
static bool append(struct state *s, int i, int j) {
    struct member *leader = &s->member[i], *f = &s->member[j];
    if (f->term > leader->term) {
        return false;
    }
    follow(s, j, leader->term);
    int same = shared(&leader->log, &f->log);
    if (same < leader->log.count) {
        f->log = leader->log;
        cut(&f->log, same + 1);
    }
    f->durable = f->log.count;
    f->backs = (f->backs & ~FORGOTTEN) | (run.features & LEASES) << i;
    return true;
}

static bool commit(struct state *s, int i) {
    struct member *m = &s->member[i];
    for (int index = m->log.count; index > m->commit && term_at(&m->log, index) == m->term;
         index--) {
        int have = 0, before = s->acknowledged.count;
        EACH(j) {
            have |= (stored(&s->member[j], &m->log) >= index) << j;
        }
        if (!is_majority(have, voters(m))) {
            continue;
        }
        if (shared(&m->log, &s->acknowledged) < (index < before ? index : before)) {
            violation = "an acknowledged write is lost";
        } else if (index > before) {
            s->acknowledged = m->log;
            cut(&s->acknowledged, index);
        }
        m->commit = index;
        return true;
    }
    return false;
}

static bool change(struct state *s, int i, int config) {
    struct member *m = &s->member[i];
    if (!m->leads || m->commit < config_index(m)) {
        return false;
    }
    push(m, config);
    return true;
}

static bool promote(struct state *s, int i, int j) {
    const struct member *m = &s->member[i];
    return shared(&m->log, &s->member[j].log) >= config_index(m) &&
           change(s, i, voters(m) | 1 << j);
}

// ---- Messages

static void send(const struct state *s, struct message message);

static void deliver(const struct state *s, struct message m) {
    struct state t = *s;
    if (m.kind == REPORT) {
        observe(&t, m.term, m.index, m.voters);
        reach(&t, "");
    } else if (m.kind == ASK && !s->forcing && decide(&t.record, m.member, m.term, m.member)) {
        reach(&t, ": granted, but the answer is lost");
        send(WEAK(ANSWER_FIRST) ? s : &t, (struct message){DEMOTE, m.term, m.member});
    } else if (m.kind == DEMOTE && demote(&t, m.member, m.term)) {
        reach(&t, ": it demotes the other voter");
    } else if (m.kind == PROMOTE_THIRD) {
        EACH(i) {
            int all = voters(&s->member[i]);
            bool named = s->member[i].term == m.term || WEAK(THIRD_ANY_TERM);
            t = *s;
            if (named && COUNT(all) == 2 && promote(&t, i, __builtin_ctz(~all))) {
                reach(&t, ": the leader promotes a third voter");
            }
        }
    }
}

static void send(const struct state *s, struct message message) {
    static const char *const how[] = {"", ": delayed", ": the request is delayed",
                                      ": granted, but the answer is delayed",
                                      ": the step is delayed"};
    deliver(s, message);
    struct state t = *s;
    if (run.delays > 0 && t.delayed[run.delays - 1].kind == NONE) {
        t.delayed[run.delays - 1] = message;
        reach(&t, how[message.kind]);
    }
}

// Drops the delayed messages that can have no effect any more, which makes room for others.
static void tidy(struct state *s) {
    for (int k = 0; k < run.delays; k++) {
        struct message *m = &s->delayed[k];
        const struct record *r = &s->record;
        bool leads = WEAK(THIRD_ANY_TERM);
        EACH(i) {
            leads |= s->member[i].leads && s->member[i].term == m->term;
        }
        if ((m->kind == REPORT && m->index <= r->index && m->term <= r->term) ||
            (m->kind == DEMOTE && s->member[m->member].term > m->term && !WEAK(DEMOTE_ANY_TERM)) ||
            (m->kind == PROMOTE_THIRD && !leads)) {
            *m = (struct message){0};
        }
    }
    int order = memcmp(&s->delayed[0], &s->delayed[1], sizeof(struct message));
    if (order <= 0) {
        struct message lower = order < 0 ? s->delayed[0] : (struct message){0};
        s->delayed[0] = s->delayed[1];
        s->delayed[1] = lower;
    }
}

// ---- Everything that can happen

#define STEP(text, n)      (t = *s, step.what = (text), step.number = (n), true)
#define TRY(text, n, done) (STEP(text, n) && (done) ? reach(&t, "") : (void)0)

static void leader_steps(const struct state *s, int i) {
    const struct member *m = &s->member[i];
    int index = config_index(m), all = voters(m);
    struct state t;
    TRY("commits", 0, commit(&t, i));
    if ((m->commit >= index || WEAK(UNCOMMITTED)) &&
        STEP("reports as leader of term %d", m->term)) {
        send(s, (struct message){REPORT, m->term, 0, index, all});
    }
    TRY("changes the learners", 0, change(&t, i, all));
    EACH(j) {
        if (j == i || s->absent >> j & 1) {
            continue;
        }
        TRY("replicates to %c", 'A' + j, append(&t, i, j));
        if (!(all >> j & 1) && (COUNT(all) == 1 || WEAK(THIRD_UNGUARDED))) {
            TRY("promotes %c", 'A' + j, promote(&t, i, j));
        }
        if (all >> j & 1 && (COUNT(all) == 3 || WEAK(PLAIN_REMOVAL))) {
            TRY("removes %c", 'A' + j, change(&t, i, all & ~(1 << j)));
        }
    }
    if (run.members == 3 && s->absent == 0 && COUNT(all) == 2 && m->commit >= index &&
        STEP("has the grant closed in term %d", m->term) &&
        decide(&t.record, i, m->term, WEAK(THIRD_BY_HOLDER) ? i : CLOSED)) {
        reach(&t, "");
        send(&t, (struct message){PROMOTE_THIRD, m->term});
    }
}

static bool restart(struct state *s, int i) {
    struct member *m = &s->member[i];
    follow(s, i, m->term);
    cut(&m->log, m->durable);
    m->backs |= m->backs != 0 && WEAK(PROMISE_FORGOTTEN) ? FORGOTTEN : 0;
    return true;
}

static void forget_requests(struct state *s) {
    for (int k = 0; k < run.delays; k++) {
        s->delayed[k] = s->delayed[k].kind > ASK ? s->delayed[k] : (struct message){0};
    }
}

// An operator chooses the survivor, whose last report had `term`.
static bool choose_survivor(struct state *s, int i, int term) {
    const struct record before = s->record;
    s->record = (struct record){1 << i, 0, i, term};
    print_use((struct use){OPERATOR, before.voters, i, term}, before, s->record);
    cut(&s->acknowledged, stored(&s->member[i], &s->acknowledged));
    s->forcing = 1 << i;
    s->absent = WEAK(FORCE_DISMISSES_NONE) ? 0 : 1 << !i;
    if (s->absent != 0) {
        s->member[!i] = (struct member){.term = 1, .log = {1, {1 << 3 | 1 << i}}};
    }
    forget_requests(s);
    return true;
}

static void member_steps(const struct state *s, int i) {
    const struct member *m = &s->member[i];
    struct state t;
    for (int term = 1; s->absent == 1 << 2 && !m->leads && term <= m->term; term++) {
        TRY("is chosen by an operator, after a report of term %d", term,
            choose_survivor(&t, i, term));
    }
    TRY("is forced", 0, s->forcing >> i & 1 && !m->leads && (force(&t, i), true));
    TRY("syncs an entry", 0, m->durable < m->log.count && ++t.member[i].durable);
    TRY("restarts", 0, (m->leads || m->durable < m->log.count || m->backs) && restart(&t, i));
    TRY("hears nothing for an election timeout", 0, m->backs && !(t.member[i].backs = 0));
    for (int quorum = 1; !m->leads && quorum < 1 << run.members; quorum++) {
        if (quorum >> i & 1 && !(quorum & ~voters(m))) {
            TRY("is elected with %d vote(s)", COUNT(quorum), elect(&t, i, quorum));
        }
    }
    if (COUNT(voters(m)) == 2 && voters(m) >> i & 1) {
        (void)STEP("asks in term %d", m->term);
        send(s, (struct message){ASK, m->term, i});
        if (WEAK(FORCE_WHEN_LOST) && s->record.voters >> i & 1 && !m->leads) {
            TRY("is forced, because the other disk is lost", 0, (force(&t, i), true));
        }
    }
    TRY("becomes a candidate", 0,
        !m->leads && !is_bound(m) && COUNT(voters(m)) == 2 && voters(m) >> i & 1 &&
            m->term == term_at(&m->log, m->log.count) && ++t.member[i].term &&
            ++t.member[i].stands);
    if (m->leads) {
        leader_steps(s, i);
    }
}

static struct state start(void) {
    u8 config = run.features & FROM_ONE ? 1 : 3;
    struct log log = {1, {1 << 3 | config}};
    struct state s = {.record = {config, 1, OPEN, 0}, .acknowledged = log};
    s.absent = run.features & FORCE ? 1 << 2 : 0;
    EACH(i) {
        s.member[i] =
            (struct member){.term = 1, .durable = 1, .leads = !i, .commit = !i, .log = log};
    }
    return s;
}

static void steps(const struct state *s) {
    static const char *const late[] = {
        "", "an old report of term %d arrives", "an old request of term %d arrives",
        "an old grant of term %d arrives", "an old step of term %d arrives"};
    struct state t;
    EACH(i) {
        step.actor = i;
        if (!(s->absent >> i & 1)) {
            member_steps(s, i);
        }
    }
    step.actor = 3;
    for (int k = 0; k < run.delays; k++) {
        if (s->delayed[k].kind != NONE && STEP(late[s->delayed[k].kind], s->delayed[k].term)) {
            deliver(s, s->delayed[k]);
        }
    }
    if (run.features & RESTORE && !s->restored && STEP("the oldest metadata is restored", 0)) {
        t.restored = true;
        t.record = start().record;
        t.record.holder = WEAK(BACKUP_HAS_GRANTS) ? OPEN : MISSING;
        EACH(i) { // later reports could only name higher terms, which would keep it shut longer
            t.seen[i] = s->member[i].term;
        }
        forget_requests(&t);
        reach(&t, "");
    }
    if (WEAK(REOPEN_BOTH) && s->record.holder == MISSING && STEP("both members report", 0)) {
        EACH(i) {
            report(&t, i);
        }
        t.record.holder = OPEN;
        reach(&t, "");
    }
}

// ---- Invariants. `commit` checks that no acknowledged write is lost.

static void check_reads(const struct state *s) {
    EACH(i) {
        const struct member *m = &s->member[i];
        if (m->commit == 0 || m->commit >= s->acknowledged.count) {
            continue;
        }
        int backing = 1 << i, first = m->commit;
        EACH(j) {
            backing |= (s->member[j].backs >> i & 1) << j;
        }
        while (first > 1 && term_at(&m->log, first) == m->term) {
            first--;
        }
        bool was_sole = (m->log.entry[latest(&m->log, first) - 1] & 7) == 1 << i;
        if (is_majority(backing, voters(m)) || (was_sole && WEAK(SOLE_LEASE_KEPT))) {
            violation = "a stale read is served under a lease";
        }
    }
}

// Each member that the record promises has every write, and could continue alone.
static void check_record(const struct state *s) {
    const struct record *r = &s->record;
    int promised = r->holder == OPEN ? r->voters : 1 << r->holder;
    EACH(i) {
        struct state t = *s;
        struct member *m = &t.member[i];
        m->backs = 0;
        if (!(promised >> i & 1)) {
            continue;
        }
        if (stored(m, &s->acknowledged) < s->acknowledged.count) {
            violation = "the record promises a member that lacks a write";
        } else if (voters(m) != 1 << i && !s->forcing &&
                   !(decide(&t.record, i, m->term, i) && demote(&t, i, m->term))) {
            violation = "the record promises a member that cannot continue alone";
        }
    }
}

// With both members up and no more faults, the copyset becomes healthy without a command.
static void check_convergence(const struct state *from) {
    struct state s = *from;
    int top = s.member[0].term > s.member[1].term ? s.member[0].term : s.member[1].term;
    EACH(j) {
        if (s.member[j].term < top) {
            follow(&s, j, top);
        }
    }
    for (int j = 0; j < 2 && !s.member[0].leads && !s.member[1].leads; j++) {
        elect(&s, j, voters(&s.member[j]));
    }
    while (s.member[0].log.count < LOG_MAX - 1 && s.member[1].log.count < LOG_MAX - 1) {
        int i = s.member[1].leads;
        struct member *leader = &s.member[i];
        if (!leader->leads) {
            break;
        }
        leader->durable = leader->log.count;
        while (append(&s, i, !i) && shared(&leader->log, &s.member[!i].log) < leader->log.count) {
        }
        commit(&s, i);
        report(&s, i);
        if (is_open(&s.record)) {
            return;
        }
        if (COUNT(s.record.voters) == 1 ? !promote(&s, i, !i)
                                        : WEAK(NO_TRANSFER) || !elect(&s, !i, 3)) {
            break;
        }
    }
    violation = "the copyset does not become healthy";
}

// ---- Breadth-first search

static u8 *states;
static uint32_t *parents, *table, count, current, wanted;
static size_t size;
#define PRINTED UINT32_MAX

static size_t copy(struct state *s, u8 *packed, bool packs) {
    size_t at = 0;
    for (int i = -1; i < run.members; i++) {
        void *part = i < 0 ? (void *)s : &s->member[i];
        size_t length = (i < 0 ? sizeof(*s) - sizeof(s->member) : sizeof(struct member)) - LOG_MAX +
                        run.entries;
        memcpy(packs ? packed + at : part, packs ? part : packed + at, length);
        at += length;
    }
    return at;
}

static void reach(const struct state *s, const char *how) {
    EACH(i) {
        if (s->member[i].term > run.terms || s->member[i].log.count > run.entries) {
            return;
        }
    }
    struct state t = *s;
    uint64_t words[sizeof(t) / 8 + 1] = {0}, hash = 0;
    tidy(&t);
    size = copy(&t, (u8 *)words, true);
    if (wanted != 0) { // printing a trace
        if (wanted != PRINTED && memcmp(words, states + wanted * size, size) == 0) {
            printf("    %.2s", &"A B C \0"[2 * step.actor]);
            printf(step.what, step.number);
            puts(how);
            wanted = PRINTED;
        }
        return;
    }
    for (size_t k = 0; 8 * k < size; k++) {
        hash = (hash ^ words[k]) * 0x9e3779b97f4a7c15U;
        hash ^= hash >> 29;
    }
    for (; table[hash %= 2 * STATES_MAX] != 0; hash++) {
        if (memcmp(words, states + table[hash] * size, size) == 0) {
            return;
        }
    }
    if (count == STATES_MAX - 1) {
        fputs("too many states; lower the bounds\n", stderr);
        exit(2);
    }
    table[hash] = ++count;
    parents[count] = current;
    memcpy(states + count * size, words, size);
}

static struct state state_of(uint32_t number) {
    struct state s = {0};
    copy(&s, states + number * size, false);
    return s;
}

static void print_trace(uint32_t number) {
    if (parents[number] != 0) {
        print_trace(parents[number]);
        struct state before = state_of(parents[number]);
        wanted = number;
        steps(&before);
    }
}

// A variant must lose a write, serve a stale read or stay unhealthy. A wrong record is not enough.
static bool search(bool traces) {
    clock_t began = clock();
    violation = NULL;
    count = current = wanted = 0;
    table = calloc(2 * STATES_MAX, sizeof(*table));
    struct state first = start();
    print_use((struct use){FOUND, first.record.voters}, (struct record){.holder = MISSING},
              first.record);
    reach(&first, "");
    while (violation == NULL && current < count) {
        struct state s = state_of(++current);
        check_reads(&s);
        if (WEAK(SOUND)) {
            check_record(&s);
        }
        if (run.features & CONVERGES) {
            check_convergence(&s);
        }
        steps(&s);
    }
    bool is_expected = (violation == NULL) == WEAK(SOUND);
    printf("%-24s %d entries, %d terms, %d delayed %9u states %5.1f s  %s%s%s\n", run.name,
           run.entries, run.terms, run.delays, count, (double)(clock() - began) / CLOCKS_PER_SEC,
           violation ? "fails: " : "holds", violation ? violation : "",
           is_expected ? "" : "  UNEXPECTED");
    if (violation != NULL && (traces || !is_expected)) {
        print_trace(current);
    }
    fflush(stdout);
    free(table);
    return is_expected;
}

int main(int argc, char **argv) {
    states = malloc(STATES_MAX * sizeof(struct state));
    parents = malloc(STATES_MAX * sizeof(*parents));
    prints_rules = argc > 1 && strcmp(argv[1], "--rules") == 0;
    argc -= prints_rules, argv += prints_rules;
    int ran = 0, wrong = 0;
    for (size_t k = 0; k < sizeof(runs) / sizeof(*runs); k++) {
        run = runs[k];
        if (argc == 5) {
            run.entries = atoi(argv[2]), run.terms = atoi(argv[3]), run.delays = atoi(argv[4]);
        }
        bool fits = run.entries < 12 && run.terms < 30 && run.delays <= DELAYS_MAX;
        if (fits && (argc == 1 || strcmp(argv[1], run.name) == 0)) {
            ran++;
            wrong += !search(argc > 1);
        }
    }
    return ran == 0 ? 2 : wrong != 0;
}
