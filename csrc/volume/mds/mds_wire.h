// SPDX-License-Identifier: BSD-3-Clause
//
// What the files that know the metadata server's messages share.
#ifndef CG_VOLUME_MDS_WIRE_H
#define CG_VOLUME_MDS_WIRE_H

#include <pb.h>
#include <stdint.h>

#include "gateway/proto/nameserver2.pb.h"
#include "volume/mds/mds.h"

// A string to be encoded; it stays valid until then.
pb_callback_t cg_mds_text_field(const char *text);

// Grows an array of `count` elements to hold one more. NULL when the limit or memory is exhausted.
void *cg_mds_append(void *array, uint32_t count, uint32_t limit, size_t size);

// Says which program this is. What it fills in stays valid.
void cg_mds_describe_process(curve_mds_ClientProcess *out);

// Fills in the IO so far. False if `metrics` is NULL or its volume is not open yet.
bool cg_mds_describe_io(const struct vol_metrics *metrics, curve_mds_IoCounters *out);

// mds_state_messages.c: cg_mds_send and cg_mds_decode for the volume's shared state.
int cg_mds_send_state(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                      const char *signature);
int cg_mds_decode_state(struct cg_mds_call *call, pb_istream_t *stream);

// mds_link_messages.c: the same for UPDATE_LINK.
int cg_mds_send_link(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                     const char *signature);
int cg_mds_decode_link(struct cg_mds_call *call, pb_istream_t *stream);

// mds_map_messages.c: the same for MAP.
int cg_mds_send_map(struct cg_mds_call *call, struct cg_channel *channel, uint64_t date,
                    const char *signature);
int cg_mds_decode_map(struct cg_mds_call *call, pb_istream_t *stream);

#endif
