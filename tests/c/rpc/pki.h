// SPDX-License-Identifier: BSD-3-Clause
//
// Writes identity directories for tests. Include it after cmocka.h.
#ifndef TESTS_RPC_PKI_H
#define TESTS_RPC_PKI_H

#include <ftw.h>
#include <gnutls/x509.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>

#include "rpc/tls.h"

#define PKI_DAY_S  86400
#define PKI_OK(rc) assert_true((rc) >= 0)

// An authority, and a temporary directory for its identities.
struct pki {
    gnutls_x509_crt_t certificate;
    gnutls_x509_privkey_t key;
    char root[64];
};

struct pki_subject {
    const char *name;
    const char *roles[2];
    const char *dns_name;      // NULL: none
    const char *credential_id; // NULL: 00000000000000a1
    int shift_days;            // from a validity of yesterday until tomorrow
    const struct pki *signer;  // NULL: the authority in ca-cert.pem
};

static inline void pki_set_field(gnutls_x509_crt_t certificate, const char *oid, const char *text) {
    PKI_OK(gnutls_x509_crt_set_dn_by_oid(certificate, oid, 0, text, (unsigned)strlen(text)));
}

static inline gnutls_x509_crt_t pki_begin(gnutls_x509_privkey_t *key, const char *name,
                                          int first_day, int last_day) {
    gnutls_x509_crt_t certificate;
    PKI_OK(gnutls_x509_privkey_init(key));
    PKI_OK(gnutls_x509_privkey_generate(*key, GNUTLS_PK_ECDSA,
                                        GNUTLS_CURVE_TO_BITS(GNUTLS_ECC_CURVE_SECP256R1), 0));
    PKI_OK(gnutls_x509_crt_init(&certificate));
    PKI_OK(gnutls_x509_crt_set_version(certificate, 3));
    PKI_OK(gnutls_x509_crt_set_serial(certificate, "\x01", 1));
    PKI_OK(gnutls_x509_crt_set_key(certificate, *key));
    PKI_OK(gnutls_x509_crt_set_activation_time(certificate, time(NULL) + first_day * PKI_DAY_S));
    PKI_OK(gnutls_x509_crt_set_expiration_time(certificate, time(NULL) + last_day * PKI_DAY_S));
    pki_set_field(certificate, GNUTLS_OID_X520_COMMON_NAME, name);
    return certificate;
}

// All authorities have the same name, so only the signature distinguishes their certificates.
static inline void pki_create(struct pki *pki) {
    pki->certificate = pki_begin(&pki->key, "authority", -100, 100);
    PKI_OK(gnutls_x509_crt_set_basic_constraints(pki->certificate, 1, 0));
    PKI_OK(gnutls_x509_crt_set_key_usage(pki->certificate, GNUTLS_KEY_KEY_CERT_SIGN));
    PKI_OK(
        gnutls_x509_crt_sign2(pki->certificate, pki->certificate, pki->key, GNUTLS_DIG_SHA256, 0));
    strcpy(pki->root, "/tmp/copygate-pki-XXXXXX");
    assert_non_null(mkdtemp(pki->root));
}

static inline int pki_remove_entry(const char *path, const struct stat *st, int type,
                                   struct FTW *position) {
    (void)st, (void)type, (void)position;
    return remove(path);
}

static inline void pki_destroy(struct pki *pki) {
    gnutls_x509_crt_deinit(pki->certificate);
    gnutls_x509_privkey_deinit(pki->key);
    assert_int_equal(nftw(pki->root, pki_remove_entry, 8, FTW_DEPTH | FTW_PHYS), 0);
}

// The result is valid until the next call.
static inline const char *pki_path(const struct pki *pki, const char *directory, const char *file) {
    static char path[PATH_MAX];
    snprintf(path, sizeof(path), "%s/%s%s%s", pki->root, directory, *file ? "/" : "", file);
    return path;
}

static inline void pki_write(const struct pki *pki, const char *directory, const char *file,
                             const char *text) {
    FILE *out = fopen(pki_path(pki, directory, file), "we");
    assert_non_null(out);
    fputs(text, out);
    assert_int_equal(fclose(out), 0);
}

// Creates or replaces the identity in `directory`, which is relative to pki->root.
static inline void pki_issue(const struct pki *pki, const char *directory,
                             const struct pki_subject *subject) {
    gnutls_x509_privkey_t key;
    gnutls_x509_crt_t certificate =
        pki_begin(&key, subject->name, subject->shift_days - 1, subject->shift_days + 1);
    for (int i = 0; i < 2 && subject->roles[i] != NULL; i++) {
        pki_set_field(certificate, GNUTLS_OID_X520_ORGANIZATIONAL_UNIT_NAME, subject->roles[i]);
    }
    pki_set_field(certificate, "2.5.4.5",
                  subject->credential_id != NULL ? subject->credential_id : "00000000000000a1");
    if (subject->dns_name != NULL) {
        PKI_OK(gnutls_x509_crt_set_subject_alt_name(certificate, GNUTLS_SAN_DNSNAME,
                                                    subject->dns_name,
                                                    (unsigned)strlen(subject->dns_name), 0));
    }
    const struct pki *signer = subject->signer != NULL ? subject->signer : pki;
    PKI_OK(
        gnutls_x509_crt_sign2(certificate, signer->certificate, signer->key, GNUTLS_DIG_SHA256, 0));
    char text[4096];
    size_t size = sizeof(text);
    mkdir(pki_path(pki, directory, ""), 0700);
    PKI_OK(gnutls_x509_crt_export(pki->certificate, GNUTLS_X509_FMT_PEM, text, &size));
    pki_write(pki, directory, "ca-cert.pem", text);
    size = sizeof(text);
    PKI_OK(gnutls_x509_crt_export(certificate, GNUTLS_X509_FMT_PEM, text, &size));
    size = sizeof(text) - strlen(text);
    PKI_OK(gnutls_x509_privkey_export_pkcs8(key, GNUTLS_X509_FMT_PEM, NULL, GNUTLS_PKCS_PLAIN,
                                            text + strlen(text), &size));
    pki_write(pki, directory, "identity.pem", text);
    gnutls_x509_crt_deinit(certificate);
    gnutls_x509_privkey_deinit(key);
}

static inline struct cg_identity *pki_identity(const struct pki *pki, const char *directory,
                                               const struct pki_subject *subject) {
    struct cg_identity *identity;
    char error[CG_IDENTITY_ERROR_SIZE];
    pki_issue(pki, directory, subject);
    if (cg_identity_open(pki_path(pki, directory, ""), &identity, error) != 0) {
        fail_msg("%s", error);
    }
    return identity;
}

static const struct pki_subject PKI_NODE = {.name = "node1",
                                            .roles = {"mds", "chunkserver"},
                                            .dns_name = "chunkserver.copygate.internal",
                                            .credential_id = "f0000000000000c5"};
static const struct pki_subject PKI_ALICE = {.name = "alice", .roles = {"client"}};

#endif
