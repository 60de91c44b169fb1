# SPDX-License-Identifier: BSD-3-Clause
"""Waiting for file descriptors. select() refuses those above 1023, which a long run reaches."""

import select


def any_readable(descriptors, timeout_s=0):
    """Whether one of the descriptors or sockets is readable, or closed, within the time."""
    poller = select.poll()
    for descriptor in descriptors:
        poller.register(descriptor, select.POLLIN)
    return bool(poller.poll(1000 * timeout_s))


def writable(descriptors, timeout_s):
    """Those that can be written to, as soon as there is one."""
    poller = select.poll()
    for descriptor in descriptors:
        poller.register(descriptor, select.POLLOUT)
    return [descriptor for descriptor, _ in poller.poll(1000 * timeout_s)]
