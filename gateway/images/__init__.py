# SPDX-License-Identifier: BSD-3-Clause
"""Reads and writes disk images for gateway.api.images.

source.py opens an image for import and target.py writes one for export. QEMU converts the
container formats (qemu.py), after containers.py has checked that a file is safe and complete.
blocks.py reads what QEMU cannot. neighbours.py refuses a file that is not the whole, current disk.
"""
