"""The compiled simulator: its steps are those of the sources."""

from pathlib import Path
from runpy import run_path

import pytest

import raft
from raft.core import messages
from raft.errors import MalformedMessage
from tests.tools.records import compiled
from tests.tools.records.plain_classes import expand

pytestmark = pytest.mark.slow


def test_what_is_compiled_exists() -> None:
    """Every module that is named is there, or a rename would leave it interpreted without a
    word.
    """
    for name in compiled.SIMULATOR:
        assert (Path(raft.__file__).parent / "testing" / f"{name}.py").is_file()


def test_plain_classes_behave_like_their_dataclasses(tmp_path: Path) -> None:
    """An expanded message keeps its defaults, text, equality, hash and inherited checks."""
    path = tmp_path / "expanded.py"
    path.write_text(expand(Path(messages.__file__).read_text()))
    plain = run_path(str(path))["TimeoutNow"]
    original = messages.TimeoutNow("a", "b", 3)
    assert not hasattr(plain, "__dataclass_fields__")
    assert (repr(plain("a", "b", 3)), hash(plain("a", "b", 3))) == (repr(original), hash(original))
    assert plain("a", "b", 3) == plain("a", "b", 3, round=0) != plain("a", "b", 3, 1)
    with pytest.raises(MalformedMessage):
        plain("a", "a", 3)


def test_a_failing_comparison_is_told(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    """Schedules whose steps differ are named, and the exit status says so; so does one that has no
    digest on either side.
    """
    digests = {
        str(compiled.PACKAGE.parent): {1: "a", 2: "b", 3: "c"},
        str(tmp_path): {1: "a", 2: "x"},
    }
    monkeypatch.setattr(compiled, "build", lambda _parent, _level: tmp_path)
    monkeypatch.setattr(
        compiled, "digests", lambda _start, _count, _jobs, environ: digests[environ["PYTHONPATH"]]
    )
    assert compiled.main(["compare", "--start", "1", "--count", "4"]) == 1
    assert "4 schedules from seed 1 on" in (told := capsys.readouterr().out)
    assert "3 differ [2, 3, 4]" in told
