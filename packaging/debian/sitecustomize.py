# SPDX-License-Identifier: BSD-3-Clause
"""Makes the process import from the active release, which an upgrade leaves in place.

/opt/copygate/libexec/activate-release creates the releases.
"""

import encodings
import os
import sys

_RELEASE = os.path.realpath(f"{sys.prefix}/releases/active")
_LIBRARY = f"{_RELEASE}/python-{sys.version.split()[0]}"

# While dpkg installs another Python, the active release is still that of the previous one.
if os.path.isdir(_LIBRARY):  # noqa: PTH112 - importing pathlib would slow every start
    for _paths in (sys.path, encodings.__path__):
        _paths[:] = [
            path if "site-packages" in path else path.replace(f"{sys.prefix}/lib/", f"{_LIBRARY}/")
            for path in _paths
        ]
    sys.path.insert(0, _RELEASE)
