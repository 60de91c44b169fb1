// SPDX-License-Identifier: BSD-3-Clause
#include "base/secret_file.h"

#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "base/text_file.h"

int cg_secret_read(const char *path, char out[CG_SECRET_SIZE]) {
    memset(out, 0, CG_SECRET_SIZE);
    char *text;
    int result = cg_text_read(path, CG_SECRET_FILE_MAX, &text);
    if (result != 0) {
        return result;
    }
    const char *line = text + strspn(text, " \t\n");
    size_t length = strcspn(line, "\n");
    while (length > 0 && (line[length - 1] == ' ' || line[length - 1] == '\t')) {
        length--;
    }
    assert(length < CG_SECRET_SIZE);
    memcpy(out, line, length);
    explicit_bzero(text, strlen(text));
    free(text);
    return length > 0 ? 0 : -ENODATA;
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
