# SPDX-License-Identifier: BSD-3-Clause
"""`copygate machine set-second-address`, and the part of setup that serves the second network."""
