# SPDX-License-Identifier: BSD-3-Clause
"""NBD: the built-in server (host.py), nbdkit as a child process (nbdkit.py), and the Python plugin
that nbdkit loads (plugin.py; docs/nbdkit.md is its manual)."""
