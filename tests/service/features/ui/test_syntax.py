"""The editor's syntax check, with both ordinary and malicious input."""

import json
from pathlib import Path
from typing import Any

import pytest

from service.features.ui import syntax, syntax_routes

ALIASES = "a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(60))
CASES = (
    ("json", '{"a": ' + "9" * 9_000 + "}", True, None),
    ("json", '{\n"a" 1}', False, 2),
    ("json", '[{"a": 1, "a": 2}]', False, None),
    ("yaml", "a: 1\nb: 2\na: 3", False, 3),
    ("yaml", "a: 1\n---\n- b: 2\n  b: 3", False, 4),
    ("yaml", "a: &a {x: 1, y: *a}\nb: {<<: *a, x: 2}", True, None),
    ("json", "NaN", False, None),
    ("json", "[" * 400_000, None, None),
    ("yaml", "a: !Ref b\n---\nc: 2025-99-99", True, None),
    ("yaml", ALIASES, True, None),
    ("yaml", "a: 1\nb: c: d", False, 2),
    ("yaml", "a: *nowhere", False, 1),
    ("yaml", "\0", False, None),
    ("yaml", '"\\UFFFFFFFF"', False, None),
    ("yaml", "- " * 30_000, None, None),
    ("yaml", "x" * 70_000, None, None),
    ("toml", "[a]\nb.c = 1.5", True, None),
    ("toml", "a = 1\na = 2\n", False, 2),
    ("toml", "a = 1\nb = [", False, 2),
    ("toml", "a." * 500 + "a = 1", None, 1),
    ("toml", f"a = '{'10.0.0.1;' * 50}'", True, None),
    ("toml", "a = " + "[" * 30_000, None, None),
)


@pytest.mark.gate
def test_syntax_errors_have_a_message_and_a_position(worker: Any) -> None:
    for language, text, valid, line in CASES:
        body = json.dumps({"format": language, "text": text}).encode()
        told = json.loads(worker.call("POST", "/v1/ui/validate", body).body)
        assert (told["valid"], told["line"]) == (valid, line), text[:40]
        assert bool(told["message"]) == (not valid)
    for body in (b"", b"[" * 99_999, b'{"format":"xml","text":""}', b'{"text":"\xff"}'):
        assert worker.call("POST", "/v1/ui/validate", body).status == 400


def test_yaml_check_runs_no_code_and_has_a_time_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Tags have no effect, and the check gives up at its time limit."""
    assert syntax.check(f"!!python/object/apply:os.mkdir ['{tmp_path}/made']", "yaml").valid
    assert not (tmp_path / "made").exists()
    monkeypatch.setattr(syntax, "YAML_SECONDS_MAX", -1)
    assert syntax.check("a: 1", "yaml").valid is None


@pytest.mark.gate
def test_long_text_is_checked_in_another_process(
    worker: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If that process hangs or fails, the result is unknown."""
    body = json.dumps({"format": "yaml", "text": "- é\n" * 600 + "a: b"}).encode()
    monkeypatch.delattr(syntax, "check")
    assert json.loads(worker.call("POST", "/v1/ui/validate", body).body)["line"] == 601
    monkeypatch.setattr(syntax, "__file__", "-cimport signal; signal.pause()")
    monkeypatch.setattr(syntax_routes, "CHILD_SECONDS_MAX", 0.05)
    assert json.loads(worker.call("POST", "/v1/ui/validate", body).body)["valid"] is None
    monkeypatch.setattr("sys.executable", "/missing")
    assert json.loads(worker.call("POST", "/v1/ui/validate", body).body)["valid"] is None
