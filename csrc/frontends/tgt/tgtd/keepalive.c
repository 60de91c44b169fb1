// SPDX-License-Identifier: GPL-2.0-only
//
// Finds dead hosts by TCP. tgtd has its kernel wait half an hour before it asks whether an
// initiator is still there. Its own way to ask, NOP-In, costs an initiator with libiscsi 1.19
// (Debian 12's qemu) its connection: the answer goes out in the middle of a write that is being
// sent.
//
// The module is preloaded, so tgtd's setsockopt is this one.
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "copygate.h"
#include "frontends/tgt/tgtd/login.h"
#include "frontends/tgt/tgtd/sockets.h"

#define PATIENT_S    60 // whoever waits for longer is tgtd
#define IDLE_S       10
#define INTERVAL_S   5
#define UNANSWERED_S 20 // data or questions that nobody acknowledges; then the session ends

static int set(int fd, int level, int name, const void *value, socklen_t length) {
    return (int)syscall(SYS_setsockopt, fd, level, name, value, length);
}

CG_API int setsockopt(int fd, int level, int name, const void *value, socklen_t length) {
    if (level == IPPROTO_TCP && name == TCP_CORK && length == sizeof(int) &&
        bs_session_cork(fd, *(const int *)value != 0)) {
        return 0;
    }
    bool pause = level == IPPROTO_TCP && (name == TCP_KEEPIDLE || name == TCP_KEEPINTVL);
    if (!pause || length != sizeof(int) || *(const int *)value <= PATIENT_S) {
        return set(fd, level, name, value, length);
    }
    if (name == TCP_KEEPIDLE) {
        bs_login_watch(fd); // tgtd does this to each connection that it takes
    }
    const unsigned unanswered_ms = UNANSWERED_S * 1000U;
    const int seconds = name == TCP_KEEPIDLE ? IDLE_S : INTERVAL_S;
    int result = set(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &unanswered_ms, sizeof(unanswered_ms));
    return result != 0 ? result : set(fd, level, name, &seconds, sizeof(seconds));
}
