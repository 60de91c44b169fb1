// SPDX-License-Identifier: BSD-3-Clause
//
// Exchanging the structs of copygate.h with a program that was compiled with another version of it.
#ifndef CG_VOLUME_ABI_H
#define CG_VOLUME_ABI_H

#include <stddef.h>

#include "copygate.h"

// The smallest `struct_size` that the library accepts.
#define CG_ABI_CLIENT_OPTIONS_MIN (offsetof(struct cg_client_options, log_context) + sizeof(void *))
#define CG_ABI_VOLUME_OPTIONS_MIN offsetof(struct cg_volume_options, on_event)

// Copies between two versions of a struct. Writes exactly `to_size` bytes, zeros where `from` is
// shorter, and reads at most `from_size` bytes.
void cg_abi_copy(void *to, size_t to_size, const void *from, size_t from_size);

#endif
