# SPDX-License-Identifier: BSD-3-Clause
"""Prints gateway/proto/calls.pyi, which tells a type checker the response to each request.

The build runs it on the .proto files of the MDS's services, and those that they import.
"""

import re
import sys
from pathlib import Path

texts = {f"{path.stem}_pb2": path.read_text() for path in map(Path, sys.argv[1:])}
messages = {
    name: f"{module}.{name}"
    for module, text in texts.items()
    for name in re.findall(r"^message (\w+)", text, re.MULTILINE)
}
calls = dict(re.findall(r"rpc \w+\((\w+)\)\s+returns \((\w+)\)", "".join(texts.values())))
print(f"from typing import Protocol, overload\nfrom gateway.proto import {', '.join(texts)}")
for protocol, keyword in (("Call", "def"), ("AsyncCall", "async def")):
    print(f"class {protocol}(Protocol):")
    for request, response in calls.items():
        arguments = f"request: {messages[request]}, *, method: str = '', wait_s: float = 0"
        print("    @overload")
        print(f"    {keyword} __call__(self, {arguments}) -> {messages[response]}: ...")
