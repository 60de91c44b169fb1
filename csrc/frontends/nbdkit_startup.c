// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbdkit_startup.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <link.h>
#include <poll.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#define NBDKIT_API_VERSION 2
#include <nbdkit-plugin.h>

#include "base/log.h"

#define LINE_SIZE (2 * CG_LOG_LINE_MAX)

enum { PARENT, CHILD };

// The child sends each log line as a packet with its terminator. An empty line means "ready".
static int channel[2] = {-1, -1};
static bool armed;   // the next fork is nbdkit's
static bool awaited; // under `lock`
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static int directory = -1;

static void close_descriptor(int *fd) {
    if (*fd >= 0) {
        close(*fd);
        *fd = -1;
    }
}

// Returns whether the child has become ready.
static bool relay_child_log(void) {
    bool explained = false;
    for (;;) {
        // Unlike recv, poll is not restarted after nbdkit's signal handlers.
        struct pollfd input = {.fd = channel[PARENT], .events = POLLIN};
        if (poll(&input, 1, -1) < 0) {
            nbdkit_error("stopped waiting for the server to start: %m");
            return false;
        }
        char line[LINE_SIZE + 1] = "";
        if (recv(channel[PARENT], line, LINE_SIZE, 0) <= 0) {
            break;
        }
        if (line[0] == '\0') {
            return true;
        }
        nbdkit_error("%s", line);
        explained = true;
    }
    nbdkit_error("the server failed to start: %s",
                 explained ? "with -u or -g, check that this user has access"
                           : "check that its user can write the -P file, or run nbdkit with -f to "
                             "see the reason");
    return false;
}

static void on_fork_in_parent(void) {
    if (!armed) {
        return;
    }
    armed = false;
    close_descriptor(&channel[CHILD]);
    if (!relay_child_log()) {
        _exit(EXIT_FAILURE);
    }
    close_descriptor(&channel[PARENT]);
}

static void on_fork_in_child(void) {
    awaited = armed;
    if (armed) {
        armed = false;
        close_descriptor(&channel[PARENT]);
    }
}

static bool has_relative_socket(const char *addresses) {
    for (const char *at = addresses; at != NULL && (at = strstr(at, "unix:")) != NULL;) {
        at += strlen("unix:");
        if (*at != '/') {
            return true;
        }
    }
    return false;
}

bool nbd_startup_needs_directory(const char *mds) {
    static const char *const variables[] = {"COPYGATE_RUN_FOLDER", "RUNTIME_DIRECTORY",
                                            "XDG_RUNTIME_DIR", "HOME", "CEPH_CONF"};
    for (size_t i = 0; i < sizeof(variables) / sizeof(variables[0]); i++) {
        const char *path = getenv(variables[i]);
        if (path != NULL && path[0] != '\0' && path[0] != '/') {
            return true;
        }
    }
    return has_relative_socket(mds) || has_relative_socket(getenv("COPYGATE_METRICS"));
}

int nbd_startup_prepare(bool keep_directory) {
    assert(!armed && channel[PARENT] < 0);
    // An absolute path is no substitute: a socket's path has at most 107 bytes.
    if (keep_directory && (directory = open(".", O_PATH | O_DIRECTORY | O_CLOEXEC)) < 0) {
        nbd_log_error("cannot open the working directory: %m");
        return -1;
    }
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, channel) != 0 ||
        (errno = pthread_atfork(NULL, on_fork_in_parent, on_fork_in_child)) != 0) {
        nbd_log_error("cannot prepare for nbdkit's fork: %m");
        return -1;
    }
    armed = true;
    return 0;
}

int nbd_startup_resume(void) {
    armed = false;
    int result = awaited && directory >= 0 ? fchdir(directory) : 0;
    if (result != 0) {
        nbd_log_error("cannot return to the working directory, which a relative path needs: %m");
    }
    close_descriptor(&directory);
    return result;
}

int nbd_startup_check_access(const char *mds) {
    if (strncmp(mds, "unix:", strlen("unix:")) != 0 || strchr(mds, ',') != NULL ||
        access(mds + strlen("unix:"), W_OK) == 0 || errno != EACCES) {
        return 0;
    }
    nbd_log_error("cannot connect to %s: Permission denied; start the cluster with --group GROUP, "
                  "and nbdkit with -g GROUP",
                  mds);
    return -1;
}

static int is_scan_filter(struct dl_phdr_info *object, size_t size, void *context) {
    (void)size;
    (void)context;
    return strstr(object->dlpi_name, "nbdkit-scan-filter.so") != NULL;
}

bool nbd_startup_has_scan_filter(void) {
    return dl_iterate_phdr(is_scan_filter, NULL) != 0;
}

bool nbd_startup_is_awaited(void) {
    pthread_mutex_lock(&lock);
    bool result = awaited;
    pthread_mutex_unlock(&lock);
    return result;
}

// Returns whether a waiting parent has received the line.
static bool send_to_parent(const char *line) {
    pthread_mutex_lock(&lock);
    bool sent = awaited && send(channel[CHILD], line, strlen(line) + 1, MSG_NOSIGNAL) > 0;
    awaited = awaited && line[0] != '\0';
    pthread_mutex_unlock(&lock);
    return sent;
}

int nbd_startup_finish(void) {
    assert(!armed);
    bool abandoned = nbd_startup_is_awaited() && !send_to_parent("");
    close_descriptor(&channel[PARENT]);
    close_descriptor(&channel[CHILD]);
    return abandoned ? -1 : 0;
}

void nbd_log(void *context, int level, const char *line) {
    (void)context;
    if (level < CG_LOG_WARNING) {
        nbdkit_debug("%s", line);
    } else {
        nbd_log_error("%s%s", level == CG_LOG_WARNING ? "warning: " : "", line);
    }
}

void nbd_log_error(const char *format, ...) {
    char line[LINE_SIZE];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(line, sizeof(line), format, arguments);
    va_end(arguments);
    if (line[0] != '\0' && !send_to_parent(line)) {
        nbdkit_error("%s", line);
    }
}
