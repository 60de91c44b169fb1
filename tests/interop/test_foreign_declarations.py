# SPDX-License-Identifier: BSD-3-Clause
"""The C declarations that Python gives to cffi agree with the libraries' own headers."""

import re

import cffi
import pytest
from support.tools import run

from gateway import rbd_probe
from gateway.images import qemu

LIBRARIES = {
    "librbd": ("rbd/librbd.h", rbd_probe.TYPES, rbd_probe.FUNCTIONS),
    "libnbd": ("libnbd.h", "", qemu.LIBNBD_FUNCTIONS),
}


def assertions(types, functions):
    """C that compiles after the real header only if that declares the same."""
    ffi = cffi.FFI()
    ffi.cdef(types)
    for name in ffi.list_types()[0]:
        declared = ffi.typeof(name)
        yield f'_Static_assert(sizeof({name}) == {ffi.sizeof(declared)}, "{name}");'
        if declared.kind != "struct":
            yield f"typedef {ffi.getctype(declared, name)};"
            continue
        for member, field in declared.fields:
            same_type = f"_Generic((({name} *)0)->{member}, {field.type.cname}: 1)"
            same_offset = f"offsetof({name}, {member}) == {field.offset}"
            yield f'_Static_assert({same_type} && {same_offset}, "{member}");'
    for name in re.findall(r"(\w+)\(", functions):
        yield f'_Static_assert(sizeof(&{name}), "the header declares it");'
    yield functions


def compile_after(header, types, functions):
    source = "\n".join(
        ("#include <stddef.h>", f"#include <{header}>", *assertions(types, functions))
    )
    return run("cc", "-fsyntax-only", "-xc", "-", stdin=source.encode(), status=None)


@pytest.mark.parametrize("library", LIBRARIES)
def test_declarations_agree_with_the_header(library):
    result = compile_after(*LIBRARIES[library])
    assert result.returncode == 0, result.stderr


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ("ssize_t rbd_list_lockers", "int rbd_list_lockers"),
        ("rbd_get_size", "rbd_size"),
        ("int64_t id; uint64_t cookie;", "uint64_t cookie; int64_t id;"),
        ("void *rados_t", "long rados_t"),
    ],
)
def test_wrong_declaration_is_noticed(right, wrong):
    header, *declarations = LIBRARIES["librbd"]
    assert compile_after(header, *(text.replace(right, wrong) for text in declarations)).returncode
