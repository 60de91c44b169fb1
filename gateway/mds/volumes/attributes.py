# SPDX-License-Identifier: BSD-3-Clause
"""The attributes of a directory: keys and values that programs keep beside their volumes."""

import contextlib
from collections.abc import Sequence

from gateway.mds.store import Space, Transaction, u64
from gateway.mds.store.refusal import RefusalError
from gateway.mds.store.seal import DamagedRecordError
from gateway.mds.volumes import file_services, tree
from gateway.mds.volumes.rules import Caller
from gateway.proto import attributes_pb2 as at
from gateway.proto import nameserver2_pb2 as ns

KEY_MAX = 512
VALUE_MAX = 64 << 10
KEYS_MAX = 8
"""Keys that one request reads by name, expects or changes."""
PAGE_MAX = 200
DROP_STEP = 80


def read(txn: Transaction, caller: Caller, request: at.GetAttributesRequest) -> list[at.Attribute]:
    """The named attributes that exist, or a page of attributes in the order of their keys."""
    base = _base(txn, caller, request.fileName)
    if request.keys:
        _check_keys(request.keys)
        values = ((key, txn.get(Space.ATTRIBUTES, base + key.encode())) for key in request.keys)
        return [at.Attribute(key=key, value=value) for key, value in values if value is not None]
    page = txn.scan(
        Space.ATTRIBUTES,
        base + request.prefix.encode(),
        after=base + request.after.encode(),
        limit=min(request.limit or PAGE_MAX, PAGE_MAX),
    )
    return [at.Attribute(key=key[len(base) :].decode(), value=value) for key, value in page]


def change(txn: Transaction, caller: Caller, request: at.SetAttributesRequest) -> bool:
    """Makes all changes, or returns False if an expectation does not hold."""
    base = _base(txn, caller, request.fileName)
    _check_keys([attribute.key for attribute in request.expect])
    _check_keys([attribute.key for attribute in request.change])
    if any(len(attribute.value) > VALUE_MAX for attribute in request.change):
        raise RefusalError(ns.kParaError, f"an attribute can have at most {VALUE_MAX} bytes")
    for attribute in request.expect:
        expected = attribute.value if attribute.HasField("value") else None
        if txn.get(Space.ATTRIBUTES, base + attribute.key.encode()) != expected:
            return False
    file_services.check_change(txn, request)
    # A change that removes a key is usually a step towards freeing space. One that replaces values
    # by others of their size needs none, and file systems depend on it.
    removes = not all(one.HasField("value") for one in request.change)
    txn.require_space(urgent=removes or not any(_grows(txn, base, one) for one in request.change))
    for attribute in request.change:
        key = base + attribute.key.encode()
        if attribute.HasField("value"):
            txn.put(Space.ATTRIBUTES, key, attribute.value)
        else:
            txn.delete(Space.ATTRIBUTES, key)
    return True


def _grows(txn: Transaction, base: bytes, attribute: at.Attribute) -> bool:
    with contextlib.suppress(DamagedRecordError):
        old = txn.get(Space.ATTRIBUTES, base + attribute.key.encode())
        return old is None or len(old) < len(attribute.value)
    return True


def drop_some(txn: Transaction, directory_id: int) -> bool:
    """Removes some attributes of a deleted directory. Returns whether there were any."""
    found = list(txn.scan(Space.ATTRIBUTES, u64(directory_id), limit=DROP_STEP, skip_damaged=True))
    for key, _ in found:
        txn.delete(Space.ATTRIBUTES, key)
    return bool(found)


def _base(txn: Transaction, caller: Caller, path: str) -> bytes:
    found = tree.find(txn, path, caller)
    if found.info.fileType != ns.INODE_DIRECTORY:
        raise RefusalError(ns.kNotDirectory, f"{found.path} is a volume, not a directory")
    tree.refuse_system(found, "given attributes")
    return u64(found.info.id)


def _check_keys(keys: Sequence[str]) -> None:
    if len(keys) > KEYS_MAX:
        raise RefusalError(ns.kParaError, f"a request can name at most {KEYS_MAX} attributes")
    if not all(isinstance(key, str) and 0 < len(key.encode()) <= KEY_MAX for key in keys):
        raise RefusalError(
            ns.kParaError, f"an attribute's key must be 1 to {KEY_MAX} bytes of text"
        )
