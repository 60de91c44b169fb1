# SPDX-License-Identifier: BSD-3-Clause
"""packaging/check_imports.py on small packages."""

import sys

import pytest
from support.tools import ROOT, run


def _problems(root, files):
    for name, text in files.items():
        path = root / "gateway" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    done = run(sys.executable, ROOT / "packaging/check_imports.py", root / "gateway", status=None)
    assert bool(done.returncode) == bool(done.stderr)
    return done.stderr


@pytest.mark.parametrize(
    ("files", "problem"),
    [
        ({"core.pyx": "import gateway.a\n", "a.py": "import gateway.core\n"}, "import cycle"),
        ({"api/a.py": "import os\nos.nice(1)\n"}, "uses os.nice"),
        ({"a.py": "is_new = not store.exists()\n"}, "gateway.filestat"),
        (
            {"a.py": "from gateway import b\n", "b.py": "def f():\n    from gateway.a import x\n"},
            "import cycle",
        ),
    ],
)
def test_violation_is_reported(files, problem, tmp_path):
    assert problem in _problems(tmp_path, files)


def test_import_for_type_checking_is_no_cycle(tmp_path):
    files = {"a.py": "import gateway.b\n", "b.py": "if TYPE_CHECKING:\n    import gateway.a\n"}
    assert _problems(tmp_path, files) == ""
