# SPDX-License-Identifier: BSD-3-Clause
"""copygate-portal: the only process with network privileges, which moves floating addresses."""
