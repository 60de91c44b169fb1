// SPDX-License-Identifier: BSD-3-Clause
//
// For LD_PRELOAD: kills a chunkserver when it replaces the "format" file of its data directory.
// The kill follows the rename if KILL_AFTER_RENAME is defined, and otherwise precedes it.
#define _GNU_SOURCE
#include <signal.h>
#include <stdio.h>
#include <string.h>

int renameat(int from_directory, const char *from, int to_directory, const char *to) {
    if (strcmp(to, "format") != 0) {
        return renameat2(from_directory, from, to_directory, to, 0);
    }
#ifdef KILL_AFTER_RENAME
    renameat2(from_directory, from, to_directory, to, 0);
#endif
    return raise(SIGKILL);
}
