"""Reads public keys, and verifies JWTs with PyJWT. Each function raises only ``ValueError``."""

from contextlib import suppress
from typing import Any, NamedTuple, get_args

import jwt
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_pem_public_key

from service.features.login.model import KEYS_MAX, Algorithm, MethodConfig

SKEW_SECONDS = 60
RSA_BITS_MIN = 2048
_CURVES = {"secp256r1": "ES256", "secp384r1": "ES384", "secp521r1": "ES512"}


class Key(NamedTuple):
    """A public key, with the algorithms that fit it. ``id`` is None if the key has no id."""

    id: str | None
    public: Any
    algorithms: list[str]


class UnknownKey(ValueError):
    """The JWT may be signed with a key that the provider has published since the last fetch."""


def from_pem(text: str) -> Key:
    """Read one of ``JWTValidationPubKeys``."""
    try:
        return _key(None, load_pem_public_key(text.encode()))
    except (ValueError, UnsupportedAlgorithm):
        raise ValueError(
            "JWTValidationPubKeys needs public keys in PEM: ECDSA, Ed25519, or RSA with at least"
            f" {RSA_BITS_MIN} bits"
        ) from None


def from_jwks(published: list[dict[str, Any]]) -> list[Key]:
    """Read the keys of a JWK set (RFC 7517). Skip those that can't verify a signature."""
    keys = []
    for fields in published[:KEYS_MAX]:
        if fields.get("use", "sig") == "sig" and "d" not in fields:
            with suppress(jwt.PyJWTError, ValueError, TypeError, KeyError, NotImplementedError):
                keys.append(_key(fields.get("kid"), jwt.PyJWK(fields).key))
    return keys


def _key(id_: str | None, public: object) -> Key:
    if isinstance(public, rsa.RSAPublicKey) and public.key_size >= RSA_BITS_MIN:
        return Key(id_, public, [name for name in get_args(Algorithm) if name[:2] in ("RS", "PS")])
    if isinstance(public, ec.EllipticCurvePublicKey) and public.curve.name in _CURVES:
        return Key(id_, public, [_CURVES[public.curve.name]])
    if isinstance(public, ed25519.Ed25519PublicKey):
        return Key(id_, public, ["EdDSA"])
    raise ValueError("the key is too weak, or not a public key")


def verify(token: str, keys: list[Key], config: MethodConfig) -> dict[str, Any]:
    """Return the claims of a JWT whose signature, issuer, audience and times are valid.

    :raises ValueError: with a reason that quotes no unverified part of the JWT.
    """
    try:
        header = jwt.get_unverified_header(token)
    except (jwt.PyJWTError, ValueError, RecursionError):
        raise ValueError("it does not have the form of a JWT") from None
    allowed = config.JWTSupportedAlgs or get_args(Algorithm)
    if header.get("alg") not in allowed:
        raise ValueError(f"its algorithm is not one of {', '.join(allowed)}")
    id_ = header.get("kid")
    for key in keys:
        if header["alg"] in key.algorithms and (id_ is None or key.id in (None, id_)):
            with suppress(jwt.InvalidSignatureError):
                return _decode(token, key, config)
    if id_ is not None and any(key.id == id_ for key in keys):
        raise ValueError("its signature is wrong")
    raise UnknownKey("no key of the auth method has signed it")


def _decode(token: str, key: Key, config: MethodConfig) -> dict[str, Any]:
    try:
        claims = jwt.decode(
            token,
            key.public,
            key.algorithms,
            issuer=[config.issuer],
            audience=config.OIDCClientID or config.BoundAudiences,
            leeway=SKEW_SECONDS,
            options={"require": ["iss", "aud", "exp", "sub"]},
        )
    except jwt.InvalidSignatureError:
        raise
    except (jwt.PyJWTError, TypeError, OverflowError, RecursionError) as error:
        raise ValueError(str(error)) from None
    if not claims["sub"]:
        raise ValueError("its claim sub is empty")
    return claims
