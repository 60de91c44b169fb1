# SPDX-License-Identifier: BSD-3-Clause
"""`copygate setup`: observes a machine, plans steps with a pure function, and runs them."""
