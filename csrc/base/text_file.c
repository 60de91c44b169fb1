// SPDX-License-Identifier: BSD-3-Clause
#include "base/text_file.h"

#include <errno.h>
#include <fcntl.h>
#include <iconv.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

// Reads until the file ends or `raw` is full. Returns 0 or -errno.
static int read_file(const char *path, char *raw, size_t size, size_t *length) {
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NOCTTY);
    if (fd < 0) {
        return -errno;
    }
    ssize_t got;
    do {
        got = read(fd, raw + *length, size - *length);
        *length += got > 0 ? (size_t)got : 0;
    } while (got > 0 ? *length < size : got < 0 && errno == EINTR);
    int result = got < 0 ? -errno : 0;
    close(fd);
    return result;
}

static const char *encoding_of(const char *raw, size_t length, size_t *mark_length) {
    // UTF-32 comes first, because its little-endian mark begins with that of UTF-16.
    static const struct {
        const char *mark;
        size_t length;
        const char *encoding;
    } MARKS[] = {
        {"\xff\xfe\0\0", 4, "UTF-32LE"}, {"\0\0\xfe\xff", 4, "UTF-32BE"},
        {"\xff\xfe", 2, "UTF-16LE"},     {"\xfe\xff", 2, "UTF-16BE"},
        {"\xef\xbb\xbf", 3, "UTF-8"},
    };
    for (size_t i = 0; i < sizeof(MARKS) / sizeof(MARKS[0]); i++) {
        if (length >= MARKS[i].length && memcmp(raw, MARKS[i].mark, MARKS[i].length) == 0) {
            *mark_length = MARKS[i].length;
            return MARKS[i].encoding;
        }
    }
    *mark_length = 0;
    if (length >= 2 && (raw[0] == '\0') != (raw[1] == '\0')) {
        return raw[0] == '\0' ? "UTF-16BE" : "UTF-16LE";
    }
    return "UTF-8";
}

// `out` has `size` zeros.
static int decode(char *raw, size_t length, char *out, size_t size) {
    size_t mark_length;
    iconv_t converter = iconv_open("UTF-8", encoding_of(raw, length, &mark_length));
    if (converter == (iconv_t)-1) {
        return -errno;
    }
    char *in = raw + mark_length;
    char *end = out;
    size_t in_left = length - mark_length;
    size_t out_left = size - 1;
    bool valid = iconv(converter, &in, &in_left, &end, &out_left) != (size_t)-1;
    iconv_close(converter);
    return valid && strlen(out) == (size_t)(end - out) ? 0 : -EILSEQ;
}

static void convert_line_ends(char *text) {
    char *out = text;
    const char *in = text;
    for (; *in != '\0'; in++) {
        if (*in != '\r') {
            *out++ = *in;
        } else if (in[1] != '\n') {
            *out++ = '\n';
        }
    }
    explicit_bzero(out, (size_t)(in - out));
}

static int convert(char *raw, size_t length, char **out) {
    size_t size = length + length / 2 + 1; // two bytes of UTF-16 can need three of UTF-8
    char *text = calloc(1, size);
    if (text == NULL) {
        return -ENOMEM;
    }
    int result = decode(raw, length, text, size);
    if (result != 0) {
        explicit_bzero(text, size);
        free(text);
        return result;
    }
    convert_line_ends(text);
    *out = text;
    return 0;
}

int cg_text_read(const char *path, size_t size_max, char **out) {
    char *raw = malloc(size_max + 1);
    if (raw == NULL) {
        return -ENOMEM;
    }
    size_t length = 0;
    int result = read_file(path, raw, size_max + 1, &length);
    if (result == 0) {
        result = length > size_max ? -EFBIG : convert(raw, length, out);
    }
    explicit_bzero(raw, length);
    free(raw);
    return result;
}
