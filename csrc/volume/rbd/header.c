// SPDX-License-Identifier: BSD-3-Clause
#include "volume/rbd/header.h"

#include <endian.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "volume/rbd/library.h"

#define OBJECT_NAME_SIZE 96U
#define STRIPE_COUNT_MAX 1024U
#define SNAPSHOT_TRASHED 2U

// Numbers are little-endian, a string follows its length, and a structure follows two version bytes
// and its length.
struct reply {
    uint8_t bytes[16384];
    size_t length;
    size_t at; // beyond `length` if the reply was too short
};

static uint64_t reply_number(struct reply *reply, size_t size) {
    uint64_t value = 0;
    if (reply->at + size <= reply->length) {
        memcpy(&value, reply->bytes + reply->at, size);
    }
    reply->at += size;
    return le64toh(value);
}

// Cuts a string that is too long.
static void reply_string(struct reply *reply, char *out, size_t size) {
    size_t length = reply_number(reply, 4);
    size_t kept = reply->at + length <= reply->length ? MIN(length, size - 1) : 0;
    memcpy(out, reply->bytes + MIN(reply->at, reply->length), kept);
    out[kept] = '\0';
    reply->at += length;
}

// Enters a structure, and returns where it ends.
static size_t reply_structure(struct reply *reply) {
    reply->at += 2;
    size_t length = reply_number(reply, 4);
    return reply->at + length;
}

static int reply_result(const struct reply *reply, int result) {
    return result == 0 && reply->at > reply->length ? -EBADMSG : result;
}

int vol_rbd_enter_pool(void *cluster, const struct rbd_layer *layer, int64_t pool_id, void **pool) {
    int result = vol_ceph.rados_ioctx_create2(cluster, pool_id, pool);
    if (result == 0) {
        vol_ceph.rados_ioctx_set_namespace(*pool, layer->pool_namespace);
        vol_ceph.rados_set_pool_full_try(*pool);
    }
    return result;
}

static int header_call(void *cluster, const struct rbd_layer *layer, const char *object,
                       const char *method, const void *input, size_t size, struct reply *reply) {
    void *pool;
    int result = vol_rbd_enter_pool(cluster, layer, layer->pool_id, &pool);
    if (result == 0) {
        result = vol_ceph.rados_exec(pool, object, "rbd", method, input, size, (char *)reply->bytes,
                                     sizeof(reply->bytes));
        vol_ceph.rados_ioctx_destroy(pool);
    }
    reply->at = 0;
    reply->length = result > 0 ? (size_t)result : 0;
    return MIN(result, 0);
}

// Each of these methods takes a snapshot's ID, or ignores its input.
static int header_ask(void *cluster, const struct rbd_layer *layer, const char *method,
                      struct reply *reply) {
    char object[OBJECT_NAME_SIZE];
    uint64_t input = htole64(layer->snapshot_id);
    snprintf(object, sizeof(object), "rbd_header.%s", layer->image_id);
    return header_call(cluster, layer, object, method, &input, sizeof(input), reply);
}

int vol_rbd_read_name(void *cluster, const struct rbd_layer *layer, char name[RBD_NAME_SIZE]) {
    struct reply reply;
    size_t length = strlen(layer->image_id);
    uint8_t input[4 + sizeof(layer->image_id)] = {(uint8_t)length};
    memcpy(input + 4, layer->image_id, length);
    int result =
        header_call(cluster, layer, "rbd_directory", "dir_get_name", input, 4 + length, &reply);
    reply_string(&reply, name, RBD_NAME_SIZE);
    return reply_result(&reply, result);
}

int vol_rbd_read_snapshot(void *cluster, const struct rbd_layer *layer, struct rbd_snapshot *out) {
    struct reply reply;
    int result = header_ask(cluster, layer, "snapshot_get", &reply);
    reply_structure(&reply);
    reply.at += 8; // the ID
    size_t kind_end = reply_structure(&reply);
    out->trashed = reply_number(&reply, 4) == SNAPSHOT_TRASHED;
    reply.at = kind_end;
    reply_string(&reply, out->name, sizeof(out->name));
    reply.at += 16; // the size and the time
    out->clones = (uint32_t)reply_number(&reply, 4);
    return reply_result(&reply, result);
}

bool vol_rbd_may_have_snapshots(void *cluster, const struct rbd_layer *layer) {
    struct reply reply;
    int result = header_ask(cluster, layer, "get_snapcontext", &reply);
    reply.at += 8; // the newest ID
    return reply_number(&reply, 4) != 0 || reply_result(&reply, result) != 0;
}

int vol_rbd_read_migration(void *cluster, const struct rbd_layer *layer, bool *migrating) {
    struct reply reply;
    int result = header_ask(cluster, layer, "get_features", &reply);
    *migrating = (reply_number(&reply, 8) & RBD_FEATURE_MIGRATING) != 0;
    return reply_result(&reply, result);
}

int vol_rbd_read_data_pool(void *cluster, const struct rbd_layer *layer, int64_t *pool_id) {
    struct reply reply;
    int result = header_ask(cluster, layer, "get_data_pool", &reply);
    int64_t separate = (int64_t)reply_number(&reply, 8);
    *pool_id = separate < 0 ? layer->pool_id : separate;
    return reply_result(&reply, result);
}

static int header_read_parent(void *cluster, const struct rbd_layer *layer,
                              struct rbd_layer *parent, uint64_t *overlap) {
    struct reply reply;
    int result = header_ask(cluster, layer, "parent_overlap_get", &reply);
    parent->pool_id = -1;
    *overlap = reply_number(&reply, 1) != 0 ? reply_number(&reply, 8) : 0;
    if (*overlap != 0) {
        result = header_ask(cluster, layer, "parent_get", &reply);
        reply_structure(&reply);
        parent->pool_id = (int64_t)reply_number(&reply, 8);
        reply_string(&reply, parent->pool_namespace, sizeof(parent->pool_namespace));
        reply_string(&reply, parent->image_id, sizeof(parent->image_id));
        parent->snapshot_id = reply_number(&reply, 8);
    }
    return reply_result(&reply, result);
}

int vol_rbd_read_parent(void *cluster, const struct rbd_layer *layer, struct rbd_layer *parent) {
    uint64_t overlap;
    return header_read_parent(cluster, layer, parent, &overlap);
}

static int header_ask_number(void *cluster, const struct rbd_layer *layer, const char *method,
                             uint64_t *value) {
    struct reply reply;
    int result = header_ask(cluster, layer, method, &reply);
    *value = reply_number(&reply, 8);
    return reply_result(&reply, result);
}

static int header_read_objects(void *cluster, const struct rbd_layer *layer, bool striped,
                               struct rbd_layout *out) {
    struct reply reply;
    int result = header_ask(cluster, layer, "get_size", &reply);
    out->object_size = UINT64_C(1) << (reply_number(&reply, 1) % 32);
    out->size = reply_number(&reply, 8);
    out->stripe_unit = out->object_size;
    out->stripe_count = 1;
    if ((result = reply_result(&reply, result)) == 0 && striped) {
        result = header_ask(cluster, layer, "get_stripe_unit_count", &reply);
        out->stripe_unit = reply_number(&reply, 8);
        out->stripe_count = reply_number(&reply, 8);
    }
    if ((result = reply_result(&reply, result)) == 0) {
        result = header_ask(cluster, layer, "get_object_prefix", &reply);
        reply_string(&reply, out->prefix, sizeof(out->prefix));
    }
    return reply_result(&reply, result);
}

// The newest snapshot's ID stays in the header after its removal. The list of snapshots follows it.
static int header_read_history(void *cluster, const struct rbd_layer *layer, bool *had_snapshot) {
    uint64_t newest;
    int result = header_ask_number(cluster, layer, "get_snapcontext", &newest);
    *had_snapshot = result == -ERANGE || newest != 0;
    return result == -ERANGE ? 0 : result;
}

int vol_rbd_read_layout(void *cluster, const struct rbd_layer *layer, struct rbd_layout *out) {
    uint64_t features, flags;
    struct rbd_snapshot snapshot = {.trashed = false};
    int result = header_ask_number(cluster, layer, "get_features", &features);
    result = result != 0 ? result : header_ask_number(cluster, layer, "get_flags", &flags);
    result = result != 0
                 ? result
                 : header_read_objects(cluster, layer, (features & RBD_FEATURE_STRIPING) != 0, out);
    result = result != 0 ? result : vol_rbd_read_data_pool(cluster, layer, &out->data_pool);
    result = result != 0 ? result : header_read_parent(cluster, layer, &out->parent, &out->overlap);
    result = result != 0 ? result : header_read_history(cluster, layer, &out->had_snapshot);
    if (result == 0 && layer->snapshot_id != RBD_NO_SNAPSHOT) {
        result = vol_rbd_read_snapshot(cluster, layer, &snapshot);
    }
    if (result != 0 || (snapshot.trashed && snapshot.clones == 0)) {
        return result != 0 ? result : -ENOENT;
    }
    uint64_t elsewhere =
        RBD_FEATURE_MIGRATING | RBD_FEATURE_DIRTY_CACHE | ~(uint64_t)RBD_FEATURES_KNOWN;
    out->plain = (features & elsewhere) == 0 && out->stripe_unit > 0 &&
                 out->object_size % out->stripe_unit == 0 && out->stripe_count > 0 &&
                 out->stripe_count <= STRIPE_COUNT_MAX &&
                 strlen(out->prefix) < sizeof(out->prefix) - 1;
    out->has_valid_map =
        (features & RBD_FEATURE_OBJECT_MAP) != 0 && (flags & RBD_FLAG_INVALID_MAP) == 0;
    return 0;
}

bool vol_rbd_pool_exists(void *cluster, int64_t pool_id) {
    int64_t base;
    return vol_ceph.rados_pool_get_base_tier(cluster, pool_id, &base) == 0;
}

// An OSD checks the capabilities before it looks for the object, which no image has.
int vol_rbd_try_pool(void *cluster, const struct rbd_layer *layer, int64_t pool_id, bool write) {
    static const char absent[] = "rbd_data.copygate-access-check";
    void *pool;
    int result = vol_rbd_enter_pool(cluster, layer, pool_id, &pool);
    if (result != 0) {
        return result;
    }
    result = vol_ceph.rados_stat(pool, absent, NULL, NULL);
    if (result == -ENOENT && write) {
        result = vol_ceph.rados_remove(pool, absent);
    }
    vol_ceph.rados_ioctx_destroy(pool);
    return result == -ENOENT || result == -ENOSPC || result == -EDQUOT ? 0 : result;
}
