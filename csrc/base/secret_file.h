// SPDX-License-Identifier: BSD-3-Clause
//
// Reads a password from a text file, by the same rules as gateway/textfile.py.
#ifndef CG_BASE_SECRET_FILE_H
#define CG_BASE_SECRET_FILE_H

#define CG_SECRET_FILE_MAX   4096U                             // bytes
#define CG_SECRET_SIZE       (CG_SECRET_FILE_MAX / 2 * 3 + 1U) // of that much UTF-16 as UTF-8
#define CG_PASSWORD_VARIABLE "COPYGATE_ROOT_PASSWORD"

// Stores the first line that is not blank, as UTF-8 and without spaces and tabs around it. The file
// can be UTF-8, UTF-16 or UTF-32. Returns 0, -ENODATA (no such line), -EFBIG, -EILSEQ (not text),
// or the -errno of reading.
int cg_secret_read(const char *path, char out[CG_SECRET_SIZE]);

// Describes a result of cg_secret_read.
const char *cg_secret_strerror(int result);

#endif
