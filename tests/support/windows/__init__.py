# SPDX-License-Identifier: BSD-3-Clause
"""A model of the Windows storage stack over iSCSI. It has never been compared with Windows itself.

From the bottom: `session` (the iSCSI initiator), `mpio` (multipath) or `single_path`, `disk` (the
class driver) and `cluster` (Failover Clustering). `mpio` and `disk` follow the behaviour of
Microsoft's published samples msdsm and classpnp. The other drivers are not published, so the model
follows their documentation, and says "assumed" where that is silent.

Change the model only to bring it closer to Windows, never to make a test pass.
"""
