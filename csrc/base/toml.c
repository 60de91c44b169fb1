// SPDX-License-Identifier: BSD-3-Clause
#include "base/toml.h"

#include <assert.h>
#include <errno.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define ARRAY_DEPTH_MAX 2U
#define DIGITS          "0123456789"
#define HEX_DIGITS      DIGITS "abcdefABCDEF"
#define BARE_KEY        HEX_DIGITS "ghijklmnopqrstuvwxyzGHIJKLMNOPQRSTUVWXYZ_-"

struct parser {
    const char *start, *at;
    char *out; // receives the decoded keys and strings, one after another
    cg_toml_visit *visit;
    void *context;
    char *error;
};

// Returns false, as do the parsing functions after an error.
__attribute__((format(printf, 2, 3))) static bool fail(const struct parser *parser,
                                                       const char *format, ...) {
    unsigned line = 1;
    for (const char *c = parser->start; c < parser->at; c++) {
        line += *c == '\n';
    }
    size_t length = (size_t)snprintf(parser->error, CG_TOML_ERROR_SIZE, "line %u: ", line);
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(parser->error + length, CG_TOML_ERROR_SIZE - length, format, arguments);
    va_end(arguments);
    return false;
}

static bool take(struct parser *parser, const char *token) {
    bool found = strncmp(parser->at, token, strlen(token)) == 0;
    parser->at += found ? strlen(token) : 0;
    return found;
}

static bool expect(struct parser *parser, const char *token) {
    return take(parser, token) || fail(parser, "expected '%s'", token);
}

static void skip_spaces(struct parser *parser) {
    parser->at += strspn(parser->at, " \t");
}

static void skip_comment(struct parser *parser) {
    skip_spaces(parser);
    parser->at += *parser->at == '#' ? strcspn(parser->at, "\n") : 0;
}

static void skip_blank_lines(struct parser *parser) {
    do {
        skip_comment(parser);
    } while (take(parser, "\n"));
}

static bool parse_code_point(struct parser *parser, size_t digits) {
    char hex[9] = "";
    if (strspn(parser->at, HEX_DIGITS) >= digits) {
        memcpy(hex, parser->at, digits);
    }
    unsigned long code = strtoul(hex, NULL, 16);
    if (code == 0 || code > 0x10ffff || (code >= 0xd800 && code <= 0xdfff)) {
        return fail(parser, "invalid Unicode escape");
    }
    parser->at += digits;
    static const unsigned char LEADS[] = {0, 0xc0, 0xe0, 0xf0};
    unsigned following = code < 0x80 ? 0 : code < 0x800 ? 1 : code < 0x10000 ? 2 : 3;
    *parser->out++ = (char)(LEADS[following] | code >> 6 * following);
    while (following-- > 0) {
        *parser->out++ = (char)(0x80 | (code >> 6 * following & 0x3f));
    }
    return true;
}

// After the backslash.
static bool parse_escape(struct parser *parser, bool multiline) {
    static const char NAMES[] = "btnfr\"\\";
    static const char VALUES[] = "\b\t\n\f\r\"\\";
    if (multiline && parser->at[strspn(parser->at, " \t")] == '\n') {
        parser->at += strspn(parser->at, " \t\n");
        return true;
    }
    if (take(parser, "u")) {
        return parse_code_point(parser, 4);
    }
    if (take(parser, "U")) {
        return parse_code_point(parser, 8);
    }
    const char *name = *parser->at != '\0' ? strchr(NAMES, *parser->at) : NULL;
    if (name == NULL) {
        return fail(parser, "invalid escape; write a backslash as \\\\");
    }
    parser->at++;
    *parser->out++ = VALUES[name - NAMES];
    return true;
}

static bool is_at_string(const struct parser *parser) {
    return *parser->at == '"' || *parser->at == '\'';
}

// Appends the string to the output, without a NUL.
static bool parse_string(struct parser *parser) {
    assert(is_at_string(parser));
    const char quote[] = {*parser->at, '\0'};
    bool multiline = strspn(parser->at, quote) >= 3;
    size_t width = multiline ? 3 : 1;
    parser->at += width;
    parser->at += multiline && *parser->at == '\n';
    for (;;) {
        size_t quotes = strspn(parser->at, quote);
        // The content of a multi-line string can end in quotes.
        if (multiline ? quotes == width : quotes > 0) {
            parser->at += width;
            return true;
        }
        if (*parser->at == '\0' || (*parser->at == '\n' && !multiline) || quotes > 5) {
            return fail(parser, "a string is not closed properly");
        }
        if (quote[0] != '"' || !take(parser, "\\")) {
            *parser->out++ = *parser->at++;
        } else if (!parse_escape(parser, multiline)) {
            return false;
        }
    }
}

// One part of a dotted key, with the spaces around it. NULL after an error.
static const char *parse_name(struct parser *parser) {
    skip_spaces(parser);
    const char *name = parser->out;
    size_t length = strspn(parser->at, BARE_KEY);
    memcpy(parser->out, parser->at, length);
    parser->out += length;
    parser->at += length;
    if (length == 0 &&
        !(is_at_string(parser) ? parse_string(parser) : fail(parser, "expected a name"))) {
        return NULL;
    }
    *parser->out++ = '\0';
    skip_spaces(parser);
    return name;
}

static bool parse_integer(struct parser *parser) {
    const char *digits = DIGITS "_";
    if (take(parser, "0x") || take(parser, "0o") || take(parser, "0b")) {
        digits = HEX_DIGITS "_";
    } else {
        parser->at += *parser->at == '+' || *parser->at == '-';
    }
    size_t length = strspn(parser->at, digits);
    parser->at += length;
    return (length > 0 && strchr(" \t\n#,]}", *parser->at) != NULL) ||
           fail(parser, "invalid value; text needs quotes");
}

// NOLINTNEXTLINE(misc-no-recursion): at most ARRAY_DEPTH_MAX deep
static bool parse_value(struct parser *parser, unsigned depth, enum cg_toml_kind *kind) {
    *kind = is_at_string(parser) ? CG_TOML_STRING : CG_TOML_OTHER;
    if (*kind == CG_TOML_STRING) {
        return parse_string(parser);
    }
    if (depth == ARRAY_DEPTH_MAX || !take(parser, "[")) {
        return take(parser, "true") || take(parser, "false") || parse_integer(parser);
    }
    *kind = CG_TOML_STRINGS;
    skip_blank_lines(parser);
    for (bool first = true; !take(parser, "]"); first = false) {
        if (!first) {
            *parser->out++ = ',';
        }
        enum cg_toml_kind item;
        if (!parse_value(parser, depth + 1, &item)) {
            return false;
        }
        *kind = item == CG_TOML_STRING ? *kind : CG_TOML_OTHER;
        skip_blank_lines(parser);
        if (*parser->at != ']' && !expect(parser, ",")) {
            return false;
        }
        skip_blank_lines(parser);
    }
    return true;
}

static bool visit_table(struct parser *parser, const char *table) {
    struct cg_toml_entry entry = {.kind = CG_TOML_TABLE, .table = table};
    const char *problem = parser->visit(parser->context, &entry);
    return problem == NULL || fail(parser, "[%s]: %s", table, problem);
}

// Parses "KEY = VALUE".
static bool parse_pair(struct parser *parser, const char *table) {
    struct cg_toml_entry entry = {.table = table, .key = parse_name(parser)};
    if (entry.key == NULL || !expect(parser, "=")) {
        return false;
    }
    skip_spaces(parser);
    entry.text = parser->out;
    if (!parse_value(parser, 0, &entry.kind)) {
        return false;
    }
    *parser->out++ = '\0';
    const char *problem = parser->visit(parser->context, &entry);
    return problem == NULL || fail(parser, "'%s' in [%s]: %s", entry.key, table, problem);
}

// Before the first header, a line is "TABLE.KEY = VALUE" or "TABLE = {KEY = VALUE, ...}".
static bool parse_top_level(struct parser *parser) {
    const char *table = parse_name(parser);
    if (table == NULL || take(parser, ".")) {
        return table != NULL && parse_pair(parser, table);
    }
    if (!expect(parser, "=")) {
        return false;
    }
    skip_spaces(parser);
    if (!take(parser, "{")) {
        return fail(parser, "'%s' must be inside a table", table);
    }
    if (!visit_table(parser, table)) {
        return false;
    }
    skip_spaces(parser);
    for (bool first = true; !take(parser, "}"); first = false) {
        if (!(first || expect(parser, ",")) || !parse_pair(parser, table)) {
            return false;
        }
        skip_spaces(parser);
    }
    return true;
}

static bool parse_lines(struct parser *parser) {
    const char *table = NULL;
    for (skip_blank_lines(parser); *parser->at != '\0'; skip_blank_lines(parser)) {
        bool parsed;
        if (take(parser, "[")) {
            table = parse_name(parser);
            parsed = table != NULL && expect(parser, "]") && visit_table(parser, table);
        } else {
            parsed = table != NULL ? parse_pair(parser, table) : parse_top_level(parser);
        }
        if (!parsed) {
            return false;
        }
        skip_comment(parser);
        if (*parser->at != '\0' && *parser->at != '\n') {
            return fail(parser, "expected the end of the line");
        }
    }
    return true;
}

int cg_toml_parse(const char *text, cg_toml_visit *visit, void *context,
                  char error[CG_TOML_ERROR_SIZE]) {
    // No token gives more than one byte of output for each of its own, and a NUL.
    size_t size = 2 * strlen(text) + 1;
    char *decoded = malloc(size);
    if (decoded == NULL) {
        snprintf(error, CG_TOML_ERROR_SIZE, "out of memory");
        return -ENOMEM;
    }
    struct parser parser = {text, text, decoded, visit, context, error};
    bool parsed = parse_lines(&parser);
    assert(parser.out <= decoded + size);
    free(decoded);
    return parsed ? 0 : -EINVAL;
}
