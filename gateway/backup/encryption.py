# SPDX-License-Identifier: BSD-3-Clause
"""The rule that backups go to S3 without encryption only if the user has chosen that."""

from gateway.backup import location
from gateway.errors import ConfigError


def is_undecided(url: str, *, has_key: bool, no_encryption: bool) -> bool:
    """If so, a backup may only follow unencrypted ones. Raises ConfigError for both choices."""
    if has_key and no_encryption:
        raise ConfigError(
            "a key file and --no-encryption exclude each other",
            hint="omit one; in the [backup] table, they are key_file and no_encryption",
        )
    return url.startswith(location.S3) and not has_key and not no_encryption


def undecided_error(url: str) -> ConfigError:
    return ConfigError(
        "backups to this S3 target need an encryption key, or the choice to store them unencrypted",
        context={"target": url},
        hint="create a key with `openssl rand -hex 32`, keep a copy elsewhere, and give its file "
        "as --key-file (key_file in [backup]); or give --no-encryption (no_encryption = true)",
    )
