// SPDX-License-Identifier: BSD-3-Clause
//
// Ending a blocking call early, for a host that handles signals and cancellation (OWN_THREAD).
#ifndef CG_VOLUME_INTERRUPT_H
#define CG_VOLUME_INTERRUPT_H

#include <stdbool.h>
#include <stddef.h>

#include "base/reactor.h"
#include "copygate.h"

struct cg_waiter;

// Not 0: the call is to end now. It runs on the waiting thread, which is not driving the reactor,
// so it may make blocking calls of its own. It must not close the volume or its client.
typedef int cg_wait_check(double waited_s);

// From now on, the blocking calls of this thread call `check` every 50 ms; NULL: they do not. When
// it asks for their end, IO ends as by cg_volume_interrupt, an opening fails with -ECANCELED, and
// a closing leaves its session to expire.
void cg_wait_check_set(cg_wait_check *check);

// Fails all IO of the volume that is in flight, of every thread, with -ECANCELED. As after a
// timeout, a write may or may not take effect. The volume is usable again when that IO has ended.
// Any thread but the reactor's.
void cg_volume_interrupt(struct cg_volume *volume);

// The same on the driver.
void vol_interrupt(struct cg_volume *volume);

// As cg_client_wait. If the thread's check asks for it, `stop` runs once on the driver, unless the
// waiter is done by then, and has to bring its end about.
void vol_wait(struct cg_client *client, struct cg_waiter *waiter,
              void (*stop)(struct cg_volume *volume), struct cg_volume *volume);

#endif
