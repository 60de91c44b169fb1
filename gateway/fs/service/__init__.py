# SPDX-License-Identifier: BSD-3-Clause
"""The metadata service. Its transactions raise OSError with the errno for the caller."""
