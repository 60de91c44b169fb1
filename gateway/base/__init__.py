# SPDX-License-Identifier: BSD-3-Clause
"""What every operation needs: the session with the MDS, the event loop, progress and results."""
