# SPDX-License-Identifier: BSD-3-Clause
"""Parses the name of a backup target."""

import re
from pathlib import Path

from gateway import filestat
from gateway.errors import InvalidArgumentError

S3 = "s3://"
_FORMS = "use /DIRECTORY or s3://BUCKET/PREFIX"


def parse_bucket(url: str) -> tuple[str, str]:
    """Returns the bucket and the prefix of s3://BUCKET[/PREFIX]."""
    _check_characters(url)
    bucket, _, prefix = url.removeprefix(S3).partition("/")
    prefix = prefix.strip("/")
    if not bucket:
        raise _invalid("the backup target has no bucket name", url, "use s3://BUCKET/PREFIX")
    # Ceph writes the bucket of a tenant as TENANT:BUCKET.
    if not re.fullmatch(r"\w[\w.:-]*", bucket, re.ASCII) or re.search(r"\..*:\d+$", bucket):
        hint = "use s3://BUCKET/PREFIX, and give the server with --endpoint"
        raise _invalid(f"'{bucket}' is not a valid bucket name", url, hint)
    if prefix and {"", ".", ".."}.intersection(prefix.split("/")):
        raise _invalid("the prefix must not contain //, . or ..", url, "use s3://BUCKET/PREFIX")
    return bucket, prefix


def parse_directory(url: str) -> Path:
    """Returns the absolute path. Refuses a name that was probably not meant as a local path."""
    if not url.strip():
        raise InvalidArgumentError("the backup target is empty", hint=_FORMS)
    _check_characters(url)
    first = url.partition("/")[0]
    local = f"for a local directory of this name, write ./{url}"
    if "://" in url or re.match(r"s3a?(:|//)", url, re.IGNORECASE):
        raise _invalid("the backup target must be a directory or an S3 bucket", url, _FORMS)
    if _is_remote(url, first):
        hint = "mount the remote file system and give its directory, or use s3://BUCKET/PREFIX"
        message = "the backup target looks like a remote location"
        raise _invalid(message, url, f"{hint}; {local}" if first else hint)
    if first.startswith(("~", "$", " ", '"', "'")):
        raise _invalid(f"the backup target starts with '{url[0]}'", url, f"{_FORMS}; {local}")
    return Path(url).absolute()


def _is_remote(url: str, first: str) -> bool:
    """Recognizes HOST:PATH as scp does, and also USER@HOST and the names of SMB shares."""
    if share := re.match(r"//([^/]+)", url):
        return not filestat.is_dir(Path("/", share[1]))
    return (
        ":" in first
        or first.startswith("\\")
        or ("@" in first and not filestat.is_dir(Path(first)))
    )


def _check_characters(url: str) -> None:
    if re.search(r"[\x00-\x1f\x7f]", url):
        raise _invalid("the backup target contains a control character", repr(url), _FORMS)


def _invalid(message: str, url: str, hint: str) -> InvalidArgumentError:
    return InvalidArgumentError(message, context={"target": url}, hint=hint)
