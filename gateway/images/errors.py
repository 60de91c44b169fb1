# SPDX-License-Identifier: BSD-3-Clause
"""Errors about image files."""

import contextlib
import errno
from collections.abc import Iterator

from gateway.errors import CopygateError, InvalidArgumentError, NoSpaceError

FORCE_RAW = "if it is a raw disk, add --format raw"


class ImageError(InvalidArgumentError):
    """The image cannot be used. naming() adds the image to the context."""


def damaged(reason: str, hint: str = "download or copy the image again") -> ImageError:
    """The error for an image that contradicts its own format."""
    return ImageError(f"the image is damaged or incomplete: {reason}", hint=hint)


def is_full(error: OSError) -> bool:
    """Whether the file system or the user's quota is full."""
    return error.errno in (errno.ENOSPC, errno.EDQUOT)


@contextlib.contextmanager
def naming(image: str) -> Iterator[None]:
    """Names the image in errors, and turns those of the operating system into Copygate's.

    BrokenPipeError passes unchanged, because a program in a pipeline exits silently on it.
    """
    context = {"image": image}
    try:
        yield
    except ImageError as error:
        error.context.update(context)
        raise
    except BrokenPipeError:
        raise
    except OSError as error:
        text = error.strerror or str(error)
        if is_full(error):
            hint = "free up disk space, or use another disk"
            raise NoSpaceError("no space left", context=context, hint=hint) from error
        if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
            raise InvalidArgumentError(text, context=context, hint="check permissions") from error
        raise CopygateError(text, context=context) from error
