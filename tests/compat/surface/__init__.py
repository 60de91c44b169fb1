# SPDX-License-Identifier: BSD-3-Clause
"""The public surface of Copygate as a listing of facts, and the probes that find those facts.

`listing.py` defines facts and how they are compared. `probe.py` names the probes.
"""
