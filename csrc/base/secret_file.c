// SPDX-License-Identifier: BSD-3-Clause
#include "base/secret_file.h"

#include <errno.h>
#include <fcntl.h>
#include <iconv.h>
#include <stdbool.h>
#include <string.h>
#include <unistd.h>

// Returns the length, or -errno.
static ssize_t read_file(const char *path, char raw[CG_SECRET_FILE_MAX + 1]) {
    int fd = open(path, O_RDONLY | O_CLOEXEC | O_NOCTTY);
    if (fd < 0) {
        return -errno;
    }
    size_t length = 0;
    ssize_t got;
    do {
        got = read(fd, raw + length, CG_SECRET_FILE_MAX + 1 - length);
        length += got > 0 ? (size_t)got : 0;
    } while (got > 0 ? length <= CG_SECRET_FILE_MAX : got < 0 && errno == EINTR);
    ssize_t result = got < 0 ? -errno : length > CG_SECRET_FILE_MAX ? -EFBIG : (ssize_t)length;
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

static int decode(char *raw, size_t length, char out[CG_SECRET_SIZE]) {
    size_t mark_length;
    iconv_t converter = iconv_open("UTF-8", encoding_of(raw, length, &mark_length));
    if (converter == (iconv_t)-1) {
        return -errno;
    }
    char *in = raw + mark_length;
    char *end = out;
    size_t in_left = length - mark_length;
    size_t out_left = CG_SECRET_SIZE - 1;
    bool valid = iconv(converter, &in, &in_left, &end, &out_left) != (size_t)-1;
    iconv_close(converter);
    *end = '\0';
    return valid && strlen(out) == (size_t)(end - out) ? 0 : -EILSEQ;
}

static int keep_first_line(char text[CG_SECRET_SIZE]) {
    const char *line = text + strspn(text, " \t\r\n");
    size_t length = strcspn(line, "\r\n");
    while (length > 0 && (line[length - 1] == ' ' || line[length - 1] == '\t')) {
        length--;
    }
    memmove(text, line, length);
    explicit_bzero(text + length, CG_SECRET_SIZE - length);
    return length > 0 ? 0 : -ENODATA;
}

int cg_secret_read(const char *path, char out[CG_SECRET_SIZE]) {
    char raw[CG_SECRET_FILE_MAX + 1];
    ssize_t length = read_file(path, raw);
    int result = length < 0 ? (int)length : decode(raw, (size_t)length, out);
    explicit_bzero(raw, sizeof(raw));
    if (result != 0) {
        explicit_bzero(out, CG_SECRET_SIZE);
        return result;
    }
    return keep_first_line(out);
}

const char *cg_secret_strerror(int result) {
    switch (result) {
    case -ENODATA:
        return "the file is empty";
    case -EFBIG:
        return "the file is larger than 4 KiB";
    case -EILSEQ:
        return "the file is not UTF-8 or UTF-16 text";
    default:
        return strerror(-result);
    }
}
