# SPDX-License-Identifier: BSD-3-Clause
"""Prints the C tests of a build directory whose programs can start a thread.

TSan can find no race in the others, and they include the simulators, which take the longest.
"""

import json
import sys
from pathlib import Path

for test in json.loads(Path(sys.argv[1], "meson-info/intro-tests.json").read_text()):
    if b"pthread_create" in Path(test["cmd"][0]).read_bytes():
        print(test["name"])
