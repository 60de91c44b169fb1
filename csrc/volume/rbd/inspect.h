// SPDX-License-Identifier: BSD-3-Clause
//
// Lets `copygate volume link` check an image exactly as every opening does, and lets errors say
// why an opening has stopped.
#ifndef CG_VOLUME_RBD_INSPECT_H
#define CG_VOLUME_RBD_INSPECT_H

#include <stddef.h>

// Opens and closes the image of an encoded RbdLink. Returns 0, or a negative errno with the reason
// in `error`: -ENXIO if the image was removed, and -EIDRM if it is in the trash. Blocks for as long
// as Ceph does not respond. Any thread.
int vol_rbd_inspect(const void *link, size_t size, char *error, size_t error_size);

// Why all IO of a linked volume fails. NULL if it does not, or for another kind of volume. The text
// lasts until the volume is closed. Any thread.
struct cg_volume;
const char *vol_rbd_fence_reason(const struct cg_volume *volume);

#endif
