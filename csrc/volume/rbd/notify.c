// SPDX-License-Identifier: BSD-3-Clause
//
// librbd runs every request that it gets as the lock's owner, and asks every owner for the lock. It
// has no callback for either. This code therefore redirects two of its calls to the public C++
// interface of librados. Images that others in this process have opened are not affected.
#include "volume/rbd/notify.h"

#include <pthread.h>
#include <string.h>

#include "base/bytes.h"
#include "volume/rbd/image.h"

// The names contain the versions of the types below, so another layout would not be found.
#define IOCTX      "_ZN8librados7v14_2_05IoCtx"
#define STRING     "RKNSt7__cxx1112basic_stringIcSt11char_traitsIcESaIcEEE"
#define LIST       "N4ceph6buffer7v15_2_04list"
#define AIO_WATCH  IOCTX "9aio_watchE" STRING "PNS0_13AioCompletionEPmPNS0_9WatchCtx2E"
#define AIO_NOTIFY IOCTX "10aio_notifyE" STRING "PNS0_13AioCompletionER" LIST "EmPSF_"

// The beginnings of std::string and ceph::bufferlist, and the virtual methods of WatchCtx2.
struct cxx_string {
    const char *text;
};

struct cxx_list {
    void *buffers[3];
    unsigned length;
};

struct cxx_watcher {
    void *destructors[2]; // librados does not own the object
    void (*notify)(void *self, uint64_t id, uint64_t watch, uint64_t sender, struct cxx_list *data);
    void (*error)(void *self, uint64_t watch, int error);
};

static struct {
    void *(*context)(void *pool);
    void (*assert_version)(void *pool, uint64_t version); // in its next operation
    uint8_t *(*bytes)(struct cxx_list *list);
    int (*watch)(void *, const struct cxx_string *, void *, uint64_t *, void *);
    int (*notify)(void *, const struct cxx_string *, void *, struct cxx_list *, uint64_t, void *);
} cxx;

static pthread_mutex_t filters_mutex = PTHREAD_MUTEX_INITIALIZER;
static struct cg_list filters = {&filters, &filters};

static struct rbd_image *filter_find(void *pool, const struct cxx_string *object) {
    struct rbd_image *found = NULL;
    void *context = cxx.context(pool);
    pthread_mutex_lock(&filters_mutex);
    CG_LIST_FOREACH (node, &filters) {
        struct rbd_image *image = CG_CONTAINER_OF(node, struct rbd_image, filter.node);
        if (vol_ceph.rados_cct(image->cluster) == context &&
            strcmp(image->header, object->text) == 0) {
            found = image;
        }
    }
    pthread_mutex_unlock(&filters_mutex);
    return found;
}

static bool filter_decode(struct cxx_list *data, struct rbd_note *note) {
    if (data->length < RBD_NOTE_PAYLOAD_AT) {
        return false;
    }
    note->size = data->length;
    note->bytes = cxx.bytes(data);
    note->type = cg_get_u32(note->bytes + RBD_NOTE_TYPE_AT);
    return true;
}

static void filter_on_notify(void *self, uint64_t id, uint64_t watch, uint64_t sender,
                             struct cxx_list *data) {
    struct rbd_image *image = CG_CONTAINER_OF(self, struct rbd_image, filter);
    const struct cxx_watcher **watcher = image->filter.watcher;
    struct rbd_note note = {.id = id};
    image->filter.watch = watch;
    if (!filter_decode(data, &note) || image->filter.receive(image, &note)) {
        (*watcher)->notify(watcher, id, watch, sender, data);
    }
}

static void filter_on_error(void *self, uint64_t watch, int error) {
    const struct cxx_watcher **watcher = ((struct rbd_filter *)self)->watcher;
    (*watcher)->error(watcher, watch, error);
}

// librbd also calls it to renew a watch.
static int filter_watch(void *pool, const struct cxx_string *object, void *completion,
                        uint64_t *watch, void *watcher) {
    struct rbd_image *image = filter_find(pool, object);
    if (image != NULL && (image->filter.watcher == NULL || image->filter.watcher == watcher)) {
        image->filter.watcher = watcher;
        watcher = &image->filter;
    }
    return cxx.watch(pool, object, completion, watch, watcher);
}

static int filter_notify(void *pool, const struct cxx_string *object, void *completion,
                         struct cxx_list *data, uint64_t timeout_ms, void *replies) {
    struct rbd_image *image = filter_find(pool, object);
    struct rbd_note note = {.id = 0};
    if (image == NULL || !filter_decode(data, &note) || note.type != RBD_NOTE_REQUEST_LOCK) {
        return cxx.notify(pool, object, completion, data, timeout_ms, replies);
    }
    // An IoCtx consists of the C interface's handle. librbd repeats a request that has failed.
    struct rbd_filter *filter = &image->filter;
    pthread_mutex_lock(&filter->sending);
    int result = vol_ceph.rados_stat(filter->pool, image->header, NULL, NULL);
    uint64_t version = result == 0 ? vol_ceph.rados_get_last_version(filter->pool) : UINT64_MAX;
    filter->send(image, &note);
    cxx.assert_version(&filter->pool, version);
    result = cxx.notify(&filter->pool, object, completion, data, timeout_ms, replies);
    pthread_mutex_unlock(&filter->sending);
    return result;
}

// The watch is last, so that a `watcher` proves that both calls are redirected.
static void filter_install(void) {
    if (vol_ceph_find(IOCTX "3cctEv", &cxx.context) &&
        vol_ceph_find(IOCTX "18set_assert_versionEm", &cxx.assert_version) &&
        vol_ceph_find("_Z" LIST "5c_strEv", &cxx.bytes) &&
        vol_ceph_redirect(AIO_NOTIFY, (uintptr_t)filter_notify, &cxx.notify)) {
        vol_ceph_redirect(AIO_WATCH, (uintptr_t)filter_watch, &cxx.watch);
    }
}

int vol_rbd_filter_start(struct rbd_image *image) {
    static const struct cxx_watcher methods = {.notify = filter_on_notify,
                                               .error = filter_on_error};
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    if (image->filter.receive != NULL) {
        int result =
            vol_ceph.rados_ioctx_create2(image->cluster, image->link.poolId, &image->filter.pool);
        if (result != 0) {
            return result;
        }
        vol_ceph.rados_ioctx_set_namespace(image->filter.pool, image->link.poolNamespace);
        vol_ceph.rados_set_pool_full_try(image->filter.pool);
        pthread_mutex_init(&image->filter.sending, NULL);
        pthread_once(&once, filter_install);
        image->filter.methods = &methods;
        pthread_mutex_lock(&filters_mutex);
        cg_list_push_back(&filters, &image->filter.node);
        pthread_mutex_unlock(&filters_mutex);
    }
    return 0;
}

void vol_rbd_filter_stop(struct rbd_image *image) {
    if (image->filter.methods != NULL) {
        pthread_mutex_lock(&filters_mutex);
        cg_list_remove(&image->filter.node);
        pthread_mutex_unlock(&filters_mutex);
        vol_ceph.rados_ioctx_destroy(image->filter.pool);
    }
}

void vol_rbd_answer(struct rbd_image *image, uint64_t id, int error) {
    uint8_t reply[10] = {1, 1, 4}; // two versions, the length and the result
    cg_put_u32(reply + 6, (uint32_t)error);
    vol_ceph.rados_notify_ack(image->pool, image->header, id, image->filter.watch,
                              (const char *)reply, error != 0 ? (int)sizeof(reply) : 0);
}
