# SPDX-License-Identifier: BSD-3-Clause
"""The web page and the HTTP API. Only `settings` works without the extra copygate[web]."""
