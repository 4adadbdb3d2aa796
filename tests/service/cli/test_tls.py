"""The ``kvorum tls`` commands."""

import time
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from service.certificates import authority, node_dir
from service.certificates.authority import Authority, AuthorityError, now

Kvorum = Callable[..., Any]


def test_commands_print_usable_certificate_settings(kvorum: Kvorum, tmp_path: Path) -> None:
    place = ("--dir", str(tmp_path))
    assert kvorum("tls", "init", *place).code == 0
    made = kvorum("tls", "node", "n1", "n2", *place)
    assert made.code == 0
    assert f"KVORUM_PEER_TLS_CERT={tmp_path}/n1/node.pem\n" in made.out
    assert f"KVORUM_CACERT={tmp_path}/authority.pem\n" in kvorum("tls", "client", "app", *place).out
    shown = kvorum("tls", "show", *place).out.splitlines()
    assert shown[0].startswith("kvorum authority ")
    assert [line.split("  ")[0] for line in shown[1:]] == [
        "client app",
        "node n1",
        "node n2",
    ]
    assert "90 days left" in shown[-1]


def test_an_expired_certificate_is_shown(kvorum: Kvorum, tmp_path: Path) -> None:
    expired = timedelta(minutes=-1)
    node_dir.ensure_certificate(Authority.create(tmp_path), "n1", tmp_path / "n1", expired)
    assert "EXPIRED" in kvorum("tls", "show", "--dir", str(tmp_path)).out


def test_finishing_an_authority_replacement_lists_holders_of_old_certificates(
    kvorum: Kvorum, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(authority, "ROTATION_DELAY_SECONDS", -1.0)
    place = ("--dir", str(tmp_path))
    for step in ("init", "node n1 n2", "client app", "replace", "node n1"):
        assert kvorum("tls", *step.split(), *place).code == 0
    assert "old CA: n2;" in kvorum("tls", "replace", "--finish", *place).err
    kvorum("tls", "node", "n2", *place)
    finished = kvorum("tls", "replace", "--finish", *place)
    assert finished.code == 0
    assert finished.err.endswith(": app\n")


@pytest.mark.parametrize(
    ("arguments", "code", "reason"),
    [
        (("node", "n1"), 1, "contains no CA; to create one, run: kvorum tls init"),
        (("client", "app"), 1, "contains no CA"),
        (("show",), 1, "contains no certificates"),
        (("node", "a b"), 2, "'a b' is not a valid name"),
        (("keep", "n1"), 2, "'n1' is not valid; expected NAME=DIR"),
    ],
)
def test_invalid_commands_change_nothing(
    kvorum: Kvorum, tmp_path: Path, arguments: tuple[str, ...], code: int, reason: str
) -> None:
    ran = kvorum("tls", *arguments, "--dir", str(tmp_path))
    assert ran.code == code
    assert reason in ran.err
    assert list(tmp_path.iterdir()) == []


def test_tls_keep_subcommand_creates_and_renews_certificates(
    kvorum: Kvorum, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: list[bytes] = []
    monkeypatch.setattr(node_dir, "now", lambda: now() + timedelta(seconds=80 * len(seen)))

    def sleep(_seconds: float) -> None:
        seen.append((tmp_path / "volume" / node_dir.CERTIFICATE).read_bytes())
        if len(seen) == 3:
            raise KeyboardInterrupt

    monkeypatch.setattr(time, "sleep", sleep)
    ran = kvorum(
        "tls", "keep", "--days", "0.0005", "--dir", str(tmp_path / "a"), f"n1={tmp_path}/volume"
    )
    assert ran.code == 130
    assert len(set(seen)) == 3
    assert (ran.err.count("are in place"), ran.err.count("n1: renewed")) == (1, 2)


@pytest.mark.parametrize(("days", "reason"), [(-3660, "expired on"), (1, "is not valid before")])
def test_an_authority_signs_only_while_it_is_valid(
    kvorum: Kvorum, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, days: int, reason: str
) -> None:
    """``keep`` stays running and resumes issuing certificates once the CA is replaced."""
    with monkeypatch.context() as patch:
        patch.setattr(authority, "now", lambda: now() + timedelta(days=days))
        invalid = Authority.create(tmp_path)
    with pytest.raises(AuthorityError, match=reason):
        invalid.issue_client_certificate("app")
    for command in ("node n1", "client app", "show"):
        ran = kvorum("tls", *command.split(), "--dir", str(tmp_path))
        assert (ran.code, f"authority.pem {reason}" in ran.err) == (1, True)

    def sleep(_seconds: float) -> None:
        if (tmp_path / "n1").exists():
            raise KeyboardInterrupt
        Authority.start_rotation(tmp_path)

    monkeypatch.setattr(authority, "ROTATION_DELAY_SECONDS", -1.0)
    monkeypatch.setattr(time, "sleep", sleep)
    assert reason in kvorum("tls", "keep", "--dir", str(tmp_path), f"n1={tmp_path}/n1").err
    assert not node_dir.certificate_error(tmp_path / "n1", "n1")


@pytest.mark.parametrize(
    ("options", "advice"), [((), "point --dir at"), (("--first",), "tls init")]
)
def test_only_a_first_invitation_suggests_creating_a_ca(
    kvorum: Kvorum, tmp_path: Path, options: tuple[str, ...], advice: str
) -> None:
    ran = kvorum("member", "invite", "n4", "--dir", str(tmp_path), *options)
    assert (ran.code, advice in ran.err, "tls init" in ran.err) == (1, True, bool(options))
