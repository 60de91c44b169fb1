# SPDX-License-Identifier: BSD-3-Clause
"""The daemons behind `copygate up` and `copygate chunkserver`."""
