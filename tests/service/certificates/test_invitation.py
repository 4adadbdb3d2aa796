"""Invitations and their tickets."""

from datetime import timedelta
from pathlib import Path

import pytest

from service.certificates import invitation, invited, node_dir
from service.certificates.authority import Authority, AuthorityError
from service.certificates.invitation import InvitationInvalid, invite, read, verify

HOUR = timedelta(hours=1)


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority.create(tmp_path)


def test_an_invitation_contains_all_settings(authority: Authority, tmp_path: Path) -> None:
    """The new node stores the certificate, but doesn't overwrite a newer one on restart."""
    found = read(invite(authority, "n4", tmp_path / "n4", "h1:8300,h2:8300"))
    place = tmp_path / "new"
    settings = found.settings(place)
    assert (settings["name"], settings["join"]) == ("n4", "h1:8300,h2:8300")
    assert settings["peer_tls_cert"] == str(place / "node.pem")
    assert verify(settings["join_ticket"], "n4", authority.trusted).name == "n4"
    replaced = Authority.create(tmp_path / "n4")
    node_dir.ensure_certificate(replaced, "n4", place, hosts=["kv4.test"])
    newer = (place / "node.pem").read_bytes()
    found.settings(place)
    assert (place / "node.pem").read_bytes() == newer


@pytest.mark.parametrize("text", ["", "x", "!!", "eJw", "a" * 5000])
def test_damaged_invitation_error_says_what_to_do(text: str) -> None:
    with pytest.raises(InvitationInvalid, match="copy the entire command"):
        read(text)


def test_invitation_is_refused_for_another_node_or_cluster_and_after_an_hour(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ticket = read(invite(authority, "n4", tmp_path / "n4", "h")).ticket
    other = tmp_path / "other"
    other.mkdir()
    data, signature = ticket.split(".")
    for name, given, known, reason in (
        ("n5", ticket, authority, "for n4, not for n5"),
        ("n4", ticket, Authority.create(other), "comes from another cluster"),
        ("n4", f"{data[:-4]}AAAA.{signature}", authority, "malformed|another cluster"),
        ("n4", "x", authority, "malformed"),
        ("n4", "a.b.c", authority, "malformed"),
    ):
        with pytest.raises(InvitationInvalid, match=reason):
            verify(given, name, known.trusted)
    later = invitation.now() + HOUR
    monkeypatch.setattr(invitation, "now", lambda: later + timedelta(seconds=2))
    with pytest.raises(InvitationInvalid, match="has expired"):
        verify(ticket, "n4", authority.trusted)


def test_unwritable_directory_is_named_in_the_error(authority: Authority, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises((InvitationInvalid, AuthorityError), match="file"):
        read(invite(authority, "n4", tmp_path / "n4", "h")).settings(tmp_path / "file")


def test_a_node_keeps_the_directory_in_which_it_has_stored_its_invitation(
    authority: Authority, tmp_path: Path
) -> None:
    """Certificates copied to the alternative directory must not shadow the stored settings."""
    inside = tmp_path / "data/tls"
    read(invite(authority, "n4", tmp_path / "n4", "h1:8300")).settings(inside)
    (tmp_path / "data-tls").mkdir()
    assert invited.directory_for(tmp_path / "data") == inside


def test_an_old_first_invitation_cannot_start_another_cluster(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It can stay in the settings of a node that still has its certificate or its data."""
    first = read(invite(authority, "n1", tmp_path / "n1", ""))
    settings = first.settings(tmp_path / "disk")
    later = invitation.now() + 2 * HOUR
    monkeypatch.setattr(invitation, "now", lambda: later)
    assert first.settings(tmp_path / "disk") == settings
    assert first.settings(tmp_path / "temporary", is_member=True)
    with pytest.raises(InvitationInvalid, match="has expired; only add --first"):
        first.settings(tmp_path / "new-disk")
    assert not (tmp_path / "new-disk").exists()


def test_only_a_new_invitation_forgets_the_former_peers(
    authority: Authority, tmp_path: Path
) -> None:
    first = read(invite(authority, "n1", tmp_path / "n1", ""))
    first.settings(place := tmp_path / "disk")
    (path := invited.peers_file(place, "n1")).write_text("h2:8300")
    first.settings(place)
    assert path.exists()
    read(invite(authority, "n1", tmp_path / "n1", "")).settings(place)
    assert not path.exists()
