// SPDX-License-Identifier: BSD-3-Clause
//
// Reads a text file that a user has written, by the same rules as gateway/textfile.py.
#ifndef CG_BASE_TEXT_FILE_H
#define CG_BASE_TEXT_FILE_H

#include <stddef.h>

// Reads a file of at most `size_max` bytes in UTF-8, UTF-16 or UTF-32. `*out` receives the text as
// UTF-8 with LF line ends, and the caller frees it. No other copy stays in memory. Returns 0,
// -EFBIG, -EILSEQ (not text), -ENOMEM, or the -errno of reading.
int cg_text_read(const char *path, size_t size_max, char **out);

#endif
