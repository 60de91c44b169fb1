// SPDX-License-Identifier: BSD-3-Clause
//
// Finds the key that a new connection would use. librados has no call that returns it.
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/crc32c.h"
#include "volume/rbd/image.h"

#define KEY_SIZE 256U

static bool key_get_setting(const struct rbd_image *image, const char *name, char *value,
                            size_t size) {
    return vol_ceph.rados_conf_get(image->cluster, name, value, size) == 0 && value[0] != '\0';
}

// librados uses the first file of the list that it can open.
static FILE *key_open_keyring(const struct rbd_image *image) {
    static const char separators[] = ",;= \t";
    char paths[PATH_MAX], *rest;
    FILE *file = NULL;
    if (key_get_setting(image, "keyring", paths, sizeof(paths))) {
        for (char *path = strtok_r(paths, separators, &rest); path != NULL && file == NULL;
             path = strtok_r(NULL, separators, &rest)) {
            file = fopen(path, "re");
        }
    }
    return file;
}

static void key_read_keyring(const struct rbd_image *image, FILE *file, char key[KEY_SIZE]) {
    char line[1024], name[KEY_SIZE];
    bool is_ours = false;
    while (fgets(line, sizeof(line), file) != NULL) {
        if (sscanf(line, " [%255[^]]", name) == 1) {
            is_ours = strncmp(name, "client.", 7) == 0 && strcmp(name + 7, image->link.user) == 0;
        } else if (is_ours) {
            (void)sscanf(line, " key =%*[ \t\"]%255[^\" \t\r\n]", key);
            (void)sscanf(line, " key =%255[^\" \t\r\n]", key);
        }
    }
    explicit_bzero(line, sizeof(line));
}

struct rbd_key vol_rbd_read_key(const struct rbd_image *image) {
    char key[KEY_SIZE] = "", path[PATH_MAX];
    if (!key_get_setting(image, "key", key, sizeof(key))) {
        bool is_bare = key_get_setting(image, "keyfile", path, sizeof(path));
        FILE *file = is_bare ? fopen(path, "re") : key_open_keyring(image);
        if (file != NULL && is_bare) {
            (void)!fscanf(file, "%255s", key);
        } else if (file != NULL) {
            key_read_keyring(image, file, key);
        }
        if (file != NULL) {
            fclose(file);
        }
    }
    // The key is in Base64, and begins with its type in 16 bits: 1 for AES, 2 for aes256k.
    struct rbd_key found = {
        .exists = key[0] != '\0',
        .is_aes256k = strncmp(key, "Ag", 2) == 0,
        .crc = cg_crc32c(0, key, strlen(key)),
    };
    explicit_bzero(key, sizeof(key));
    return found;
}
