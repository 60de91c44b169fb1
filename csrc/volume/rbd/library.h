// SPDX-License-Identifier: BSD-3-Clause
//
// The part of the C interface of librados and librbd (Ceph 16 and later) that the engine uses. It
// is loaded at run time, so neither building nor other engines need Ceph.
#ifndef CG_VOLUME_RBD_LIBRARY_H
#define CG_VOLUME_RBD_LIBRARY_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>
#include <sys/uio.h>
#include <time.h>

#define RBD_FEATURE_STRIPING       (1U << 1)
#define RBD_FEATURE_EXCLUSIVE_LOCK (1U << 2)
#define RBD_FEATURE_OBJECT_MAP     (1U << 3)
#define RBD_FEATURE_JOURNALING     (1U << 6)
#define RBD_FEATURE_MIGRATING      (1U << 9)
#define RBD_FEATURE_NON_PRIMARY    (1U << 10)
#define RBD_FEATURE_DIRTY_CACHE    (1U << 11)
#define RBD_FEATURES_KNOWN         ((1U << 12) - 1)
#define RBD_FLAG_INVALID_MAP       1U
#define RBD_LOCK_EXCLUSIVE         0
#define RBD_NOTIFY_EVENTFD         2
#define RBD_ZERO_THICK             1
#define RADOS_CREATE_EXCLUSIVE     1
#define RADOS_ORDER_AS_WRITE       4
#define RADOS_FULL_TRY             64
#define RADOS_FULL_FORCE           128

struct rbd_info {
    uint64_t size;
    uint64_t object_size;
    uint64_t objects;
    int order;
    char prefix[24];
    int64_t parent_pool;
    char parent_name[96];
};

struct rbd_option {
    char *name;
    char *value;
    int source; // 0: the client's configuration; otherwise the pool or the image
};

struct rbd_linked_image {
    int64_t pool_id;
    char *names[4];
    bool trashed;
};

struct rbd_snap_spec {
    uint64_t id;
    int kind;
    char *name;
};

#define CEPH_FUNCTIONS(F)                                                                          \
    F(int, rados_create, void **, const char *)                                                    \
    F(int, rados_conf_read_file, void *, const char *)                                             \
    F(int, rados_conf_parse_env, void *, const char *)                                             \
    F(int, rados_conf_set, void *, const char *, const char *)                                     \
    F(int, rados_conf_get, void *, const char *, char *, size_t)                                   \
    F(void *, rados_cct, void *)                                                                   \
    F(uint64_t, rados_get_instance_id, void *)                                                     \
    F(uint64_t, rados_get_last_version, void *)                                                    \
    F(int, rados_connect, void *)                                                                  \
    F(void, rados_shutdown, void *)                                                                \
    F(int, rados_cluster_fsid, void *, char *, size_t)                                             \
    F(int, rados_getaddrs, void *, char **)                                                        \
    F(int, rados_ioctx_create2, void *, int64_t, void **)                                          \
    F(void, rados_ioctx_set_namespace, void *, const char *)                                       \
    F(void, rados_ioctx_destroy, void *)                                                           \
    F(int, rados_pool_reverse_lookup, void *, int64_t, char *, size_t)                             \
    F(int, rados_exec, void *, const char *, const char *, const char *, const char *, size_t,     \
      char *, size_t)                                                                              \
    F(int, rados_stat, void *, const char *, uint64_t *, time_t *)                                 \
    F(int, rados_remove, void *, const char *)                                                     \
    F(void, rados_set_pool_full_try, void *)                                                       \
    F(int, rados_pool_get_base_tier, void *, int64_t, int64_t *)                                   \
    F(void, rados_ioctx_snap_set_read, void *, uint64_t)                                           \
    F(void *, rados_create_read_op, void)                                                          \
    F(void, rados_release_read_op, void *)                                                         \
    F(void, rados_read_op_stat, void *, uint64_t *, time_t *, int *)                               \
    F(void, rados_read_op_exec, void *, const char *, const char *, const char *, size_t, char **, \
      size_t *, int *)                                                                             \
    F(int, rados_aio_create_completion2, void *, void (*)(void *, void *), void **)                \
    F(int, rados_aio_read_op_operate, void *, void *, void *, const char *, int)                   \
    F(int, rados_aio_cancel, void *, void *)                                                       \
    F(int, rados_aio_wait_for_complete_and_cb, void *)                                             \
    F(int, rados_aio_get_return_value, void *)                                                     \
    F(uint64_t, rados_aio_get_version, void *)                                                     \
    F(void, rados_aio_release, void *)                                                             \
    F(int, rados_blocklist_add, void *, char *, uint32_t)                                          \
    F(int, rados_mon_command, void *, const char **, size_t, const char *, size_t, char **,        \
      size_t *, char **, size_t *)                                                                 \
    F(void, rados_buffer_free, char *)                                                             \
    F(int, rados_wait_for_latest_osdmap, void *)                                                   \
    F(int, rbd_open_by_id, void *, const char *, void **, const char *)                            \
    F(int, rbd_open_by_id_read_only, void *, const char *, void **, const char *)                  \
    F(int, rbd_close, void *)                                                                      \
    F(int, rbd_snap_set_by_id, void *, uint64_t)                                                   \
    F(int, rbd_get_size, void *, uint64_t *)                                                       \
    F(int, rbd_get_parent, void *, struct rbd_linked_image *, struct rbd_snap_spec *)              \
    F(void, rbd_linked_image_spec_cleanup, struct rbd_linked_image *)                              \
    F(void, rbd_snap_spec_cleanup, struct rbd_snap_spec *)                                         \
    F(int, rbd_get_features, void *, uint64_t *)                                                   \
    F(int, rbd_config_image_list, void *, struct rbd_option *, int *)                              \
    F(void, rbd_config_image_list_cleanup, struct rbd_option *, int)                               \
    F(int, rbd_set_image_notification, void *, int, int)                                           \
    F(int, rbd_poll_io_events, void *, void **, int)                                               \
    F(int, rbd_update_watch, void *, uint64_t *, void (*)(void *), void *)                         \
    F(int, rbd_update_unwatch, void *, uint64_t)                                                   \
    F(int, rbd_lock_acquire, void *, int)                                                          \
    F(int, rbd_lock_get_owners, void *, int *, char **, size_t *)                                  \
    F(void, rbd_lock_get_owners_cleanup, char **, size_t)                                          \
    F(int, rbd_lock_release, void *)                                                               \
    F(int, rbd_is_exclusive_lock_owner, void *, int *)                                             \
    F(int, rbd_flush, void *)                                                                      \
    F(int, rados_getxattr, void *, const char *, const char *, char *, size_t)                     \
    F(int, rados_setxattr, void *, const char *, const char *, const char *, size_t)               \
    F(int, rados_notify2, void *, const char *, const char *, int, uint64_t, char **, size_t *)    \
    F(int, rados_notify_ack, void *, const char *, uint64_t, uint64_t, const char *, int)          \
    F(int, rados_lock_exclusive, void *, const char *, const char *, const char *, const char *,   \
      void *, uint8_t)                                                                             \
    F(int, rados_unlock, void *, const char *, const char *, const char *)                         \
    F(int, rados_break_lock, void *, const char *, const char *, const char *, const char *)       \
    F(ssize_t, rados_list_lockers, void *, const char *, const char *, int *, char *, size_t *,    \
      char *, size_t *, char *, size_t *, char *, size_t *)                                        \
    F(int, rados_ioctx_get_pool_name, void *, char *, unsigned)                                    \
    F(int, rados_read, void *, const char *, char *, size_t, uint64_t)                             \
    F(void *, rados_create_write_op, void)                                                         \
    F(void, rados_release_write_op, void *)                                                        \
    F(void, rados_write_op_assert_exists, void *)                                                  \
    F(void, rados_write_op_create, void *, int, const char *)                                      \
    F(void, rados_write_op_write, void *, const char *, size_t, uint64_t)                          \
    F(void, rados_write_op_exec, void *, const char *, const char *, const char *, size_t, int *)  \
    F(int, rados_write_op_operate, void *, void *, const char *, time_t *, int)                    \
    F(int, rados_aio_write_op_operate, void *, void *, void *, const char *, time_t *, int)        \
    F(int, rados_aio_is_complete, void *)                                                          \
    F(int, rados_aio_is_complete_and_cb, void *)                                                   \
    F(int, rbd_stat, void *, struct rbd_info *, size_t)                                            \
    F(int, rbd_get_overlap, void *, uint64_t *)                                                    \
    F(int, rbd_get_stripe_unit, void *, uint64_t *)                                                \
    F(int, rbd_get_stripe_count, void *, uint64_t *)                                               \
    F(int, rbd_get_block_name_prefix, void *, char *, size_t)                                      \
    F(int64_t, rbd_get_data_pool_id, void *)                                                       \
    F(ssize_t, rbd_read, void *, uint64_t, size_t, char *)                                         \
    F(int, rbd_aio_create_completion, void *, void (*)(void *, void *), void **)                   \
    F(int, rbd_aio_read, void *, uint64_t, size_t, char *, void *)                                 \
    F(int, rbd_aio_writev, void *, const struct iovec *, int, uint64_t, void *)                    \
    F(int, rbd_aio_write_zeroes, void *, uint64_t, size_t, void *, int, int)                       \
    F(int, rbd_aio_compare_and_write, void *, uint64_t, size_t, const char *, const char *,        \
      void *, uint64_t *, int)                                                                     \
    F(int, rbd_aio_wait_for_complete, void *)                                                      \
    F(ssize_t, rbd_aio_get_return_value, void *)                                                   \
    F(void *, rbd_aio_get_arg, void *)                                                             \
    F(void, rbd_aio_release, void *)

struct ceph_library {
#define CEPH_MEMBER(type, name, ...) type (*name)(__VA_ARGS__);
    CEPH_FUNCTIONS(CEPH_MEMBER)
#undef CEPH_MEMBER
};

extern struct ceph_library vol_ceph;

// Fills vol_ceph, once. Returns NULL, or the reason why it cannot. Any thread.
const char *vol_ceph_load(void);

// Whether this release of Ceph is known to spare the lock of a client that it asks for the lock.
// See `settings` in image.c.
bool vol_ceph_spares_locks(void);

// Sets a function pointer to a further function of the loaded libraries.
bool vol_ceph_find(const char *name, void *pointer);

// Makes librbd call `replacement` instead of a function that it imports, for good. The function
// pointer `former` is set first.
bool vol_ceph_redirect(const char *name, uintptr_t replacement, void *former);

#endif
