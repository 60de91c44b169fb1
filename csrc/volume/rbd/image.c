// SPDX-License-Identifier: BSD-3-Clause
//
// Connects to Ceph with settings that keep acknowledged writes durable.
#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/eventfd.h>

#include "volume/rbd/image.h"

#define OPTIONS_MAX 512

// Settings of a pool or image override these, so the required ones are checked after opening.
static const struct setting {
    const char *name;
    const char *value;
    bool required;
} settings[] = {
    {"rbd_cache", "false", true},
    {"rbd_persistent_cache_mode", "disabled", true},
    {"rbd_clone_copy_on_read", "false", true},      // readers would take the lock
    {"rbd_disable_zero_copy_writes", "true", true}, // a write may outlive its caller's buffer
    {"rbd_non_blocking_aio", "true", true},
    {"rados_osd_op_timeout", "0", false}, // librbd would report the end of a write that lands later
    {"rados_mon_op_timeout", "30", false},
    {"client_mount_timeout", "30", false},
    // librbd breaks the lock of any owner without a watch, unless it fails to blocklist it first.
    // It does fail with an expiry time, which it sends in a form that the monitors reject. That is
    // a bug, so only the releases in vol_ceph_spares_locks ask an owner for the lock.
    {"rbd_blocklist_on_break_lock", "true", false},
    {"rbd_blocklist_expire_seconds", "157680000", false},
    {"librados_thread_count", "2", false}, // the filter of notify.h blocks one
    {"rbd_io_scheduler", "none", false},
};
#define SETTINGS (sizeof(settings) / sizeof(settings[0]))

int vol_rbd_refuse(struct rbd_image *image, int result, const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(image->error, sizeof(image->error), format, arguments);
    va_end(arguments);
    return result;
}

int vol_rbd_failed(struct rbd_image *image, int result, const char *what) {
    if (result == -ESHUTDOWN) {
        return vol_rbd_refuse(image, -ESTALE, "Ceph has blocklisted this client");
    }
    if (result == -EPERM || result == -EACCES) {
        return vol_rbd_refuse(image, -EACCES,
                              "%s: access denied; check the key and the capabilities of client.%s",
                              what, image->link.user);
    }
    return vol_rbd_refuse(image, result == -ETIMEDOUT ? result : -EIO, "%s: %s", what,
                          strerror(-result));
}

static int image_configure(struct rbd_image *image) {
    int result = vol_ceph.rados_conf_read_file(image->cluster, NULL);
    if (result == -ENOENT && getenv("CEPH_ARGS") != NULL) {
        result = 0;
    }
    if (result != 0) {
        return vol_rbd_refuse(image, -EIO,
                              "cannot read /etc/ceph/ceph.conf or the file in CEPH_CONF: %s",
                              strerror(-result));
    }
    result = vol_ceph.rados_conf_parse_env(image->cluster, NULL);
    for (size_t i = 0; result == 0 && i < SETTINGS; i++) {
        result = vol_ceph.rados_conf_set(image->cluster, settings[i].name, settings[i].value);
    }
    return result == 0 ? 0 : vol_rbd_failed(image, result, "cannot configure the Ceph client");
}

static int image_identify(struct rbd_image *image) {
    char fsid[sizeof(image->link.fsid)] = "";
    vol_ceph.rados_cluster_fsid(image->cluster, fsid, sizeof(fsid));
    if (strcmp(fsid, image->link.fsid) != 0) {
        return vol_rbd_refuse(
            image, -EIO,
            "the image is in the Ceph cluster %s, but this machine is configured for %s",
            image->link.fsid, fsid);
    }
    char *address = NULL;
    int result = vol_ceph.rados_getaddrs(image->cluster, &address);
    if (result != 0) {
        return vol_rbd_failed(image, result, "cannot get the address of the Ceph client");
    }
    // Lock owners have no protocol prefix such as "v1:".
    snprintf(image->address, sizeof(image->address), "%s", address + (address[0] == 'v' ? 3 : 0));
    free(address);
    return 0;
}

static int image_join_cluster(struct rbd_image *image) {
    const char *missing = vol_ceph_load();
    if (missing != NULL) {
        return vol_rbd_refuse(image, -ENOTSUP,
                              "install the package librbd1, version 16 or later (%s)", missing);
    }
    int result = vol_ceph.rados_create(&image->cluster, image->link.user);
    if (result != 0) {
        return vol_rbd_failed(image, result, "cannot create a Ceph client");
    }
    if ((result = image_configure(image)) != 0) {
        return result;
    }
    image->key = vol_rbd_read_key(image);
    result = vol_ceph.rados_connect(image->cluster);
    if (result == -EIO && image->key.is_aes256k) {
        return vol_rbd_refuse(image, -ENOTSUP,
                              "this librbd cannot read the key of client.%s, which has the type "
                              "aes256k; install the librbd1 of the cluster's Ceph release",
                              image->link.user);
    }
    if (result == -ENOENT) {
        return vol_rbd_refuse(
            image, -EACCES,
            "Ceph's configuration has no monitors, or no readable keyring with client.%s",
            image->link.user);
    }
    return result == 0 ? image_identify(image)
                       : vol_rbd_failed(image, result, "cannot connect to Ceph");
}

// On a thread of librbd.
static void image_on_update(void *context) {
    struct rbd_image *image = context;
    image->changes++;
    atomic_store(&image->changed, true);
    eventfd_write(image->event_fd, 1);
}

// Readers watch the image too, to learn of a new size. That needs the right to write.
static int image_open(struct rbd_image *image) {
    const curve_mds_RbdLink *link = &image->link;
    // If librbd learns that a snapshot was flattened, it drops the parent but keeps the old object
    // map, and reads zeros.
    bool watches = !link->has_snapshotId ||
                   (image->layer_count == 1 &&
                    vol_rbd_try_pool(image->cluster, image->layers, link->poolId, true) != -EPERM);
    snprintf(image->header, sizeof(image->header), "rbd_header.%s", link->imageId);
    int result = vol_ceph.rados_ioctx_create2(image->cluster, link->poolId, &image->pool);
    if (result == 0) {
        vol_ceph.rados_ioctx_set_namespace(image->pool, link->poolNamespace);
        vol_ceph.rados_set_pool_full_try(image->pool); // see space.c
        result = vol_rbd_filter_start(image);
    }
    if (result == 0) {
        result = (watches ? vol_ceph.rbd_open_by_id : vol_ceph.rbd_open_by_id_read_only)(
            image->pool, link->imageId, &image->handle, NULL);
    }
    if (result == 0 && link->has_snapshotId) {
        result = vol_ceph.rbd_snap_set_by_id(image->handle, link->snapshotId);
    }
    if (result == 0) {
        result =
            vol_ceph.rbd_set_image_notification(image->handle, image->event_fd, RBD_NOTIFY_EVENTFD);
    }
    if (result == 0 && watches) {
        result = vol_ceph.rbd_update_watch(image->handle, &image->watch, image_on_update, image);
        image->watching = result == 0;
        image->followed = 2;
    }
    return result == 0 ? 0 : vol_rbd_failed(image, result, "cannot open the image");
}

static int image_check_features(struct rbd_image *image) {
    uint64_t features;
    int result = vol_ceph.rbd_get_features(image->handle, &features);
    if (result != 0) {
        return vol_rbd_failed(image, result, "cannot read the image's features");
    }
    if ((features & RBD_FEATURE_EXCLUSIVE_LOCK) == 0) {
        return vol_rbd_refuse(image, -ENOTSUP,
                              "the image lacks exclusive-lock; add it with `rbd feature enable`");
    }
    // With these, every reader takes the lock.
    if ((features & RBD_FEATURE_JOURNALING) != 0) {
        return vol_rbd_refuse(image, -ENOTSUP,
                              "journaling is not supported; remove it with `rbd feature disable`, "
                              "or with `rbd mirror image disable` if mirroring uses it");
    }
    if ((features & RBD_FEATURE_NON_PRIMARY) != 0) {
        return vol_rbd_refuse(image, -ENOTSUP,
                              "the image is a mirror that is not primary; use `rbd mirror image "
                              "promote`, or link a snapshot");
    }
    if ((features & RBD_FEATURE_DIRTY_CACHE) != 0) {
        return vol_rbd_refuse(
            image, -EBUSY,
            "another machine has cached writes; run `rbd persistent-cache flush` there");
    }
    return 0;
}

static bool option_conflicts(const struct rbd_option *option, const struct setting *setting) {
    const char *value = option->value;
    value = strcmp(value, "0") == 0 ? "false" : strcmp(value, "1") == 0 ? "true" : value;
    return setting->required && strcmp(option->name, setting->name) == 0 &&
           strcasecmp(value, setting->value) != 0;
}

static int image_check_settings(struct rbd_image *image) {
    struct rbd_option options[OPTIONS_MAX];
    int count = OPTIONS_MAX;
    int result = vol_ceph.rbd_config_image_list(image->handle, options, &count);
    if (result != 0) {
        return vol_rbd_failed(image, result, "cannot read the image's settings");
    }
    for (int i = 0; i < count; i++) {
        for (size_t k = 0; k < SETTINGS; k++) {
            if (option_conflicts(&options[i], &settings[k])) {
                result = vol_rbd_refuse(image, -ENOTSUP,
                                        "the image or its pool has %s=%s, which is unsafe; set it "
                                        "to %s with `rbd config image set`",
                                        options[i].name, options[i].value, settings[k].value);
            }
        }
    }
    vol_ceph.rbd_config_image_list_cleanup(options, count);
    return result;
}

int vol_rbd_connect(struct rbd_image *image) {
    int result = image_join_cluster(image);
    result = result != 0 ? result : vol_rbd_check(image);
    result = result != 0 ? result : image_open(image);
    if (!image->link.has_snapshotId) {
        result = result != 0 ? result : image_check_features(image);
        result = result != 0 ? result : image_check_settings(image);
    }
    return result;
}

int vol_rbd_disconnect(struct rbd_image *image) {
    int result = image->locked ? vol_rbd_unlock(image) : 0;
    if (image->watching) {
        vol_ceph.rbd_update_unwatch(image->handle, image->watch);
    }
    if (image->handle != NULL) {
        vol_ceph.rbd_close(image->handle);
    }
    vol_rbd_filter_stop(image);
    if (image->pool != NULL) {
        vol_ceph.rados_ioctx_destroy(image->pool);
    }
    if (image->cluster != NULL) {
        vol_ceph.rados_shutdown(image->cluster);
    }
    free(image->layers);
    return result;
}
