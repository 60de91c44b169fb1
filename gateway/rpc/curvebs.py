# SPDX-License-Identifier: BSD-3-Clause
"""What clients and metadata servers of CurveBS agree on beside the messages."""

import base64
import hashlib
import hmac

ROOT_OWNER = "root"
RECYCLE_BIN = "RecycleBin"


def sign(password: str, owner: str, date_us: int) -> str:
    """CurveBS's signature of a request: base64(HMAC-SHA256(password, "<date>:<owner>"))."""
    digest = hmac.new(password.encode(), f"{date_us}:{owner}".encode(), hashlib.sha256).digest()
    return base64.b64encode(digest).decode()
