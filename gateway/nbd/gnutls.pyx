# SPDX-License-Identifier: BSD-3-Clause
# cython: language_level=3
"""TLS sessions for NBD: the binding of csrc/frontends/nbd/tls.h. Python's ssl has no pre-shared keys."""

from libc.stdlib cimport calloc, free

cdef extern from "frontends/nbd/tls.h" nogil:
    struct nbd_tls_credentials:
        pass

    struct nbd_tls:
        pass

    struct nbd_tls_bytes:
        const char *data
        size_t length

    struct nbd_tls_x509:
        nbd_tls_bytes authorities
        nbd_tls_bytes revoked
        nbd_tls_bytes certificate
        nbd_tls_bytes key

    struct nbd_tls_key:
        const char *user
        nbd_tls_bytes key

    enum:
        NBD_TLS_FAILED
        NBD_TLS_WANTS_READ
        NBD_TLS_WANTS_WRITE

    const char *nbd_tls_load_x509(const nbd_tls_x509 *files, nbd_tls_credentials **out)
    const char *nbd_tls_load_keys(const nbd_tls_key *keys, size_t count, nbd_tls_credentials **out)
    void nbd_tls_credentials_free(nbd_tls_credentials *credentials)
    nbd_tls *nbd_tls_create(const nbd_tls_credentials *credentials, int fd, const char *server_name)
    void nbd_tls_free(nbd_tls *tls)
    int nbd_tls_handshake(nbd_tls *tls)
    ssize_t nbd_tls_receive(nbd_tls *tls, void *buffer, size_t length)
    ssize_t nbd_tls_send(nbd_tls *tls, const void *buffer, size_t length)
    void nbd_tls_finish(nbd_tls *tls)
    const char *nbd_tls_error(const nbd_tls *tls)
    nbd_tls_bytes nbd_tls_peer_certificate(const nbd_tls *tls)
    const char *nbd_tls_peer_user(const nbd_tls *tls)
    void nbd_tls_forward(nbd_tls *tls, int tls_fd, int plain_fd)


class TlsError(OSError):
    """The session has failed."""


class WouldBlockError(Exception):
    """Wait until the socket is readable, or writable if `writes` is set, and repeat the call."""

    def __init__(self, writes):
        super().__init__()
        self.writes = writes


cdef nbd_tls_bytes _view(bytes data):
    cdef nbd_tls_bytes view
    view.data = data
    view.length = len(data)
    return view


cdef class Credentials:
    """A certificate with its key and authorities, or pre-shared keys."""

    cdef nbd_tls_credentials *_handle

    def __dealloc__(self):
        nbd_tls_credentials_free(self._handle)

    @staticmethod
    def x509(*, bytes authorities, bytes revoked, bytes certificate, bytes key):
        """Loads PEM texts. Raises ValueError."""
        cdef Credentials loaded = Credentials()
        cdef nbd_tls_x509 files
        files.authorities = _view(authorities)
        files.revoked = _view(revoked)
        files.certificate = _view(certificate)
        files.key = _view(key)
        cdef const char *failure = nbd_tls_load_x509(&files, &loaded._handle)
        if failure != NULL:
            raise ValueError(failure.decode())
        return loaded

    @staticmethod
    def pre_shared(keys):
        """Loads keys by user name. A client presents the first. Raises ValueError."""
        cdef Credentials loaded = Credentials()
        cdef const char *failure
        cdef bytes user
        pairs = [(name.encode(), key) for name, key in keys.items()]
        if not pairs:
            raise ValueError("there is no key")
        cdef nbd_tls_key *table = <nbd_tls_key *>calloc(len(pairs), sizeof(nbd_tls_key))
        if table == NULL:
            raise MemoryError
        try:
            for index, (user, key) in enumerate(pairs):
                table[index].user = user
                table[index].key = _view(key)
            failure = nbd_tls_load_keys(table, len(pairs), &loaded._handle)
        finally:
            free(table)
        if failure != NULL:
            raise ValueError(failure.decode())
        return loaded


cdef class TlsSession:
    """One end of a connection on a non-blocking socket: the client's if `server_name` is given.

    The caller keeps the socket open while it uses the session, from one thread at a time.
    """

    cdef nbd_tls *_handle
    cdef Credentials _credentials
    cdef int _fd

    def __cinit__(self, Credentials credentials not None, int fd, server_name=None):
        cdef const char *name = NULL
        if credentials._handle == NULL:
            raise ValueError("the credentials are empty")
        if server_name is not None:
            encoded = server_name.encode()
            name = encoded
        self._credentials = credentials
        self._fd = fd
        self._handle = nbd_tls_create(credentials._handle, fd, name)
        if self._handle == NULL:
            raise MemoryError

    def __dealloc__(self):
        nbd_tls_free(self._handle)

    cdef ssize_t _checked(self, ssize_t result) except -1:
        if result == NBD_TLS_FAILED:
            raise TlsError(self.error or "out of memory")
        if result < 0:
            raise WouldBlockError(result == NBD_TLS_WANTS_WRITE)
        return result

    def handshake(self):
        """Returns when the peer is verified."""
        cdef int result
        with nogil:
            result = nbd_tls_handshake(self._handle)
        self._checked(result)

    def receive(self, size_t length):
        """Returns at most `length` bytes, and none at the end of the stream."""
        cdef bytearray buffer = bytearray(length)
        return bytes(buffer[:self._checked(nbd_tls_receive(self._handle, <char *>buffer, length))])

    def send(self, bytes data):
        """Returns how many bytes were sent."""
        return self._checked(nbd_tls_send(self._handle, <const char *>data, len(data)))

    def finish(self):
        """Notifies the peer that no more data follows."""
        nbd_tls_finish(self._handle)

    def forward(self, int plain_fd):
        """Copies both ways, without the GIL, until the connection ends or both sockets are shut
        down. If it failed, `error` has the reason."""
        with nogil:
            nbd_tls_forward(self._handle, self._fd, plain_fd)

    @property
    def error(self):
        """Why the session failed, or an empty string."""
        return nbd_tls_error(self._handle).decode(errors="replace")

    @property
    def peer_certificate(self):
        """In DER, or empty. It is verified only if the handshake has succeeded."""
        cdef nbd_tls_bytes found = nbd_tls_peer_certificate(self._handle)
        return found.data[:found.length]

    @property
    def peer_user(self):
        """The name of the client's key, or empty. It is verified as `peer_certificate` is."""
        return nbd_tls_peer_user(self._handle).decode(errors="replace")
