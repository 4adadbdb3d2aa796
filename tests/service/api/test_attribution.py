"""Finding a client's address behind trusted proxies."""

import pytest

from service.api.http.attribution import FORWARDED_FOR, client_address


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        ("192.0.2.1:555", "192.0.2.1"),
        ("192.0.2.9, 192.0.2.1:555, 10.0.0.2:80", "192.0.2.1"),
        ("[2001:db8::1]:555", "2001:db8::1"),
        ("2001:db8::1:555", "2001:db8::1:555"),
        ("192.0.2.9, unknown:555", "10.0.0.1"),
    ],
)
def test_forwarded_addresses_can_include_a_port(header: str, expected: str) -> None:
    """An invalid hop still ends the search, because anything to its left could be forged."""
    assert client_address({FORWARDED_FOR: header}, "10.0.0.1", "10.0.0.0/8") == expected
