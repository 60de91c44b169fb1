# SPDX-License-Identifier: BSD-3-Clause
"""Text files as editors and PowerShell write them, for the Python and the C reader."""

import codecs
import ctypes
from pathlib import Path

import pytest
from support.tools import run

from gateway import config, textfile
from gateway.errors import ConfigError

CSRC = Path(__file__).parents[2] / "csrc"
ENCODINGS = {
    "utf-8": (b"", "utf-8"),
    "utf-8-bom": (codecs.BOM_UTF8, "utf-8"),
    "utf-16-le-bom": (codecs.BOM_UTF16_LE, "utf-16-le"),
    "utf-16-be-bom": (codecs.BOM_UTF16_BE, "utf-16-be"),
    "utf-16-le": (b"", "utf-16-le"),
    "utf-16-be": (b"", "utf-16-be"),
    "utf-32-le-bom": (codecs.BOM_UTF32_LE, "utf-32-le"),
    "utf-32-be-bom": (codecs.BOM_UTF32_BE, "utf-32-be"),
}
SECRET = "pä ss\U0001f511"  # noqa: S105


def _encoded(text, name):
    mark, encoding = ENCODINGS[name]
    return mark + text.encode(encoding)


@pytest.fixture(scope="module", params=["python", "c"])
def read_secret(request, tmp_path_factory):
    """Returns a file's secret, or None if the reader refuses the file."""

    def in_python(path):
        try:
            return textfile.read_secret(path, "the file")
        except ConfigError:
            return None

    if request.param == "python":
        return in_python
    library = tmp_path_factory.mktemp("secret") / "secret.so"
    sources = (CSRC / "base/secret_file.c", CSRC / "base/text_file.c")
    run("cc", "-shared", "-fPIC", f"-I{CSRC}", *sources, "-o", library)
    read = ctypes.CDLL(str(library)).cg_secret_read

    def in_c(path):
        out = ctypes.create_string_buffer(2 * textfile.SECRET_MAX)
        return out.value.decode() if read(bytes(path), out) == 0 else None

    return in_c


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_secret_is_the_same_in_every_encoding_and_layout(read_secret, encoding, tmp_path):
    for layout in ("{}", "{}\n", "{} \t\r\n", "\r\n {}\r\nsecond line\r\n", "{}\r"):
        (tmp_path / "file").write_bytes(_encoded(layout.format(SECRET), encoding))
        assert read_secret(tmp_path / "file") == SECRET, layout


@pytest.mark.parametrize(
    "raw",
    [b"", b" \r\n", codecs.BOM_UTF8, b"pass\xe4\n", b"pass\0word", b"\xff\xfep\0a", b"x" * 4097],
    ids=lambda raw: repr(raw[:9]),
)
def test_file_without_a_valid_secret_is_refused(read_secret, raw, tmp_path):
    (tmp_path / "file").write_bytes(raw)
    assert read_secret(tmp_path / "file") is None


def test_longest_file_is_read(read_secret, tmp_path):
    (tmp_path / "file").write_bytes(_encoded("€" * 2047, "utf-16-le-bom"))
    assert read_secret(tmp_path / "file") == "€" * 2047


def test_error_does_not_quote_the_content(tmp_path):
    (tmp_path / "file").write_bytes(b"hunter2\xff")
    with pytest.raises(ConfigError, match="the key is not a text file") as refused:
        textfile.read_secret(tmp_path / "file", "the key")
    assert "hunter2" not in str(refused.value) and refused.value.__cause__ is None


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_configuration_is_read_in_every_encoding(encoding, tmp_path):
    (tmp_path / "file").write_bytes(_encoded('[client]\r\nowner = "zoë"\r\n', encoding))
    assert config.load(tmp_path / "file") == {"client": {"owner": "zoë"}}
