// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbd/tls.h"

#include <assert.h>
#include <gnutls/gnutls.h>
#include <gnutls/x509.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

// Appended to the system's defaults. Every key exchange that remains has forward secrecy.
#define VERSIONS      "-VERS-ALL:+VERS-TLS1.3:+VERS-TLS1.2"
#define X509_PRIORITY VERSIONS ":-RSA"
#define PSK_PRIORITY  VERSIONS ":-KX-ALL:+ECDHE-PSK"

#define HANDSHAKE_BYTES_MAX (48U << 10)

struct stored_key {
    char *user;
    gnutls_datum_t key;
};

struct nbd_tls_credentials {
    gnutls_priority_t priority;
    gnutls_certificate_credentials_t x509; // NULL with pre-shared keys
    gnutls_psk_server_credentials_t psk_server;
    gnutls_psk_client_credentials_t psk_client;
    struct stored_key *keys;
    size_t key_count;
};

struct nbd_tls {
    gnutls_session_t session;
    const struct nbd_tls_credentials *credentials;
    gnutls_typed_vdata_st expected[2]; // GnuTLS keeps the pointer
    char *server_name;
    char user[256];
    char error[320];
};

// ---- Credentials

static gnutls_datum_t datum_of(struct nbd_tls_bytes bytes) {
    return (gnutls_datum_t){(unsigned char *)(uintptr_t)bytes.data, (unsigned)bytes.length};
}

static const char *finish_loading(struct nbd_tls_credentials *credentials, const char *failure,
                                  const char *priority, struct nbd_tls_credentials **out) {
    if (failure == NULL && gnutls_priority_init2(&credentials->priority, priority, NULL,
                                                 GNUTLS_PRIORITY_INIT_DEF_APPEND) < 0) {
        credentials->priority = NULL;
        failure = "the system's GnuTLS configuration allows neither TLS 1.2 nor TLS 1.3";
    }
    if (failure != NULL) {
        nbd_tls_credentials_free(credentials);
        return failure;
    }
    *out = credentials;
    return NULL;
}

static const char *set_x509(gnutls_certificate_credentials_t x509,
                            const struct nbd_tls_x509 *files) {
    gnutls_datum_t authorities = datum_of(files->authorities);
    gnutls_datum_t revoked = datum_of(files->revoked);
    gnutls_datum_t certificate = datum_of(files->certificate);
    gnutls_datum_t key = datum_of(files->key);
    if (gnutls_certificate_set_x509_trust_mem(x509, &authorities, GNUTLS_X509_FMT_PEM) <= 0) {
        return "the authority's file contains no PEM certificate";
    }
    if (revoked.size > 0 &&
        gnutls_certificate_set_x509_crl_mem(x509, &revoked, GNUTLS_X509_FMT_PEM) <= 0) {
        return "the revocation list is not valid PEM";
    }
    int result = gnutls_certificate_set_x509_key_mem(x509, &certificate, &key, GNUTLS_X509_FMT_PEM);
    if (result == GNUTLS_E_CERTIFICATE_KEY_MISMATCH) {
        return "the private key does not belong to the certificate";
    }
    return result < 0 ? "the certificate or its private key is not valid, unencrypted PEM" : NULL;
}

const char *nbd_tls_load_x509(const struct nbd_tls_x509 *files, struct nbd_tls_credentials **out) {
    struct nbd_tls_credentials *credentials = calloc(1, sizeof(*credentials));
    if (credentials == NULL || gnutls_certificate_allocate_credentials(&credentials->x509) < 0) {
        free(credentials);
        return "out of memory";
    }
    return finish_loading(credentials, set_x509(credentials->x509, files), X509_PRIORITY, out);
}

static bool copy_key(gnutls_datum_t from, gnutls_datum_t *to) {
    to->data = gnutls_malloc(from.size);
    if (to->data == NULL) {
        return false;
    }
    memcpy(to->data, from.data, from.size);
    to->size = from.size;
    return true;
}

static int find_key(gnutls_session_t session, const char *user, gnutls_datum_t *key) {
    struct nbd_tls *tls = gnutls_session_get_ptr(session);
    snprintf(tls->user, sizeof(tls->user), "%s", user);
    for (size_t i = 0; i < tls->credentials->key_count; i++) {
        const struct stored_key *stored = &tls->credentials->keys[i];
        if (strcmp(stored->user, user) == 0) {
            return copy_key(stored->key, key) ? 0 : -1;
        }
    }
    return -1;
}

static bool set_keys(struct nbd_tls_credentials *credentials, const struct nbd_tls_key *keys,
                     size_t count) {
    credentials->keys = calloc(count, sizeof(*credentials->keys));
    if (credentials->keys == NULL) {
        return false;
    }
    credentials->key_count = count;
    for (size_t i = 0; i < count; i++) {
        struct stored_key *stored = &credentials->keys[i];
        stored->user = strdup(keys[i].user);
        if (stored->user == NULL || !copy_key(datum_of(keys[i].key), &stored->key)) {
            return false;
        }
    }
    if (gnutls_psk_allocate_server_credentials(&credentials->psk_server) < 0 ||
        gnutls_psk_allocate_client_credentials(&credentials->psk_client) < 0) {
        return false;
    }
    gnutls_psk_set_server_credentials_function(credentials->psk_server, find_key);
    return gnutls_psk_set_client_credentials(credentials->psk_client, credentials->keys[0].user,
                                             &credentials->keys[0].key, GNUTLS_PSK_KEY_RAW) == 0;
}

const char *nbd_tls_load_keys(const struct nbd_tls_key *keys, size_t count,
                              struct nbd_tls_credentials **out) {
    assert(count > 0);
    struct nbd_tls_credentials *credentials = calloc(1, sizeof(*credentials));
    if (credentials == NULL) {
        return "out of memory";
    }
    const char *failure = set_keys(credentials, keys, count) ? NULL : "out of memory";
    return finish_loading(credentials, failure, PSK_PRIORITY, out);
}

void nbd_tls_credentials_free(struct nbd_tls_credentials *credentials) {
    if (credentials == NULL) {
        return;
    }
    for (size_t i = 0; i < credentials->key_count; i++) {
        struct stored_key *stored = &credentials->keys[i];
        if (stored->key.data != NULL) {
            gnutls_memset(stored->key.data, 0, stored->key.size);
            gnutls_free(stored->key.data);
        }
        free(stored->user);
    }
    free(credentials->keys);
    if (credentials->priority != NULL) {
        gnutls_priority_deinit(credentials->priority);
    }
    if (credentials->x509 != NULL) {
        gnutls_certificate_free_credentials(credentials->x509);
    }
    if (credentials->psk_server != NULL) {
        gnutls_psk_free_server_credentials(credentials->psk_server);
    }
    if (credentials->psk_client != NULL) {
        gnutls_psk_free_client_credentials(credentials->psk_client);
    }
    free(credentials);
}

// ---- Sessions

static gnutls_typed_vdata_st expectation(gnutls_vdata_types_t type, const char *text) {
    return (gnutls_typed_vdata_st){.type = type, .data = (unsigned char *)(uintptr_t)text};
}

static int use_credentials(struct nbd_tls *tls) {
    const struct nbd_tls_credentials *credentials = tls->credentials;
    bool is_server = tls->server_name == NULL;
    if (credentials->x509 == NULL) {
        void *keys = is_server ? (void *)credentials->psk_server : (void *)credentials->psk_client;
        return gnutls_credentials_set(tls->session, GNUTLS_CRD_PSK, keys);
    }
    if (is_server) {
        gnutls_certificate_server_set_request(tls->session, GNUTLS_CERT_REQUIRE);
        // A client with another authority's certificate then sends it, and the refusal names it.
        gnutls_certificate_send_x509_rdn_sequence(tls->session, 1);
        tls->expected[0] = expectation(GNUTLS_DT_KEY_PURPOSE_OID, GNUTLS_KP_TLS_WWW_CLIENT);
    } else {
        tls->expected[0] = expectation(GNUTLS_DT_KEY_PURPOSE_OID, GNUTLS_KP_TLS_WWW_SERVER);
        tls->expected[1] = expectation(GNUTLS_DT_DNS_HOSTNAME, tls->server_name);
    }
    gnutls_session_set_verify_cert2(tls->session, tls->expected, is_server ? 1 : 2, 0);
    return gnutls_credentials_set(tls->session, GNUTLS_CRD_CERTIFICATE, credentials->x509);
}

struct nbd_tls *nbd_tls_create(const struct nbd_tls_credentials *credentials, int fd,
                               const char *server_name) {
    unsigned flags = (server_name == NULL ? GNUTLS_SERVER : GNUTLS_CLIENT) | GNUTLS_NONBLOCK |
                     GNUTLS_NO_SIGNAL | GNUTLS_NO_TICKETS;
    struct nbd_tls *tls = calloc(1, sizeof(*tls));
    if (tls == NULL || gnutls_init(&tls->session, flags) < 0) {
        free(tls);
        return NULL;
    }
    tls->credentials = credentials;
    if ((server_name != NULL && (tls->server_name = strdup(server_name)) == NULL) ||
        gnutls_priority_set(tls->session, credentials->priority) < 0 || use_credentials(tls) < 0) {
        nbd_tls_free(tls);
        return NULL;
    }
    gnutls_session_set_ptr(tls->session, tls);
    gnutls_transport_set_int(tls->session, fd);
    gnutls_handshake_set_timeout(tls->session, 0); // the caller has the deadline
    gnutls_handshake_set_max_packet_length(tls->session, HANDSHAKE_BYTES_MAX);
    return tls;
}

void nbd_tls_free(struct nbd_tls *tls) {
    if (tls != NULL) {
        gnutls_deinit(tls->session);
        free(tls->server_name);
        free(tls);
    }
}

static const char *verification_failure(unsigned status) {
    static const struct {
        unsigned bit;
        const char *text;
    } reasons[] = {
        {GNUTLS_CERT_SIGNER_NOT_FOUND, "was issued by another authority"},
        {GNUTLS_CERT_SIGNATURE_FAILURE, "was issued by another authority"},
        {GNUTLS_CERT_REVOKED, "is revoked"},
        {GNUTLS_CERT_EXPIRED, "has expired"},
        {GNUTLS_CERT_NOT_ACTIVATED, "is not valid yet"},
        {GNUTLS_CERT_UNEXPECTED_OWNER, "is for another host or role"},
        {GNUTLS_CERT_PURPOSE_MISMATCH, "is for another purpose"},
        {GNUTLS_CERT_INSECURE_ALGORITHM, "uses an insecure algorithm"},
    };
    for (size_t i = 0; i < sizeof(reasons) / sizeof(reasons[0]); i++) {
        if ((status & reasons[i].bit) != 0) {
            return reasons[i].text;
        }
    }
    return "is not valid";
}

static void explain(struct nbd_tls *tls, int error) {
    const char *peer = tls->server_name == NULL ? "client" : "server";
    if (error == GNUTLS_E_CERTIFICATE_VERIFICATION_ERROR) {
        snprintf(tls->error, sizeof(tls->error), "the %s's certificate %s", peer,
                 verification_failure(gnutls_session_get_verify_cert_status(tls->session)));
    } else if (error == GNUTLS_E_NO_CERTIFICATE_FOUND || error == GNUTLS_E_CERTIFICATE_REQUIRED) {
        snprintf(tls->error, sizeof(tls->error), "the %s sent no certificate", peer);
    } else if (error == GNUTLS_E_FATAL_ALERT_RECEIVED) {
        const char *alert = gnutls_alert_get_name(gnutls_alert_get(tls->session));
        snprintf(tls->error, sizeof(tls->error), "the %s refused the TLS session: %s", peer,
                 alert != NULL ? alert : "unknown alert");
    } else if (error == GNUTLS_E_PULL_ERROR || error == GNUTLS_E_PUSH_ERROR ||
               error == GNUTLS_E_PREMATURE_TERMINATION) {
        snprintf(tls->error, sizeof(tls->error), "the %s closed the connection", peer);
    } else {
        snprintf(tls->error, sizeof(tls->error), "%s", gnutls_strerror(error));
    }
}

static int status_of(struct nbd_tls *tls, int error) {
    assert(error < 0);
    if (error == GNUTLS_E_AGAIN || error == GNUTLS_E_INTERRUPTED) {
        return gnutls_record_get_direction(tls->session) == 1 ? NBD_TLS_WANTS_WRITE
                                                              : NBD_TLS_WANTS_READ;
    }
    // Every other result is final, also a renegotiation, which could change the peer's identity.
    if (tls->error[0] == '\0' || error == GNUTLS_E_FATAL_ALERT_RECEIVED) {
        explain(tls, error);
    }
    return NBD_TLS_FAILED;
}

int nbd_tls_handshake(struct nbd_tls *tls) {
    int result = gnutls_handshake(tls->session);
    int status = result < 0 ? status_of(tls, result) : 0;
    if (status == NBD_TLS_FAILED) {
        (void)gnutls_alert_send_appropriate(tls->session, result);
    }
    return status;
}

ssize_t nbd_tls_receive(struct nbd_tls *tls, void *buffer, size_t length) {
    ssize_t result = gnutls_record_recv(tls->session, buffer, length);
    if (result == GNUTLS_E_PREMATURE_TERMINATION) {
        return 0; // NBD messages have lengths, so a truncated one has no effect
    }
    return result < 0 ? status_of(tls, (int)result) : result;
}

ssize_t nbd_tls_send(struct nbd_tls *tls, const void *buffer, size_t length) {
    ssize_t result = gnutls_record_send(tls->session, buffer, length);
    return result < 0 ? status_of(tls, (int)result) : result;
}

bool nbd_tls_pending(struct nbd_tls *tls) {
    return gnutls_record_check_pending(tls->session) > 0;
}

void nbd_tls_finish(struct nbd_tls *tls) {
    (void)gnutls_bye(tls->session, GNUTLS_SHUT_WR);
}

const char *nbd_tls_error(const struct nbd_tls *tls) {
    return tls->error;
}

struct nbd_tls_bytes nbd_tls_peer_certificate(const struct nbd_tls *tls) {
    unsigned count = 0;
    const gnutls_datum_t *chain =
        tls->credentials->x509 != NULL ? gnutls_certificate_get_peers(tls->session, &count) : NULL;
    if (chain == NULL || count == 0) {
        return (struct nbd_tls_bytes){"", 0};
    }
    return (struct nbd_tls_bytes){(const char *)chain[0].data, chain[0].size};
}

const char *nbd_tls_peer_user(const struct nbd_tls *tls) {
    return tls->user;
}
