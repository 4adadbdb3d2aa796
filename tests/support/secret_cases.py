"""Test cases for masking secrets in CLI and web UI diffs.

Every ``hunter2`` must be masked, and every ``shown2`` in :data:`DOCUMENTS` must stay visible.
"""

SPRING = "db:\n  password: ${DB_PASSWORD:hunter2}\n  pool: shown2\n"
DOCUMENTS = [
    SPRING,
    SPRING.replace("\n", "\r\n"),
    # YAML
    "a: shown2\nsecret: |\n  hunter2\n\n  hunter2: x\n  # hunter2\nb: shown2",
    "password: hunter2\n  hunter2\n---\nb: shown2",
    "tokens:\n- hunter2\n# old\n- a: hunter2\n  b: hunter2\nb: shown2",
    "users:\n- apiKey: >-\n    hunter2\n  role: shown2\n- shown2",
    "credentials:\n  hunter2:\n    password: hunter2\n  b: hunter2\nb: shown2",
    "a: &x hunter2\nb: &y\n  - *x\n  - hunter2\npassword: *y\nc: shown2",
    "env:\n- name: DB_PASS\n  value: hunter2\n- name: POOL\n  value: shown2",
    "url: postgres://app:hunter2@db/shop\nmysql: app:hunter2@tcp(db)/shop\nb: shown2",
    "a: postgres://u@srv:hunter2@h/d\nb: ssh://git@host:22/shown2",
    "a: postgres://u:hunter2/x@h/d\nb: https://host/@shown2",
    "a=jdbc:oracle:thin:scott/hunter2@db:1521/orcl\nb=jdbc:oracle:thin:@//db:1521/shown2",
    'a=jdbc:oracle:oci:scott/"hunter2@/"@alias\nb=actions/shown2@v4',
    "a: scott/hunter2@//db:1521/orcl\nb: library/shown2@sha256:12ab",
    "a: scott/hunter2@(DESCRIPTION=x)\nc: app:hunter2@unix(/s)/d\nb: mailto:shown2@example.com",
    "AUTHTOKEN: hunter2\ntokenizer: shown2",
    "urls:\n- postgres://app:hunter2@db/shop\n- shown2",
    "password: 'it\\''s\nhunter2'\nb: shown2",
    "password: it's hunter2\ntoken: <hunter2>\nb: shown2",
    "b: shown2\nc: {a: 'x\n  !', password: 'hunter2\n  hunter2'}",
    # JSON
    '{\n"tokens": [\n"]hunter2",\n{"a":\n"hunter2"}\n],\n"b": "shown2"\n}',
    '{\n"password":\n"hunter2",\n"b": "shown2"\n}',
    # TOML, INI, properties, variables and HCL
    'password = """\nhunter2 " \\"""\nhunter2"""\nb = "shown2"',
    "[secrets]\na = hunter2\n\nb = hunter2\n[pool]\nb = shown2",
    "db.password=hunter2\\\nhunter2\nb=shown2",
    'export TOKEN="a\\"\nhunter2"\nB=shown2',
    "secret = <<EOT\nhunter2\nEOT hunter2\nhunter2\nEOT\nb = shown2",
    "credentials {\na = hunter2\n}\nb = shown2",
    # XML and PEM
    "<a>\n<password>\nhunter2\n</password>\n<b>shown2</b>\n</a>",
    '<add key="db.pwd" value="hunter2"/>\n<b>shown2</b>',
    "shown2\n-----BEGIN EC PRIVATE KEY-----\nhunter2\n\nhunter2=\n-----END EC-----\nb shown2",
    # nginx, HAProxy and Redis
    'proxy_set_header Authorization "Basic hunter2";\nproxy_pass http://shown2;',
    'proxy_set_header Authorization\n  "Basic hunter2";\nlisten shown2;',
    "proxy_set_header X-Api-Key hunter2;\nlisten shown2;",
    "user admin insecure-password hunter2\nrequirepass hunter2\nmaxconn shown2",
    # broken syntax
    'a: shown2\npassword: "hunter2\nhunter2',
    'a=shown2\npassword=-"hunter2\ntoken="\nhunter2\nhunter2"',
    "shown2\n-----BEGIN PGP MESSAGE-----\nhunter2",
]
WHOLLY_HIDDEN = [
    ("db/password", "a: hunter2\nb: hunter2\n"),
    ("headers/Authorization", "hunter2"),
    ("oracle.url", "jdbc:oracle:thin:scott/hunter2@db.production:1521/orcl"),
    ("AUTHTOKEN", "hunter2"),
    ("stripe/key", "hunter2"),
    ("Jwt/Key", "hunter2"),
    ("apiKeys/0", "hunter2"),
    ("one-line", '{"a": 1, "password": "hunter2"}\n'),
    ("old-line-ends", "a: 1\rpassword: hunter2\nb: 1\n"),
    ("overlapping", "pw: [\n" * 40),
]
"""``(key, value)`` pairs whose entire value must be masked."""
DECLARED_PATTERNS = [("shop", "db", "salt"), ("shop", "users", None, "pin"), ("café", "a b")]
DECLARED = {
    "shop/db/salt": True,
    "shop/db/salt/0": True,
    "shop/db": True,
    "shop/db/": True,
    "shop/db/salty": False,
    "shop/users/ada/pin": True,
    "shop/users/ada/name": False,
    "shopping/db/salt": False,
    "café/a b": True,
}
"""Keys, and whether they match ``DECLARED_PATTERNS``."""


def edited(text: str) -> str:
    """Change each secret and each visible value."""
    return text.replace("2", "3")


BOOLEANS = [
    ("allow_password_login", "", "true", False),
    ("allow_password_login", "False", "TRUE", False),
    ("env/0/value", "true", "false", False),
    ("password", "hunter2", "false", True),
    ("password", "true", "true1", True),
    ("marked", "true", "false", True),
    ("AWS_BEARER_TOKEN_BEDROCK", "", "hunter2", True),
]
"""(key, old value, new value, whether they're masked) when a schema marks the key ``marked``."""
