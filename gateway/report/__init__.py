# SPDX-License-Identifier: BSD-3-Clause
"""The daily report: its content, its text and HTML, and its mail. See decision 84."""
