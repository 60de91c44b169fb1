// SPDX-License-Identifier: BSD-3-Clause
#include "frontends/nbdkit_renewal.h"

#include <assert.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <spawn.h>
#include <stdint.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "rpc/tls.h"

#define NBDKIT_API_VERSION 2
#include <nbdkit-plugin.h>

static pid_t child;
static int leash = -1; // the child exits when this pipe closes, also if nbdkit is killed

// Returns 0 or -errno.
static int renewal_spawn(const char *command, const struct cg_settings *settings,
                         const char *directory, bool watch) {
    const char *words[14] = {command,      "--config", "/dev/null", "--mds", settings->mds,
                             "--identity", directory,  "user",      "renew"};
    size_t count = 9;
    if (settings->mds_grpc != NULL) {
        words[count++] = "--mds-grpc";
        words[count++] = settings->mds_grpc;
    }
    if (watch) {
        words[count++] = "--watch";
        words[count++] = "--child";
    }
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) < 0) {
        return -errno;
    }
    posix_spawn_file_actions_t actions;
    posix_spawn_file_actions_init(&actions);
    // With `nbdkit -s`, standard output is the client's connection.
    int rc = posix_spawn_file_actions_adddup2(&actions, ends[0], STDIN_FILENO);
    if (rc == 0) {
        rc = posix_spawn_file_actions_addopen(&actions, STDOUT_FILENO, "/dev/null", O_WRONLY, 0);
    }
    if (rc == 0) {
        rc = posix_spawnp(&child, words[0], &actions, NULL, (char **)(uintptr_t)words, environ);
    }
    posix_spawn_file_actions_destroy(&actions);
    close(ends[0]);
    if (rc != 0) {
        close(ends[1]);
        return -rc;
    }
    leash = ends[1];
    return 0;
}

// NULL if there is nothing to renew. The plugin reports an unusable identity when it connects.
static struct cg_identity *renewal_identity(const struct cg_settings *settings) {
    struct cg_identity *found = NULL;
    char error[CG_IDENTITY_ERROR_SIZE];
    if (strncmp(settings->mds, "unix:", 5) != 0) {
        (void)cg_identity_open(settings->identity, &found, error);
    }
    return found;
}

void nbd_renewal_repair(const char *command, const struct cg_settings *settings) {
    assert(leash < 0);
    struct cg_identity *found = renewal_identity(settings);
    if (found != NULL && !cg_identity_is_current(found) &&
        renewal_spawn(command, settings, cg_identity_directory(found), false) == 0) {
        waitpid(child, NULL, 0);
        nbd_renewal_stop();
    }
    cg_identity_close(found);
}

void nbd_renewal_start(const char *command, const struct cg_settings *settings) {
    assert(leash < 0);
    struct cg_identity *found = renewal_identity(settings);
    int rc =
        found != NULL ? renewal_spawn(command, settings, cg_identity_directory(found), true) : 0;
    if (rc < 0) {
        nbdkit_error("cannot run `%s`, so this process does not renew the identity in %s: %s",
                     command, cg_identity_directory(found), strerror(-rc));
    }
    cg_identity_close(found);
}

void nbd_renewal_stop(void) {
    if (leash < 0) {
        return;
    }
    close(leash);
    leash = -1;
    // The child may still be starting. It replaces files atomically, so it can be killed.
    if (waitpid(child, NULL, WNOHANG) == 0) {
        kill(child, SIGKILL);
        waitpid(child, NULL, 0);
    }
}
