// SPDX-License-Identifier: BSD-3-Clause
//
// Finding and loading identity directories, and the rules of allow-plain.
#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <unistd.h>

#include <cmocka.h>

#include "pki.h"
#include "rpc/allow_plain.h"
#include "rpc/endpoint.h"

static struct pki pki;

static int set_up(void **state) {
    (void)state;
    pki_create(&pki);
    unsetenv(CG_IDENTITY_VARIABLE);
    return chdir(pki.root);
}

static int tear_down(void **state) {
    (void)state;
    pki_destroy(&pki);
    return 0;
}

// `expected` is relative to pki.root; NULL: no identity.
static void assert_finds(const char *named, const char *expected) {
    struct cg_identity *identity;
    char error[CG_IDENTITY_ERROR_SIZE];
    assert_int_equal(cg_identity_open(named, &identity, error), 0);
    if (expected == NULL) {
        assert_null(identity);
    } else {
        assert_string_equal(cg_identity_directory(identity), pki_path(&pki, expected, ""));
    }
    cg_identity_close(identity);
}

static void name_precedes_variable_and_default_directories(void **state) {
    (void)state;
    const char *parents[] = {".config", ".config/copygate", "xdg", "xdg/copygate"};
    for (int i = 0; i < 4; i++) {
        assert_int_equal(mkdir(parents[i], 0700), 0);
    }
    const char *all[] = {".config/copygate/identity", "xdg/copygate/identity", "variable", "named"};
    for (int i = 0; i < 4; i++) {
        pki_issue(&pki, all[i], &PKI_ALICE);
    }
    unsetenv("XDG_CONFIG_HOME");
    setenv("HOME", pki.root, 1);
    assert_finds(NULL, all[0]);
    setenv("XDG_CONFIG_HOME", pki_path(&pki, "xdg", ""), 1);
    assert_finds("", all[1]);
    setenv(CG_IDENTITY_VARIABLE, "variable", 1);
    assert_finds(NULL, "variable");
    assert_finds("none", NULL);
    setenv(CG_IDENTITY_VARIABLE, "none", 1);
    assert_finds(NULL, NULL);
    assert_finds("named", "named");
}

static void assert_unusable(int status, const char *reason) {
    struct cg_identity *identity;
    char error[CG_IDENTITY_ERROR_SIZE];
    assert_int_equal(cg_identity_open("user", &identity, error), status);
    assert_null(identity);
    if (strstr(error, "identity in user: ") == NULL || strstr(error, reason) == NULL) {
        fail_msg("unexpected error: %s", error);
    }
    pki_issue(&pki, "user", &PKI_ALICE);
}

static void read_pem(const char *path, char out[4096]) {
    FILE *file = fopen(path, "re");
    out[fread(out, 1, 4095, file)] = '\0';
    fclose(file);
}

static void unusable_directory_is_an_error(void **state) {
    (void)state;
    assert_unusable(-ENOENT, "cannot read identity.pem");
    unlink("user/ca-cert.pem");
    assert_unusable(-ENOENT, "cannot read ca-cert.pem");
    pki_write(&pki, "user", "ca-cert.pem", "");
    assert_unusable(-EINVAL, "ca-cert.pem is invalid");
    pki_write(&pki, "user", "identity.pem", "");
    assert_unusable(-EINVAL, "a certificate and its key");
    assert_int_equal(truncate("user/identity.pem", 1 << 20), 0);
    assert_unusable(-EFBIG, "identity.pem");

    char own[8192], other[4096];
    pki_issue(&pki, "other", &PKI_ALICE);
    read_pem("user/identity.pem", own);
    read_pem("other/identity.pem", other);
    strcpy(strstr(own, "-----BEGIN PRIVATE"), strstr(other, "-----BEGIN PRIVATE"));
    pki_write(&pki, "user", "identity.pem", own);
    assert_unusable(-EINVAL, "a certificate and its key");

    const char *ids[] = {"0000000000000000", "a1", "00000000000000A1", "00000000000000a11"};
    for (int i = 0; i < 4; i++) {
        pki_issue(&pki, "user", &(struct pki_subject){"alice", .credential_id = ids[i]});
        assert_unusable(-EINVAL, "credential ID");
    }
    assert_int_equal(mkdir("user/allow-plain", 0700), 0);
    assert_unusable(-EISDIR, "cannot read allow-plain");
}

static void allow_plain_matches_any_and_networks(void **state) {
    (void)state;
    static const struct {
        const char *text;
        const char *caller;
        enum cg_plain_rule rule;
    } cases[] = {
        {"", "10.0.0.1:1", CG_PLAIN_REFUSED},
        {"\n \n", "10.0.0.1:1", CG_PLAIN_REFUSED},
        {"10.0.0.0/8\n any\r\n", "10.0.0.1:1", CG_PLAIN_ANY},
        {"anyone\n# any\nany thing", "10.0.0.1:1", CG_PLAIN_REFUSED},
        {"10.0.0.0/24", "10.0.0.255:1", CG_PLAIN_NETWORK},
        {"10.0.0.0/24", "10.0.1.0:1", CG_PLAIN_REFUSED},
        {"10.0.0.128/25", "10.0.0.129:1", CG_PLAIN_NETWORK},
        {"10.0.0.128/25", "10.0.0.127:1", CG_PLAIN_REFUSED},
        {"10.0.0.1", "10.0.0.1:1", CG_PLAIN_NETWORK},
        {"10.0.0.1", "10.0.0.2:1", CG_PLAIN_REFUSED},
        {"0.0.0.0/0", "192.0.2.1:1", CG_PLAIN_NETWORK},
        {"0.0.0.0/0", "[fd00::1]:1", CG_PLAIN_REFUSED},
        {"10.0.0.0/24", "[::ffff:10.0.0.7]:1", CG_PLAIN_NETWORK},
        {"fd00::/9", "[fd7f::1]:1", CG_PLAIN_NETWORK},
        {"fd00::/9", "[fd80::1]:1", CG_PLAIN_REFUSED},
        {"10.0.0.1/\n10.0.0.1/33\n10.0.0.1/-1\n10.0.0.1/x\n/0", "10.0.0.1:1", CG_PLAIN_REFUSED},
        {"0.0.0.0/0\n::/0", "unix:/socket", CG_PLAIN_REFUSED},
    };
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct cg_endpoint caller;
        assert_int_equal(cg_endpoint_parse_literal(cases[i].caller, &caller), 0);
        if (cg_allow_plain_match(cases[i].text, &caller.address) != cases[i].rule) {
            fail_msg("wrong rule for %s in \"%s\"", cases[i].caller, cases[i].text);
        }
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(name_precedes_variable_and_default_directories, set_up,
                                        tear_down),
        cmocka_unit_test_setup_teardown(unusable_directory_is_an_error, set_up, tear_down),
        cmocka_unit_test(allow_plain_matches_any_and_networks),
    };
    return cmocka_run_group_tests_name("identities", tests, NULL, NULL);
}
