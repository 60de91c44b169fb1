// SPDX-License-Identifier: BSD-3-Clause
//
// The whole chunkserver over real sockets and a real folder: statuses, quirks, restarts. The first
// argument chooses the reactor: uring or epoll.
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <pb_decode.h>
#include <pb_encode.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/uio.h>
#include <unistd.h>

#include "../patience.h"
#include "base/crc32c.h"
#include "base/reactor.h"
#include "chunkserver/chunkserver.h"
#include "chunkserver/limits.h"
#include "gateway/proto/cli2.pb.h"
#include "wireclient.h"

#define TYPE(name) curve_chunkserver_CHUNK_OP_TYPE_CHUNK_OP_##name
#define CHUNK_SIZE (16U << 20)

static int backend = CG_REACTOR_AUTO;

struct fixture {
    char folder[64];
    struct cg_chunkserver *server;
    int fd;
    struct wire_reply reply;
};

static int remove_one(const char *path, const struct stat *info, int type, struct FTW *ftw) {
    (void)info;
    (void)type;
    (void)ftw;
    return remove(path);
}

static bool leads(struct fixture *f) {
    struct cg_chunkserver_copyset copyset;
    return cg_chunkserver_copysets(f->server, &copyset, 1) == 1 && copyset.log.ready;
}

static void start(struct fixture *f) {
    char error[512] = "";
    char listen[160];
    snprintf(listen, sizeof(listen), "127.0.0.1:0,unix:%s.sock", f->folder);
    struct cg_chunkserver_options options = {
        .folder = f->folder,
        .listen = listen,
        .wal_bytes = 64U << 20,
        .reactor_backend = backend,
    };
    int result = cg_chunkserver_start(&options, &f->server, error, sizeof(error));
    if (result != 0) {
        fail_msg("start: %d %s", result, error);
    }
    const uint64_t founder = 1;
    const struct cg_copyset_spec spec = {
        .pool = 1, .copyset = 11, .self = 1, .founders = &founder, .founder_count = 1};
    assert_int_equal(0, cg_chunkserver_add_copyset(f->server, &spec));
    // The election writes to the log. A request that waits for it too long is redirected.
    AWAIT(leads(f));
    char address[128];
    cg_chunkserver_address(f->server, address, sizeof(address));
    f->fd = wire_connect(address);
}

static void stop(struct fixture *f) {
    close(f->fd);
    cg_chunkserver_stop(f->server);
}

static int set_up(void **state) {
    struct fixture *f = calloc(1, sizeof(*f));
    snprintf(f->folder, sizeof(f->folder), "/var/tmp/copygate-test-XXXXXX");
    if (mkdtemp(f->folder) == NULL) {
        return -1;
    }
    start(f);
    *state = f;
    return 0;
}

static int tear_down(void **state) {
    struct fixture *f = *state;
    stop(f);
    free(f->reply.data);
    nftw(f->folder, remove_one, 16, FTW_DEPTH | FTW_PHYS);
    free(f);
    return 0;
}

static curve_chunkserver_ChunkRequest request_of(curve_chunkserver_CHUNK_OP_TYPE type,
                                                 uint64_t chunk, uint32_t offset, uint32_t size) {
    curve_chunkserver_ChunkRequest request = curve_chunkserver_ChunkRequest_init_zero;
    request.opType = type;
    request.logicPoolId = 1;
    request.copysetId = 11;
    request.chunkId = chunk;
    request.has_offset = true;
    request.offset = offset;
    request.has_size = true;
    request.size = size;
    request.has_sn = type == TYPE(WRITE);
    request.sn = 1;
    return request;
}

static void pattern(uint8_t *data, uint32_t length, uint32_t seed) {
    for (uint32_t i = 0; i < length; i++) {
        seed = seed * 1664525 + 1013904223;
        data[i] = (uint8_t)(seed >> 24);
    }
}

// With few chunks in memory a checkpoint has to make room now and then.
static int patiently(struct fixture *f, const char *method,
                     const curve_chunkserver_ChunkRequest *request, const void *data,
                     uint32_t length) {
    int status;
    AWAIT((status = (int)wire_chunk(f->fd, method, request, data, length, &f->reply)) !=
          CG_STATUS(OVERLOAD));
    return status;
}

// Asks again as long as the contract says so: a loaded machine may refuse.
static int raise_epochs(struct fixture *f, const struct cg_epoch *epochs, uint32_t count) {
    for (;;) {
        int result = cg_chunkserver_raise_epochs(f->server, epochs, count);
        if (result != -EAGAIN && result != -EBUSY) {
            return result;
        }
    }
}

static int write_at(struct fixture *f, uint64_t chunk, uint32_t offset, const void *data,
                    uint32_t length) {
    curve_chunkserver_ChunkRequest request = request_of(TYPE(WRITE), chunk, offset, length);
    return patiently(f, "WriteChunk", &request, data, length);
}

static int read_at(struct fixture *f, uint64_t chunk, uint32_t offset, uint32_t length) {
    curve_chunkserver_ChunkRequest request = request_of(TYPE(READ), chunk, offset, length);
    return patiently(f, "ReadChunk", &request, NULL, 0);
}

static int plain(struct fixture *f, const char *method, curve_chunkserver_CHUNK_OP_TYPE type,
                 uint64_t chunk, uint32_t offset, uint32_t length) {
    curve_chunkserver_ChunkRequest request = request_of(type, chunk, offset, length);
    return (int)wire_chunk(f->fd, method, &request, NULL, 0, &f->reply);
}

static void assert_reads(struct fixture *f, uint64_t chunk, uint32_t offset,
                         const uint8_t *expected, uint32_t length) {
    assert_int_equal(CG_STATUS(SUCCESS), read_at(f, chunk, offset, length));
    assert_int_equal(length, f->reply.data_length);
    assert_memory_equal(expected, f->reply.data, length);
}

// ---- Statuses as the reference lists them

static void unknown_copyset_is_answered_6(void **state) {
    struct fixture *f = *state;
    curve_chunkserver_ChunkRequest request = request_of(TYPE(READ), 1, 0, 4096);
    request.copysetId = 99;
    assert_int_equal(CG_STATUS(COPYSET_NOTEXIST),
                     wire_chunk(f->fd, "ReadChunk", &request, NULL, 0, &f->reply));
}

static void a_chunk_never_written_is_answered_7_with_the_applied_index(void **state) {
    struct fixture *f = *state;
    assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), read_at(f, 1, 0, 4096));
    assert_true(f->reply.chunk.has_appliedIndex);
}

static void a_range_past_the_chunk_is_answered_4(void **state) {
    struct fixture *f = *state;
    assert_int_equal(CG_STATUS(INVALID_REQUEST), read_at(f, 1, CHUNK_SIZE - 4096, 8192));
    assert_int_equal(CG_STATUS(INVALID_REQUEST), read_at(f, 1, UINT32_MAX, 4096));
}

static void a_write_without_sn_is_answered_8(void **state) {
    struct fixture *f = *state;
    uint8_t data[4096] = {1};
    curve_chunkserver_ChunkRequest request = request_of(TYPE(WRITE), 1, 0, 4096);
    request.sn = 0;
    assert_int_equal(CG_STATUS(FAILURE_UNKNOWN),
                     wire_chunk(f->fd, "WriteChunk", &request, data, 4096, &f->reply));
    assert_int_equal(0, f->reply.error_code);
}

// The volume's, for who cannot ask the metadata server.
static uint64_t told_number(struct fixture *f) {
    curve_chunkserver_ChunkResponse told = curve_chunkserver_ChunkResponse_init_zero;
    pb_istream_t in = pb_istream_from_buffer(f->reply.message, f->reply.message_length);
    assert_true(pb_decode(&in, curve_chunkserver_ChunkResponse_fields, &told));
    return told.volumeSn;
}

static void an_older_sn_is_answered_backward(void **state) {
    struct fixture *f = *state;
    uint8_t data[4096] = {1};
    curve_chunkserver_ChunkRequest request = request_of(TYPE(WRITE), 1, 0, 4096);
    request.sn = 3;
    assert_int_equal(CG_STATUS(SUCCESS),
                     wire_chunk(f->fd, "WriteChunk", &request, data, 4096, &f->reply));
    request.sn = 2;
    assert_int_equal(CG_STATUS(BACKWARD),
                     wire_chunk(f->fd, "WriteChunk", &request, data, 4096, &f->reply));
    assert_int_equal(3, told_number(f));
}

static void an_attachment_of_another_size_is_refused_at_the_edge(void **state) {
    struct fixture *f = *state;
    static uint8_t data[16384];
    curve_chunkserver_ChunkRequest request = request_of(TYPE(WRITE), 1, 0, 8192);
    for (uint32_t length = 0; length <= 16384; length += 4096) {
        bool fits = length == 8192;
        assert_int_equal(fits ? CG_STATUS(SUCCESS) : CG_STATUS(INVALID_REQUEST),
                         wire_chunk(f->fd, "WriteChunk", &request, data, length, &f->reply));
    }
    request.size = CHUNK_SIZE;
    assert_int_equal(CG_STATUS(INVALID_REQUEST),
                     wire_chunk(f->fd, "WriteChunk", &request, data, 4096, &f->reply));
}

static void a_wrong_checksum_of_the_attachment_is_refused(void **state) {
    struct fixture *f = *state;
    uint8_t data[8192];
    pattern(data, sizeof(data), 5);
    curve_chunkserver_ChunkRequest request = request_of(TYPE(WRITE), 1, 100, 5000);
    request.has_attachmentCrc = true;
    request.attachmentCrc = cg_crc32c(0, data, 5000) ^ 1;
    assert_int_equal(CG_STATUS(CRC_FAIL),
                     wire_chunk(f->fd, "WriteChunk", &request, data, 5000, &f->reply));
    request.attachmentCrc ^= 1;
    assert_int_equal(CG_STATUS(SUCCESS),
                     wire_chunk(f->fd, "WriteChunk", &request, data, 5000, &f->reply));
    request = request_of(TYPE(WRITE), 1, 4096, 4096);
    request.has_attachmentCrc = true;
    request.attachmentCrc = cg_crc32c(0, data, 4096);
    assert_int_equal(CG_STATUS(SUCCESS),
                     wire_chunk(f->fd, "WriteChunk", &request, data, 4096, &f->reply));
    assert_reads(f, 1, 4096, data, 4096);
}

static void size_0_of_an_existing_chunk_is_answered_0(void **state) {
    struct fixture *f = *state;
    uint8_t data[4096] = {1};
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, data, sizeof(data)));
    assert_int_equal(CG_STATUS(SUCCESS), read_at(f, 1, 0, 0));
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, data, 0));
}

static void a_wrong_op_type_is_rpc_error_2002(void **state) {
    struct fixture *f = *state;
    plain(f, "ReadChunk", TYPE(WRITE), 1, 0, 4096);
    assert_int_equal(2002, f->reply.error_code);
}

static void unknown_methods_and_groups_are_rpc_errors(void **state) {
    struct fixture *f = *state;
    plain(f, "NoSuchMethod", TYPE(READ), 1, 0, 4096);
    assert_int_equal(1002, f->reply.error_code);
    curve_chunkserver_GetLeaderRequest2 leader = curve_chunkserver_GetLeaderRequest2_init_zero;
    leader.logicPoolId = 1;
    leader.copysetId = 77;
    wire_call(f->fd, "curve.chunkserver.CliService2", "GetLeader",
              curve_chunkserver_GetLeaderRequest2_fields, &leader, NULL, 0, &f->reply);
    assert_int_equal(2, f->reply.error_code);
}

static void clones_are_refused_and_snapshots_without_a_number(void **state) {
    struct fixture *f = *state;
    assert_int_equal(CG_STATUS(INVALID_REQUEST),
                     plain(f, "ReadChunkSnapshot", TYPE(READ_SNAP), 1, 0, 4096));
    assert_int_equal(CG_STATUS(INVALID_REQUEST),
                     plain(f, "CreateCloneChunk", TYPE(CREATE_CLONE), 1, 0, 4096));
}

static bool encode_source(pb_ostream_t *stream, const pb_field_t *field, void *const *arg) {
    static const char path[] = "/origin";
    (void)arg;
    return pb_encode_tag_for_field(stream, field) &&
           pb_encode_string(stream, (const pb_byte_t *)path, sizeof(path) - 1);
}

// A chunk whose missing data is elsewhere: taken for an ordinary one, it would read as zeros.
static void requests_that_name_a_clone_source_are_refused(void **state) {
    struct fixture *f = *state;
    uint8_t data[4096] = {1};
    curve_chunkserver_ChunkRequest request = request_of(TYPE(READ), 1, 0, 4096);
    request.cloneFileSource.funcs.encode = encode_source;
    request.has_cloneFileOffset = true;
    assert_int_equal(CG_STATUS(INVALID_REQUEST),
                     wire_chunk(f->fd, "ReadChunk", &request, NULL, 0, &f->reply));
    request.opType = TYPE(WRITE);
    request.has_sn = true;
    request.sn = 1;
    assert_int_equal(CG_STATUS(INVALID_REQUEST),
                     wire_chunk(f->fd, "WriteChunk", &request, data, sizeof(data), &f->reply));
    assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), read_at(f, 1, 0, 4096)); // nothing was written
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, data, sizeof(data)));
    request.opType = TYPE(READ);
    assert_int_equal(CG_STATUS(INVALID_REQUEST),
                     wire_chunk(f->fd, "ReadChunk", &request, NULL, 0, &f->reply));
}

static void deleting_is_answered_0_whether_there_is_a_chunk_or_not(void **state) {
    struct fixture *f = *state;
    uint8_t data[4096] = {1};
    assert_int_equal(CG_STATUS(SUCCESS), plain(f, "DeleteChunk", TYPE(DELETE), 1, 0, 0));
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, data, sizeof(data)));
    assert_int_equal(CG_STATUS(SUCCESS), plain(f, "DeleteChunk", TYPE(DELETE), 1, 0, 0));
    assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), read_at(f, 1, 0, 4096));
    char path[160];
    snprintf(path, sizeof(path), "%s/chunks/1-11/chunk_1", f->folder);
    assert_int_equal(-1, access(path, F_OK));
}

// ---- The captured conversation

static size_t from_hex(const char *hex, uint8_t *out) {
    size_t length = strlen(hex) / 2;
    for (size_t i = 0; i < length; i++) {
        unsigned value;
        sscanf(hex + 2 * i, "%2x", &value);
        out[i] = (uint8_t)value;
    }
    return length;
}

static void libcurves_captured_messages_are_answered_in_its_form(void **state) {
    struct fixture *f = *state;
    uint8_t frame[8192];
    uint8_t reply[8192];
    size_t head = from_hex(
        "505250430000104d0000003a0a2c0a1e63757276652e6368756e6b7365727665722e4368756e6b536572"
        "76696365120a57726974654368756e6b18002082808080902128802008021001180b200130804038802048"
        "01900103",
        frame);
    for (size_t i = 0; i < 4096; i++) {
        frame[head + i] = (uint8_t)"CURVEBS!"[i % 8];
    }
    wire_send(f->fd, frame, head + 4096);
    uint8_t expected[64];
    // Only the applied index is our own: it is 2 here, behind the leader's first entry, and 1540
    // (840c) there.
    size_t length =
        from_hex("50525043000000110000000d1202080018002082808080902108001802", expected);
    assert_int_equal(length, wire_receive(f->fd, reply, length));
    assert_memory_equal(expected, reply, length);

    head = from_hex("5052504300000044000000360a2b0a1e63757276652e6368756e6b7365727665722e4368756e"
                    "6b536572766963651209526561644368756e6b18002080808080804008011001180b2001308040"
                    "388020",
                    frame);
    wire_send(f->fd, frame, head);
    length = from_hex("5052504300001014000000101202080018002080808080804028802008001802", expected);
    assert_int_equal(length + 4096, wire_receive(f->fd, reply, length + 4096));
    assert_memory_equal(expected, reply, length);
    for (size_t i = 0; i < 4096; i++) {
        assert_int_equal("CURVEBS!"[i % 8], reply[length + i]);
    }

    head = from_hex("5052504300000039000000350a2a0a1d63757276652e6368756e6b7365727665722e436c6953"
                    "6572766963653212094765744c65616465721800208280808090200801100b",
                    frame);
    wire_send(f->fd, frame, head);
    size_t got = wire_receive(f->fd, reply, 12 + 13);
    assert_int_equal(25, got);
    got = wire_receive(f->fd, reply, reply[7] - 13U);
    assert_int_equal(0x0a, reply[0]); // field 1, the leader
    assert_int_equal(0x1a, reply[2]); // its field 3, the address
    assert_memory_equal("127.0.0.1:", reply + 4, 10);
    assert_memory_equal(":0", reply + got - 2, 2);
}

// ---- Data

static void unaligned_writes_are_merged(void **state) {
    struct fixture *f = *state;
    static uint8_t model[65536];
    static uint8_t data[40000];
    uint32_t seed = 7;
    for (int i = 0; i < 200; i++) {
        seed = seed * 1664525 + 1013904223;
        uint32_t offset = (seed >> 8) % 25000;
        seed = seed * 1664525 + 1013904223;
        uint32_t length = 1 + (seed >> 8) % (i % 4 == 0 ? 40000 : 600);
        pattern(data, length, seed);
        memcpy(model + offset, data, length);
        assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 3, offset, data, length));
        if (i % 20 == 0) {
            assert_reads(f, 3, 0, model, sizeof(model));
            stop(f);
            start(f);
        }
    }
    assert_reads(f, 3, 0, model, sizeof(model));
    assert_reads(f, 3, 513, model + 513, 12345);
}

static void a_mebibyte_that_begins_inside_a_block_is_one_request(void **state) {
    struct fixture *f = *state;
    uint8_t *data = malloc(2U << 20);
    pattern(data, 2U << 20, 3);
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 12345, data, 1U << 20));
    assert_reads(f, 1, 12345, data, 1U << 20);
    assert_int_equal(CG_STATUS(INVALID_REQUEST), write_at(f, 1, 0, data, (1U << 20) + 8192));
    free(data);
}

static uint64_t blocks_used(struct fixture *f, uint64_t chunk) {
    char path[160];
    snprintf(path, sizeof(path), "%s/chunks/1-11/chunk_%lu", f->folder, (unsigned long)chunk);
    struct stat info;
    assert_int_equal(0, stat(path, &info));
    return (uint64_t)info.st_blocks * 512;
}

static void trim_returns_space_and_block_status_tells(void **state) {
    struct fixture *f = *state;
    uint8_t *data = malloc(1U << 20);
    pattern(data, 1U << 20, 3);
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, data, 1U << 20));
    stop(f); // the checkpoint writes the blocks, so that they count
    start(f);
    uint64_t before = blocks_used(f, 1);
    assert_int_equal(CG_STATUS(SUCCESS),
                     plain(f, "TrimChunk", TYPE(TRIM), 1, 4000, (512U << 10) + 200));
    memset(data + 4096, 0, 512U << 10);
    // An operation on the same blocks waits for the trim.
    assert_reads(f, 1, 0, data, 1U << 20);
    assert_true(before - blocks_used(f, 1) >= 512U << 10);
    assert_int_equal(CG_STATUS(SUCCESS),
                     plain(f, "GetBlockStatus", TYPE(BLOCK_STATUS), 1, 0, 2U << 20));
    uint32_t runs[] = {1U << 1 | 1U, 128U << 1, 127U << 1 | 1U, 256U << 1};
    assert_int_equal(4, f->reply.run_count);
    assert_memory_equal(runs, f->reply.runs, sizeof(runs));
    free(data);
}

static void write_zeroes_makes_holes_or_keeps_blocks(void **state) {
    struct fixture *f = *state;
    static uint8_t data[65536];
    pattern(data, sizeof(data), 9);
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, data, sizeof(data)));
    assert_int_equal(CG_STATUS(SUCCESS),
                     plain(f, "WriteZeroesChunk", TYPE(WRITE_ZEROES), 1, 1000, 20000));
    memset(data + 1000, 0, 20000);
    assert_reads(f, 1, 0, data, sizeof(data));
    curve_chunkserver_ChunkRequest request = request_of(TYPE(WRITE_ZEROES), 1, 30000, 1U << 20);
    request.has_noHole = true;
    request.noHole = true;
    assert_int_equal(CG_STATUS(SUCCESS),
                     wire_chunk(f->fd, "WriteZeroesChunk", &request, NULL, 0, &f->reply));
    memset(data + 30000, 0, sizeof(data) - 30000);
    assert_reads(f, 1, 0, data, sizeof(data));
    assert_int_equal(CG_STATUS(SUCCESS),
                     plain(f, "GetBlockStatus", TYPE(BLOCK_STATUS), 1, 0, 1U << 20));
    uint32_t runs[] = {1U << 1 | 1U, 4U << 1, 251U << 1 | 1U};
    assert_int_equal(3, f->reply.run_count);
    assert_memory_equal(runs, f->reply.runs, sizeof(runs));
}

static void compare_and_write_writes_only_if_equal(void **state) {
    struct fixture *f = *state;
    static uint8_t data[2 * 5000];
    static uint8_t stored[65536];
    pattern(stored, sizeof(stored), 1);
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, stored, sizeof(stored)));
    pattern(data + 5000, 5000, 2);
    memcpy(data, stored + 777, 5000);
    data[4321] ^= 1;
    curve_chunkserver_ChunkRequest request = request_of(TYPE(COMPARE_AND_WRITE), 1, 777, 5000);
    request.has_sn = true;
    assert_int_equal(CG_STATUS(MISCOMPARE), wire_chunk(f->fd, "CompareAndWriteChunk", &request,
                                                       data, sizeof(data), &f->reply));
    assert_int_equal(4321, f->reply.chunk.mismatchOffset);
    assert_reads(f, 1, 0, stored, sizeof(stored));
    data[4321] ^= 1;
    assert_int_equal(CG_STATUS(SUCCESS), wire_chunk(f->fd, "CompareAndWriteChunk", &request, data,
                                                    sizeof(data), &f->reply));
    memcpy(stored + 777, data + 5000, 5000);
    assert_reads(f, 1, 0, stored, sizeof(stored));
}

static void a_retry_takes_effect_once_also_after_a_restart(void **state) {
    struct fixture *f = *state;
    uint8_t a[4096];
    uint8_t b[4096];
    pattern(a, sizeof(a), 1);
    pattern(b, sizeof(b), 2);
    curve_chunkserver_ChunkRequest request = request_of(TYPE(WRITE), 1, 0, 4096);
    request.has_clientId = true;
    request.clientId = 5;
    request.has_sequence = true;
    request.sequence = 10;
    curve_chunkserver_ChunkRequest second = request;
    second.sequence = 11;
    assert_int_equal(CG_STATUS(SUCCESS),
                     wire_chunk(f->fd, "WriteChunk", &request, a, 4096, &f->reply));
    assert_int_equal(CG_STATUS(SUCCESS),
                     wire_chunk(f->fd, "WriteChunk", &second, b, 4096, &f->reply));
    for (int i = 0; i < 2; i++) {
        assert_int_equal(CG_STATUS(SUCCESS),
                         wire_chunk(f->fd, "WriteChunk", &request, a, 4096, &f->reply));
        assert_reads(f, 1, 0, b, 4096);
        stop(f);
        start(f);
    }
    second.sequence = 12;
    second.has_settledBelow = true;
    second.settledBelow = 12;
    assert_int_equal(CG_STATUS(SUCCESS),
                     wire_chunk(f->fd, "WriteChunk", &second, b, 4096, &f->reply));
    assert_int_equal(CG_STATUS(SETTLED),
                     wire_chunk(f->fd, "WriteChunk", &request, a, 4096, &f->reply));
    assert_reads(f, 1, 0, b, 4096);
}

// The status, or minus the RPC's error code.
static int update_epoch(struct fixture *f, uint64_t file, uint64_t epoch) {
    curve_chunkserver_UpdateEpochRequest request = {.fileId = file, .epoch = epoch};
    curve_chunkserver_UpdateEpochResponse response = {0};
    wire_call(f->fd, "curve.chunkserver.ChunkService", "UpdateEpoch",
              curve_chunkserver_UpdateEpochRequest_fields, &request, NULL, 0, &f->reply);
    if (f->reply.error_code != 0) {
        return -f->reply.error_code;
    }
    pb_istream_t stream = pb_istream_from_buffer(f->reply.message, f->reply.message_length);
    assert_true(pb_decode(&stream, curve_chunkserver_UpdateEpochResponse_fields, &response));
    return (int)response.status;
}

// It would count as one of a copyset's members that has the epoch.
static void no_client_declares_a_volume_gone_for_good(void **state) {
    struct fixture *f = *state;
    assert_int_equal(-CG_RPC_EREQUEST, update_epoch(f, 3, CG_EPOCH_PURGED));
}

static void a_chunkserver_without_copysets_knows_of_no_epoch(void **state) {
    struct fixture *f = *state;
    uint8_t data[4096] = {1};
    curve_chunkserver_ChunkRequest write = request_of(TYPE(WRITE), 1, 0, 4096);
    assert_int_equal(CG_STATUS(SUCCESS),
                     wire_chunk(f->fd, "WriteChunk", &write, data, 4096, &f->reply)); // it leads
    assert_int_equal(CG_STATUS(SUCCESS), update_epoch(f, 3, 5));
    struct cg_chunkserver_copyset copyset;
    assert_int_equal(1, cg_chunkserver_copysets(f->server, &copyset, 1));
    assert_int_equal(
        0, cg_chunkserver_remove_copyset(f->server, copyset.pool, copyset.copyset, copyset.member));
    assert_int_equal(-11, update_epoch(f, 3, 5)); // CurveBS's client asks again
    // The host has nothing to wait for.
    assert_int_equal(0, cg_chunkserver_raise_epochs(f->server, &(struct cg_epoch){3, 5}, 1));
}

static void an_older_epoch_is_fenced_also_after_a_restart(void **state) {
    struct fixture *f = *state;
    uint8_t data[4096] = {1};
    curve_chunkserver_ChunkRequest write = request_of(TYPE(WRITE), 1, 0, 4096);
    write.has_fileId = write.has_epoch = true;
    write.fileId = 3;
    write.epoch = 4;
    // A file that nobody has announced passes, as on CurveBS.
    assert_int_equal(CG_STATUS(SUCCESS),
                     wire_chunk(f->fd, "WriteChunk", &write, data, 4096, &f->reply));
    assert_int_equal(CG_STATUS(SUCCESS), update_epoch(f, 3, 5));
    assert_int_equal(CG_STATUS(EPOCH_TOO_OLD), update_epoch(f, 3, 4));
    for (int i = 0; i < 2; i++) {
        assert_int_equal(CG_STATUS(EPOCH_TOO_OLD),
                         wire_chunk(f->fd, "WriteChunk", &write, data, 4096, &f->reply));
        curve_chunkserver_ChunkRequest read = request_of(TYPE(READ), 1, 0, 4096);
        read.has_fileId = read.has_epoch = true;
        read.fileId = 3;
        read.epoch = 4;
        assert_int_equal(CG_STATUS(SUCCESS),
                         wire_chunk(f->fd, "ReadChunk", &read, NULL, 0, &f->reply));
        read.has_strictEpoch = read.strictEpoch = true;
        assert_int_equal(CG_STATUS(EPOCH_TOO_OLD),
                         wire_chunk(f->fd, "ReadChunk", &read, NULL, 0, &f->reply));
        read.epoch = 5;
        assert_int_equal(CG_STATUS(SUCCESS),
                         wire_chunk(f->fd, "ReadChunk", &read, NULL, 0, &f->reply));
        stop(f);
        start(f);
    }
}

static curve_chunkserver_ChunkRequest of_volume(curve_chunkserver_CHUNK_OP_TYPE type, uint64_t file,
                                                uint64_t volume_offset) {
    curve_chunkserver_ChunkRequest request = request_of(type, 1, 0, 4096);
    request.has_fileId = request.has_volumeOffset = true;
    request.fileId = file;
    request.volumeOffset = volume_offset;
    return request;
}

static int ask(struct fixture *f, const char *method,
               const curve_chunkserver_ChunkRequest *request) {
    static const uint8_t data[8192] = {1};
    uint32_t length = request->opType == TYPE(WRITE)               ? 4096
                      : request->opType == TYPE(COMPARE_AND_WRITE) ? 8192
                                                                   : 0;
    return (int)wire_chunk(f->fd, method, request, data, length, &f->reply);
}

static void a_chunk_serves_the_place_in_the_volume_that_wrote_it_first(void **state) {
    struct fixture *f = *state;
    const uint64_t place = 5 * (uint64_t)CHUNK_SIZE;
    curve_chunkserver_ChunkRequest owner = of_volume(TYPE(WRITE), 3, place);
    assert_int_equal(CG_STATUS(SUCCESS), ask(f, "WriteChunk", &owner));
    const struct {
        const char *method;
        curve_chunkserver_CHUNK_OP_TYPE type;
    } methods[] = {
        {"WriteChunk", TYPE(WRITE)},
        {"ReadChunk", TYPE(READ)},
        {"WriteZeroesChunk", TYPE(WRITE_ZEROES)},
        {"TrimChunk", TYPE(TRIM)},
        {"CompareAndWriteChunk", TYPE(COMPARE_AND_WRITE)},
        {"GetBlockStatus", TYPE(BLOCK_STATUS)},
        {"DeleteChunk", TYPE(DELETE)},
    };
    for (int restarted = 0; restarted < 2; restarted++) {
        for (unsigned i = 0; i < sizeof(methods) / sizeof(methods[0]); i++) {
            curve_chunkserver_ChunkRequest other = of_volume(methods[i].type, 4, place);
            other.has_sn = true;
            assert_int_equal(CG_STATUS(OTHER_VOLUME), ask(f, methods[i].method, &other));
            assert_int_equal(0, f->reply.data_length);
            other = of_volume(methods[i].type, 3, place + CHUNK_SIZE);
            other.has_sn = true;
            assert_int_equal(CG_STATUS(OTHER_VOLUME), ask(f, methods[i].method, &other));
            other = of_volume(methods[i].type, 4, 0);
            other.has_sn = true;
            other.has_volumeOffset = false; // as CurveBS's clients
            assert_int_equal(CG_STATUS(INVALID_REQUEST), ask(f, methods[i].method, &other));
        }
        // An MDS that has given the chunk up for another volume is told that it is gone.
        assert_int_equal(0, cg_chunkserver_reclaim(f->server, 1, 11, 1, 4, 0));
        owner = of_volume(TYPE(READ), 3, place);
        assert_int_equal(CG_STATUS(SUCCESS), ask(f, "ReadChunk", &owner));
        assert_int_equal(CG_STATUS(SUCCESS), read_at(f, 1, 0, 4096)); // does not say
        stop(f);
        start(f);
    }
    owner = of_volume(TYPE(READ), 3, place + 4096);
    assert_int_equal(CG_STATUS(INVALID_REQUEST),
                     ask(f, "ReadChunk", &owner)); // no chunk begins there
    // A replica that has just moved away must not report its chunks as deleted.
    assert_int_equal(-EPERM, cg_chunkserver_reclaim(f->server, 1, 99, 1, 3, place + 1));
    assert_int_equal(0, cg_chunkserver_reclaim(f->server, 1, 11, 1, 3, place + 1));
    assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), read_at(f, 1, 0, 4096));
}

static void chunk_info_and_hash_answer(void **state) {
    struct fixture *f = *state;
    uint8_t data[8192];
    pattern(data, sizeof(data), 4);
    curve_chunkserver_GetChunkInfoRequest info = {1, 11, 1};
    curve_chunkserver_GetChunkInfoResponse info_reply =
        curve_chunkserver_GetChunkInfoResponse_init_zero;
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, data, sizeof(data)));
    wire_call(f->fd, "curve.chunkserver.ChunkService", "GetChunkInfo",
              curve_chunkserver_GetChunkInfoRequest_fields, &info, NULL, 0, &f->reply);
    pb_istream_t stream = pb_istream_from_buffer(f->reply.message, f->reply.message_length);
    assert_true(pb_decode(&stream, curve_chunkserver_GetChunkInfoResponse_fields, &info_reply));
    assert_int_equal(1, info_reply.chunkSn_count);
    assert_int_equal(1, info_reply.chunkSn[0]);

    curve_chunkserver_GetChunkHashRequest hash = {1, 11, 1, 4096, 4096};
    curve_chunkserver_GetChunkHashResponse hash_reply =
        curve_chunkserver_GetChunkHashResponse_init_zero;
    wire_call(f->fd, "curve.chunkserver.ChunkService", "GetChunkHash",
              curve_chunkserver_GetChunkHashRequest_fields, &hash, NULL, 0, &f->reply);
    stream = pb_istream_from_buffer(f->reply.message, f->reply.message_length);
    assert_true(pb_decode(&stream, curve_chunkserver_GetChunkHashResponse_fields, &hash_reply));
    char expected[32];
    snprintf(expected, sizeof(expected), "%u", cg_crc32c(0, data + 4096, 4096));
    assert_string_equal(expected, hash_reply.hash);
}

// ---- Snapshots

static void write_as(struct fixture *f, uint64_t sn, uint64_t newest, uint32_t block,
                     uint8_t fill) {
    uint8_t data[4096];
    memset(data, fill, sizeof(data));
    curve_chunkserver_ChunkRequest request = request_of(TYPE(WRITE), 1, block * 4096, 4096);
    request.sn = sn;
    request.has_newestSnapshot = true;
    request.newestSnapshot = newest;
    assert_int_equal(CG_STATUS(SUCCESS), patiently(f, "WriteChunk", &request, data, sizeof(data)));
}

// Blocks 0 to 3 as the snapshot shows them, by their byte.
static void assert_shows(struct fixture *f, uint64_t snapshot, const char *expected) {
    curve_chunkserver_ChunkRequest request = request_of(TYPE(READ_SNAP), 1, 0, 4 * 4096);
    request.has_sn = true;
    request.sn = snapshot;
    assert_int_equal(CG_STATUS(SUCCESS), patiently(f, "ReadChunkSnapshot", &request, NULL, 0));
    for (uint32_t i = 0; i < 4 * 4096; i++) {
        assert_int_equal(expected[i / 4096] == '-' ? 0 : expected[i / 4096], f->reply.data[i]);
    }
}

// A letter for each of blocks 0 to 3: x: allocated, or changed since `since`.
static void assert_status(struct fixture *f, uint64_t snapshot, uint64_t since,
                          const char *expected) {
    curve_chunkserver_ChunkRequest request = request_of(TYPE(BLOCK_STATUS), 1, 0, 4 * 4096);
    request.has_sn = snapshot != 0;
    request.sn = snapshot;
    request.has_changedSince = since != 0;
    request.changedSince = since;
    assert_int_equal(CG_STATUS(SUCCESS), patiently(f, "GetBlockStatus", &request, NULL, 0));
    char found[5] = "";
    for (uint32_t run = 0; run < f->reply.run_count; run++) {
        for (uint32_t i = 0; i < f->reply.runs[run] >> 1; i++) {
            strcat(found, (f->reply.runs[run] & 1) != 0 ? "x" : "-");
        }
    }
    assert_string_equal(expected, found);
}

// As how much it is below 4.
static bool encode_snapshot_2(pb_ostream_t *stream, const pb_field_t *field, void *const *arg) {
    static const uint32_t below = 2;
    (void)arg;
    return pb_encode_tag(stream, PB_WT_STRING, field->tag) && pb_encode_varint(stream, 4) &&
           pb_encode_fixed32(stream, &below);
}

static void snapshots_are_read_compared_and_forgotten(void **state) {
    struct fixture *f = *state;
    write_as(f, 1, 0, 0, 'a');
    write_as(f, 1, 0, 1, 'b');
    write_as(f, 2, 1, 1, 'c'); // after snapshot 1
    write_as(f, 2, 1, 2, 'd');
    curve_chunkserver_ChunkRequest trim = request_of(TYPE(TRIM), 1, 0, 4096);
    trim.has_sn = trim.has_newestSnapshot = true;
    trim.sn = 3; // after snapshot 2
    trim.newestSnapshot = 2;
    assert_int_equal(CG_STATUS(SUCCESS), patiently(f, "TrimChunk", &trim, NULL, 0));
    for (int life = 0; life < 2; life++) {
        assert_shows(f, 1, "ab--");
        assert_shows(f, 2, "acd-");
        assert_shows(f, 3, "-cd-");
        assert_status(f, 1, 0, "xx--");
        assert_status(f, 2, 0, "xxx-");
        assert_status(f, 0, 0, "-xx-");
        assert_status(f, 2, 1, "-xx-");
        assert_status(f, 0, 1, "xxx-");
        assert_status(f, 0, 2, "x---");
        stop(f);
        start(f);
    }
    curve_chunkserver_ChunkRequest forget = request_of(TYPE(DELETE_SNAP), 1, 0, 0);
    forget.has_correctedSn = true;
    forget.correctedSn = 4;
    forget.snapshots.funcs.encode = encode_snapshot_2;
    assert_int_equal(CG_STATUS(SUCCESS),
                     patiently(f, "DeleteChunkSnapshotOrCorrectSn", &forget, NULL, 0));
    assert_shows(f, 2, "acd-");
    curve_chunkserver_GetChunkInfoRequest info = {1, 11, 1};
    curve_chunkserver_GetChunkInfoResponse told = curve_chunkserver_GetChunkInfoResponse_init_zero;
    wire_call(f->fd, "curve.chunkserver.ChunkService", "GetChunkInfo",
              curve_chunkserver_GetChunkInfoRequest_fields, &info, NULL, 0, &f->reply);
    pb_istream_t stream = pb_istream_from_buffer(f->reply.message, f->reply.message_length);
    assert_true(pb_decode(&stream, curve_chunkserver_GetChunkInfoResponse_fields, &told));
    assert_int_equal(2, told.chunkSn_count); // the present one, and block 0's from before
    assert_int_equal(4, told.chunkSn[0]);
    assert_int_equal(1, told.chunkSn[1]);
}

// Writes of volume 7 with the number that it had until snapshot 1.
// A prune locks its chunk. If many ran side by side, each would hold its lock until all had ended.
static void a_prune_begins_only_when_the_last_one_has_freed_its_blocks(void **state) {
    struct fixture *f = *state;
    const uint32_t blocks = 128;
    for (uint64_t sn = 1; sn <= 2; sn++) {
        for (uint32_t block = 0; block < 2 * blocks; block += 2) {
            write_as(f, sn, sn - 1, block, 'a');
        }
    }
    stop(f); // moves the blocks from the log to the chunk
    start(f);
    uint64_t before = blocks_used(f, 1);
    assert_int_equal(0, cg_chunkserver_prune(f->server, 1, 11, 1, 0, 0, 3, NULL, 0));
    int result;
    AWAIT((result = cg_chunkserver_prune(f->server, 1, 11, 2, 0, 0, 3, NULL, 0)) != -EBUSY);
    assert_int_equal(0, result);
    // The file system may need a few blocks more or less for the file's extents.
    assert_true(blocks_used(f, 1) <= before - (blocks - 4) * 4096);
}

static int write_late(struct fixture *f, uint64_t chunk) {
    static const uint8_t data[4096] = {1};
    curve_chunkserver_ChunkRequest request = request_of(TYPE(WRITE), chunk, 0, sizeof(data));
    request.has_fileId = true;
    request.fileId = 7;
    return patiently(f, "WriteChunk", &request, data, sizeof(data));
}

static int read_snapshot_1(struct fixture *f, uint64_t chunk) {
    curve_chunkserver_ChunkRequest request = request_of(TYPE(READ_SNAP), chunk, 0, 4096);
    request.has_sn = request.has_fileId = true;
    request.fileId = 7;
    return patiently(f, "ReadChunkSnapshot", &request, NULL, 0);
}

static void what_a_snapshot_has_shown_a_late_write_does_not_change(void **state) {
    struct fixture *f = *state;
    assert_int_equal(CG_STATUS(SUCCESS), write_late(f, 1));
    assert_int_equal(CG_STATUS(SUCCESS), read_snapshot_1(f, 1));
    assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), read_snapshot_1(f, 2));
    for (int life = 0; life < 2; life++) {
        for (uint64_t chunk = 1; chunk <= 2; chunk++) {
            assert_int_equal(CG_STATUS(BACKWARD), write_late(f, chunk));
            assert_int_equal(2, told_number(f));
        }
        assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), read_snapshot_1(f, 2));
        stop(f);
        start(f);
    }
}

// No number is kept of it: there is nothing to wait for.
static void a_snapshot_of_a_volume_that_is_gone_for_good_is_answered(void **state) {
    struct fixture *f = *state;
    assert_int_equal(CG_STATUS(SUCCESS), write_late(f, 1));
    const struct cg_epoch gone = {7, CG_EPOCH_PURGED};
    assert_int_equal(0, raise_epochs(f, &gone, 1));
    assert_int_equal(CG_STATUS(SUCCESS), read_snapshot_1(f, 1));
}

// ---- Damage and garbage

static unsigned cached_pages(int fd, size_t length) {
    void *map = mmap(NULL, length, PROT_READ, MAP_SHARED, fd, 0);
    unsigned char *pages = calloc(1, length / 4096);
    assert_int_equal(0, mincore(map, length, pages));
    unsigned count = 0;
    for (size_t i = 0; i < length / 4096; i++) {
        count += pages[i] & 1;
    }
    free(pages);
    munmap(map, length);
    return count;
}

static void a_stream_passes_the_page_cache_and_shows_a_write_ahead_of_it(void **state) {
    enum { MIB = 1 << 20, LENGTH = 8 * MIB };
    struct fixture *f = *state;
    static uint8_t data[LENGTH];
    pattern(data, LENGTH, 9);
    for (uint32_t at = 0; at < LENGTH; at += MIB) {
        assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, at, data + at, MIB));
    }
    stop(f);
    start(f);
    assert_reads(f, 1, 0, data, 4096);
    char path[128];
    snprintf(path, sizeof(path), "%s/chunks/1-11/chunk_1", f->folder);
    int fd = open(path, O_RDONLY);
    assert_int_equal(0, posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED));
    // Not every file system evicts pages, and tells which it has.
    uint8_t byte;
    bool is_cold =
        preadv2(fd, &(struct iovec){&byte, 1}, 1, CHUNK_SIZE, RWF_NOWAIT) < 0 && errno == EAGAIN;
    for (uint32_t at = 0; at < LENGTH - MIB; at += MIB) {
        assert_reads(f, 1, at, data + at, MIB);
    }
    assert_true(!is_cold || cached_pages(fd, LENGTH) * (size_t)getpagesize() < LENGTH / 4);
    close(fd);
    uint8_t *last = data + LENGTH - MIB;
    pattern(last, 4096, 10);
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, LENGTH - MIB, last, 4096));
    assert_reads(f, 1, LENGTH - MIB, last, MIB);
}

static void rotten_data_is_never_returned(void **state) {
    struct fixture *f = *state;
    uint8_t data[8192];
    pattern(data, sizeof(data), 4);
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, data, sizeof(data)));
    stop(f);
    char path[160];
    snprintf(path, sizeof(path), "%s/chunks/1-11/chunk_1", f->folder);
    int fd = open(path, O_RDWR);
    uint8_t byte = (uint8_t)(data[4100] ^ 4);
    assert_int_equal(1, pwrite(fd, &byte, 1, 65536 + 4100));
    close(fd);
    start(f);
    assert_reads(f, 1, 0, data, 4096);
    assert_int_equal(CG_STATUS(CRC_FAIL), read_at(f, 1, 4000, 200));
    assert_int_equal(0, f->reply.data_length);
    // A whole new block repairs it; merging into it does not.
    assert_int_equal(CG_STATUS(CRC_FAIL), write_at(f, 1, 5000, data, 10));
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 4096, data + 4096, 4096));
    assert_reads(f, 1, 0, data, sizeof(data));
}

static void lost_metadata_is_refused_not_guessed(void **state) {
    struct fixture *f = *state;
    uint8_t data[4096] = {1};
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, data, sizeof(data)));
    stop(f);
    char path[160];
    snprintf(path, sizeof(path), "%s/chunks/1-11/chunk_1", f->folder);
    int fd = open(path, O_RDWR);
    static uint8_t garbage[65536];
    memset(garbage, 0xa5, sizeof(garbage));
    assert_int_equal(sizeof(garbage), pwrite(fd, garbage, sizeof(garbage), 0));
    close(fd);
    start(f);
    assert_int_equal(CG_STATUS(CRC_FAIL), read_at(f, 1, 0, 4096));
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, data, sizeof(data)));
    assert_reads(f, 1, 0, data, sizeof(data));
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 2, 0, data, sizeof(data)));
}

static void garbage_harms_nobody(void **state) {
    struct fixture *f = *state;
    char address[128];
    cg_chunkserver_address(f->server, address, sizeof(address));
    uint8_t data[4096];
    for (uint32_t seed = 1; seed <= 40; seed++) {
        int fd = wire_connect(address);
        pattern(data, sizeof(data), seed);
        if (seed % 2 == 0) {
            memcpy(data, "PRPC\0\0\0\x80\0\0\0\x20", 12);
        }
        send(fd, data, 12 + seed * 7, MSG_NOSIGNAL);
        close(fd);
    }
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, data, sizeof(data)));
    assert_reads(f, 1, 0, data, sizeof(data));
}

static void a_second_server_on_the_folder_and_foreign_folders_are_refused(void **state) {
    struct fixture *f = *state;
    struct cg_chunkserver *other;
    char error[512];
    struct cg_chunkserver_options options = {.folder = f->folder, .listen = "127.0.0.1:0"};
    assert_int_equal(-EBUSY, cg_chunkserver_start(&options, &other, error, sizeof(error)));
    options.folder = "/nonexistent";
    assert_int_equal(-ENOENT, cg_chunkserver_start(&options, &other, error, sizeof(error)));
    char foreign[] = "/var/tmp/copygate-test-XXXXXX";
    assert_non_null(mkdtemp(foreign));
    char path[64];
    snprintf(path, sizeof(path), "%s/photos", foreign);
    assert_int_equal(0, mkdir(path, 0700));
    options.folder = foreign;
    assert_int_equal(-ENOTEMPTY, cg_chunkserver_start(&options, &other, error, sizeof(error)));
    assert_non_null(strstr(error, "is not empty and is not a chunkserver data directory"));
    nftw(foreign, remove_one, 16, FTW_DEPTH | FTW_PHYS);
}

static void the_host_reclaims_chunks_and_reads_counters(void **state) {
    struct fixture *f = *state;
    uint8_t data[4096] = {1};
    assert_int_equal(CG_STATUS(SUCCESS), write_at(f, 1, 0, data, sizeof(data)));
    struct cg_chunkserver_copyset copyset;
    assert_int_equal(1, cg_chunkserver_copysets(f->server, &copyset, 1));
    assert_int_equal(11, copyset.copyset);
    // The entry is applied after the answer.
    for (uint64_t end = patience_deadline(); copyset.log.applied_index < 2 && patience_left(end);) {
        usleep(1000);
        assert_int_equal(1, cg_chunkserver_copysets(f->server, &copyset, 1));
    }
    assert_int_equal(2, copyset.log.applied_index); // the leader's first, and ours
    assert_int_equal(0, cg_chunkserver_reclaim(f->server, 1, 11, 1, 0, 0));
    assert_int_equal(CG_STATUS(CHUNK_NOTEXIST), read_at(f, 1, 0, 4096));
    struct cg_chunkserver_stats stats;
    cg_chunkserver_stats(f->server, &stats);
    assert_int_equal(1, stats.writes);
    assert_int_equal(4096, stats.written_bytes);
    assert_int_equal(1, stats.reads);
    assert_int_equal(1, stats.copysets);
    assert_int_equal(0, stats.disk_error);
    assert_true(stats.capacity_bytes > stats.free_bytes);
}

// Whatever takes them, the disk has its own: the server writes to chunks that it never opened.
static void the_disk_works_when_the_process_has_no_descriptor_left(void **state) {
    struct fixture *f = *state;
    struct rlimit before;
    assert_int_equal(0, getrlimit(RLIMIT_NOFILE, &before));
    stop(f);
    struct rlimit low = {.rlim_cur = 256, .rlim_max = before.rlim_max};
    assert_int_equal(0, setrlimit(RLIMIT_NOFILE, &low));
    start(f);
    assert_int_equal(CG_STATUS(CHUNK_NOTEXIST),
                     read_at(f, 1, 0, 4096)); // the connection is accepted
    int taken[256];
    unsigned count = 0;
    while ((taken[count] = dup(0)) >= 0) {
        count++;
    }
    uint8_t data[4096] = {1};
    for (uint64_t chunk = 1; chunk <= 150; chunk++) { // more than may be open at once
        data[1] = (uint8_t)chunk;
        assert_int_equal(CG_STATUS(SUCCESS), write_at(f, chunk, 0, data, sizeof(data)));
    }
    for (uint64_t chunk = 1; chunk <= 150; chunk++) {
        data[1] = (uint8_t)chunk;
        assert_reads(f, chunk, 0, data, sizeof(data));
    }
    struct cg_chunkserver_stats stats;
    cg_chunkserver_stats(f->server, &stats);
    assert_int_equal(0, stats.disk_error);
    while (count-- > 0) {
        close(taken[count]);
    }
    stop(f);
    assert_int_equal(0, setrlimit(RLIMIT_NOFILE, &before));
    start(f);
}

static void chunk_files_get_more_descriptors_only_from_a_generous_limit(void **state) {
    (void)state;
    static const struct {
        uint64_t files;
        uint32_t chunk_files, connections;
    } cases[] = {{182, 16, 17},      {1024, 332, 332},    {4096, 512, 2456},
                 {8192, 1024, 4096}, {65536, 4096, 4096}, {RLIM_INFINITY, 4096, 4096}};
    for (size_t i = 0; i < sizeof(cases) / sizeof(cases[0]); i++) {
        struct cg_limits limits;
        assert_int_equal(0, cg_limits_share(cases[i].files, 1U << 30, &limits));
        assert_int_equal(cases[i].chunk_files, limits.chunk_files);
        assert_int_equal(cases[i].connections, limits.connections);
    }
}

static void too_few_descriptors_are_refused_with_the_number_needed(void **state) {
    struct fixture *f = *state;
    struct rlimit before;
    assert_int_equal(0, getrlimit(RLIMIT_NOFILE, &before));
    stop(f);
    struct rlimit low = {.rlim_cur = 128, .rlim_max = before.rlim_max};
    assert_int_equal(0, setrlimit(RLIMIT_NOFILE, &low));
    char error[512] = "";
    struct cg_chunkserver_options options = {.folder = f->folder, .listen = "127.0.0.1:0"};
    assert_int_equal(-EMFILE, cg_chunkserver_start(&options, &f->server, error, sizeof(error)));
    assert_non_null(strstr(error, "open file limit is 128, but at least 182 is required"));
    assert_int_equal(0, setrlimit(RLIMIT_NOFILE, &before));
    start(f);
}

static void a_copyset_tells_its_chunks_in_pages_and_its_epochs(void **state) {
    struct fixture *f = *state;
    uint8_t data[4096] = {1};
    const uint32_t count = CG_INVENTORY_PAGE + 3;
    for (uint32_t i = 0; i < count; i++) {
        curve_chunkserver_ChunkRequest request = request_of(TYPE(WRITE), 7 + 2 * i, 0, 4096);
        request.has_fileId = true;
        request.fileId = 5 + i % 2;
        assert_int_equal(CG_STATUS(SUCCESS),
                         patiently(f, "WriteChunk", &request, data, sizeof(data)));
    }
    assert_int_equal(0, raise_epochs(f, &(struct cg_epoch){5, 3}, 1));
    stop(f);
    start(f); // most of the metadata are not in memory
    struct cg_chunkserver_chunk page[CG_INVENTORY_PAGE];
    uint64_t next;
    assert_int_equal(CG_INVENTORY_PAGE, cg_chunkserver_inventory(f->server, 1, 11, 0, page, &next));
    for (uint32_t i = 0; i < CG_INVENTORY_PAGE; i++) {
        assert_int_equal(7 + 2 * i, page[i].id);
        assert_int_equal(5 + i % 2, page[i].file_id);
    }
    assert_int_equal(3, cg_chunkserver_inventory(f->server, 1, 11, next, page, &next));
    assert_int_equal(7 + 2 * (count - 1), page[2].id);
    assert_int_equal(0, next);
    struct cg_epoch epochs[2];
    assert_int_equal(1, cg_chunkserver_epochs(f->server, 1, 11, epochs, 2));
    assert_true(epochs[0].file_id == 5 && epochs[0].epoch == 3);
    assert_int_equal(-ENOENT, cg_chunkserver_inventory(f->server, 1, 12, 0, page, &next));
    struct cg_chunkserver_stats stats;
    cg_chunkserver_stats(f->server, &stats);
    assert_int_equal(7 + 2 * (count - 1), stats.highest_chunk);
}

// More than may be under way at once.
static void many_epochs_are_raised_in_one_call(void **state) {
    struct fixture *f = *state;
    static struct cg_epoch epochs[3000];
    const uint32_t count = sizeof(epochs) / sizeof(epochs[0]);
    for (uint32_t i = 0; i < count; i++) {
        epochs[i] = (struct cg_epoch){.file_id = i + 1, .epoch = i + 7};
    }
    assert_int_equal(0, raise_epochs(f, epochs, count));
    static struct cg_epoch found[3000];
    assert_int_equal(count, cg_chunkserver_epochs(f->server, 1, 11, found, count));
    for (uint32_t i = 0; i < count; i++) {
        assert_int_equal(found[i].file_id + 6, found[i].epoch);
    }
    epochs[5].epoch = 1; // a higher one is known
    assert_int_equal(0, raise_epochs(f, epochs, count));
}

#define CASE(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(int argc, char **argv) {
    if (argc > 1) {
        backend = strcmp(argv[1], "epoll") == 0 ? CG_REACTOR_EPOLL : CG_REACTOR_URING;
    }
    struct cg_reactor *probe;
    int result = cg_reactor_create(&(struct cg_reactor_options){.backend = backend}, &probe);
    if (result == -ENOSYS) {
        print_message("there is no io_uring here: skipped\n");
        return 77;
    }
    if (result == 0) {
        cg_reactor_destroy(probe);
    }
    const struct CMUnitTest tests[] = {
        CASE(unknown_copyset_is_answered_6),
        CASE(a_chunk_never_written_is_answered_7_with_the_applied_index),
        CASE(a_range_past_the_chunk_is_answered_4),
        CASE(a_write_without_sn_is_answered_8),
        CASE(an_older_sn_is_answered_backward),
        CASE(an_attachment_of_another_size_is_refused_at_the_edge),
        CASE(a_wrong_checksum_of_the_attachment_is_refused),
        CASE(size_0_of_an_existing_chunk_is_answered_0),
        CASE(a_wrong_op_type_is_rpc_error_2002),
        CASE(unknown_methods_and_groups_are_rpc_errors),
        CASE(clones_are_refused_and_snapshots_without_a_number),
        CASE(requests_that_name_a_clone_source_are_refused),
        CASE(deleting_is_answered_0_whether_there_is_a_chunk_or_not),
        CASE(libcurves_captured_messages_are_answered_in_its_form),
        CASE(unaligned_writes_are_merged),
        CASE(a_mebibyte_that_begins_inside_a_block_is_one_request),
        CASE(trim_returns_space_and_block_status_tells),
        CASE(write_zeroes_makes_holes_or_keeps_blocks),
        CASE(compare_and_write_writes_only_if_equal),
        CASE(a_retry_takes_effect_once_also_after_a_restart),
        CASE(a_chunkserver_without_copysets_knows_of_no_epoch),
        CASE(no_client_declares_a_volume_gone_for_good),
        CASE(an_older_epoch_is_fenced_also_after_a_restart),
        CASE(a_chunk_serves_the_place_in_the_volume_that_wrote_it_first),
        CASE(chunk_info_and_hash_answer),
        CASE(snapshots_are_read_compared_and_forgotten),
        CASE(a_prune_begins_only_when_the_last_one_has_freed_its_blocks),
        CASE(what_a_snapshot_has_shown_a_late_write_does_not_change),
        CASE(a_snapshot_of_a_volume_that_is_gone_for_good_is_answered),
        CASE(a_stream_passes_the_page_cache_and_shows_a_write_ahead_of_it),
        CASE(rotten_data_is_never_returned),
        CASE(lost_metadata_is_refused_not_guessed),
        CASE(garbage_harms_nobody),
        CASE(a_second_server_on_the_folder_and_foreign_folders_are_refused),
        CASE(the_host_reclaims_chunks_and_reads_counters),
        CASE(the_disk_works_when_the_process_has_no_descriptor_left),
        cmocka_unit_test(chunk_files_get_more_descriptors_only_from_a_generous_limit),
        CASE(too_few_descriptors_are_refused_with_the_number_needed),
        CASE(a_copyset_tells_its_chunks_in_pages_and_its_epochs),
        CASE(many_epochs_are_raised_in_one_call),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
