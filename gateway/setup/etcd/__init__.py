# SPDX-License-Identifier: BSD-3-Clause
"""The etcd that setup runs on the servers, and `copygate recover etcd`."""
