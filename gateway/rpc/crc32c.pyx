# SPDX-License-Identifier: BSD-3-Clause
"""CRC-32C for the checksums of frames, without loading the IO core."""

from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from libc.stdint cimport uint32_t


cdef extern from "base/crc32c.h":
    uint32_t cg_crc32c(uint32_t crc, const void *data, size_t length)


def crc32c(data, uint32_t crc=0):
    """The CRC-32C of a buffer. `crc` is that of the data before it."""
    cdef Py_buffer view
    PyObject_GetBuffer(data, &view, PyBUF_SIMPLE)
    crc = cg_crc32c(crc, view.buf, <size_t> view.len)
    PyBuffer_Release(&view)
    return crc
