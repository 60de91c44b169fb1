# SPDX-License-Identifier: BSD-3-Clause
"""The parts of reference.py: `commands` reads the command line, `pages` arranges it as a
`document`, and `markdown` and `roff` write that document."""
