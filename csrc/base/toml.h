// SPDX-License-Identifier: BSD-3-Clause
//
// Reads the part of TOML 1.0 that a valid configuration file can contain: one level of tables,
// whose values are strings, integers, booleans and arrays. Every spelling of those is understood,
// and anything else is an error. Pure; any thread.
#ifndef CG_BASE_TOML_H
#define CG_BASE_TOML_H

#include <stddef.h>

#define CG_TOML_ERROR_SIZE 256U

enum cg_toml_kind {
    CG_TOML_TABLE,   // a table begins; there is no key or text
    CG_TOML_STRING,  // `text` is the string
    CG_TOML_STRINGS, // an array of strings; `text` has them with commas between
    CG_TOML_OTHER,
};

// Valid only during the visit. Repeated tables and keys are passed on.
struct cg_toml_entry {
    enum cg_toml_kind kind;
    const char *table;
    const char *key;
    const char *text;
};

// Returns NULL to continue, or what is wrong with the entry, such as "unknown key".
typedef const char *cg_toml_visit(void *context, const struct cg_toml_entry *entry);

// Visits the entries of `text`, which has LF line ends. Returns 0, -ENOMEM, or -EINVAL with the
// line's number and the problem in `error`.
int cg_toml_parse(const char *text, cg_toml_visit *visit, void *context,
                  char error[CG_TOML_ERROR_SIZE]);

#endif
