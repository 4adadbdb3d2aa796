"""Go-compatible URL path handling. Expected results were recorded from Consul 1.8.7."""

import pytest

from service.api.http import paths
from service.api.http.errors import ApiError

SUBTREES = {b"/v1/kv/"}


@pytest.mark.parametrize(
    ("raw", "path", "query"),
    [
        ("/v1/kv/a?x=1?2", b"/v1/kv/a", "x=1?2"),
        ("/v1/kv/a%20b%2Fc+d", b"/v1/kv/a b/c+d", ""),
        ("/v1/kv/a#b", b"/v1/kv/a#b", ""),
        ("/v1/kv/%ff%FE", b"/v1/kv/\xff\xfe", ""),
        ("/v1/kv/\xc3\xbc", "/v1/kv/ü".encode(), ""),
        ("http://host:1/v1/kv/a?b", b"/v1/kv/a", "b"),
        ("http://host", b"/", ""),
        ("*", b"*", ""),
    ],
)
def test_request_targets_are_decoded_as_in_go(raw: str, path: bytes, query: str) -> None:
    assert paths.parse(raw)[:2] == (path, query)


@pytest.mark.parametrize(
    "escape",
    [
        "%00",
        "%0a",
        "%0D",
        "%09",
        "%1b",
        "%7f",
        "%C2%A0",
        "%C2%AD",
        "%E2%80%A8",
        "%EE%80%80",
        "%E3%80%80",
    ],
)
def test_unprintable_characters_are_refused(escape: str) -> None:
    with pytest.raises(ApiError) as refused:
        paths.parse(f"/v1/kv/a{escape}b")
    assert refused.value.response("GET") == (
        b"",
        400,
        [("X-Kvorum-Reason", "the path has an unprintable character")],
    )


@pytest.mark.parametrize("raw", ["/v1/kv/%zz", "/v1/kv/a%", "/v1/kv/%4"])
def test_path_with_invalid_percent_encoding_gets_400(raw: str) -> None:
    with pytest.raises(ApiError) as refused:
        paths.parse(raw)
    assert refused.value.status == 400
    assert refused.value.text.startswith("400 Bad Request: the path has a % without")


@pytest.mark.parametrize(
    ("unclean", "clean"),
    [
        (b"//v1/kv/a", b"/v1/kv/a"),
        (b"/v1/kv//abs", b"/v1/kv/abs"),
        (b"/v1/kv/a/../b", b"/v1/kv/b"),
        (b"/v1/kv/a/./b", b"/v1/kv/a/b"),
        (b"/v1/kv/a/.", b"/v1/kv/a"),
        (b"/v1/kv/a/..", b"/v1/kv/"),
        (b"/v1/kv/..", b"/v1"),
        (b"/v1/kv", b"/v1/kv/"),
        (b"/v1/kv/a//", b"/v1/kv/a/"),
        (b"/../..", b"/"),
        (b"", b"/"),
    ],
)
def test_non_canonical_path_is_normalized_as_in_go(unclean: bytes, clean: bytes) -> None:
    assert not paths.is_clean(unclean, SUBTREES)
    assert paths.clean(unclean, SUBTREES) == clean
    assert paths.is_clean(clean, SUBTREES)


@pytest.mark.parametrize(
    "path", [b"/", b"/v1/kv/", b"/v1/kv/a/", b"/v1/kv/.hidden", b"/v1/kv/a..b/...", b"/v1/kv/a."]
)
def test_canonical_path_is_left_unchanged(path: bytes) -> None:
    assert paths.is_clean(path, SUBTREES)


def test_redirect_is_escaped_as_in_go() -> None:
    path = "/v1/kv/€!*'();:@&=+$,[]~ ".encode()
    query = "?x=%20<>\"'"
    shown = "/v1/kv/%E2%82%AC%21%2A%27%28%29;:@&=+$,%5B%5D~%20?x=%20<>\"'"
    link = "/v1/kv/%E2%82%AC%21%2A%27%28%29;:@&amp;=+$,%5B%5D~%20?x=%20&lt;&gt;&#34;&#39;"
    headers = [("Content-Type", "text/html; charset=utf-8"), ("Location", shown)]
    assert paths.redirect(path, query, "GET") == (
        f'<a href="{link}">Moved Permanently</a>.\n\n'.encode(),
        301,
        headers,
    )
    assert paths.redirect(path, query, "HEAD") == (b"", 301, headers)
    assert paths.redirect(path, query, "OPTIONS") == (b"", 301, [("Location", shown)])
    assert paths.redirect(b"/a", "?\xff", "OPTIONS")[2] == [("Location", "/a?%ff")]
    assert paths.redirect(b"/a", "?", "OPTIONS")[2] == [("Location", "/a?")]
    assert [paths.parse(uri)[1:] for uri in ("/a", "/a?", "/a?b?c", "/%61?")] == [
        ("", ""),
        ("", "?"),
        ("b?c", "?"),
        ("", "?"),
    ]
