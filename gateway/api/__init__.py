# SPDX-License-Identifier: BSD-3-Clause
"""The Python library: every operation of the command line, callable from any thread.

Programs use it as ``import copygate`` (`copygate manual python-api`). Nothing here prints,
installs signal handlers, changes the process's priority or reads its command line.
"""

import logging

# Without a handler, logging would print warnings to standard error.
logging.getLogger("gateway").addHandler(logging.NullHandler())
