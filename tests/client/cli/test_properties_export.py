"""A ``.properties`` export reads the same in Java as in kvorum, and can be edited."""

import random
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from kvorum.formats.limits import Limits
from kvorum.formats.properties_file import read_properties
from kvorum.formats.values import TEXT, get_flags, tag_value, to_document, to_keys

Run = Callable[..., Any]
SEED = 1
PARTS = [*" \t\f\b\r\n\0\x7f\x85=:#!\\\"'$aé漢😀\u2028\ufeff", "\\u0041", "True", "1.10", "#---"]
JAVA_PROGRAM = """
import java.nio.charset.StandardCharsets;
import java.util.*;

class Show {
    static String hex(Object text) {
        return HexFormat.of().formatHex(((String) text).getBytes(StandardCharsets.UTF_8));
    }

    public static void main(String[] arguments) throws Exception {
        var properties = new Properties();
        properties.load(System.in);
        properties.forEach((name, value) -> System.out.println(hex(name) + " " + hex(value)));
    }
}
"""
SHOP = {"db": {"host": "h"}, "hosts": ["a", "b"], "pools": [{"max-size": 1}], "log.level": "x"}


def stored(node: Any, prefix: str) -> dict[str, bytes]:
    return {
        key.decode().removeprefix(prefix): tag_value(entry.value, entry.flags)
        for key, entry in node.data.items()
        if key.decode().startswith(prefix)
    }


def export(node: Any, kvorum: Run, keys: dict[str, bytes], folder: Path) -> Path:
    for key, value in keys.items():
        node.store(f"p/{key}", bytes(value), get_flags(value))
    ran = kvorum("kv", "export", "p/", "--to", str(path := folder / "app.properties"))
    assert ran.code == 0, ran.err
    return path


def random_properties(count: int) -> dict[str, str]:
    generator = random.Random(SEED)

    def text(shortest: int) -> str:
        return "".join(generator.choices(PARTS, k=generator.randint(shortest, 5)))

    return {text(1): text(0) for _ in range(count)}


@pytest.mark.gate
@pytest.mark.skipif(not shutil.which("javac"), reason="needs a JDK")
def test_java_reads_an_export_as_the_stored_keys(node: Any, kvorum: Run, tmp_path: Path) -> None:
    flat = random_properties(500)
    keys = {name: value.encode() for name, value in flat.items()} | dict(to_keys(SHOP))
    path = export(node, kvorum, keys | {"": b"", "db/": b""}, tmp_path)
    (tmp_path / "Show.java").write_text(JAVA_PROGRAM)
    output = subprocess.check_output(["java", "Show.java"], cwd=tmp_path, input=path.read_bytes())
    pairs = (line.split(" ") for line in output.decode().splitlines())
    read = {bytes.fromhex(name).decode(): bytes.fromhex(value).decode() for name, value in pairs}
    nested = {"db.host": "h", "hosts[0]": "a", "hosts[1]": "b", "pools[0].max-size": "1"}
    assert read == flat | nested | {"log.level": "x"}, f"SEED={SEED}"


def test_reimporting_an_export_changes_nothing(node: Any, kvorum: Run, tmp_path: Path) -> None:
    """Flat names, folders, both kinds of list, and types come back, in any prefix."""
    keys = {name: value.encode() for name, value in random_properties(40).items()}
    keys |= dict(to_keys(SHOP | {"zip": "10115", "codes": {"0": "a", "404": "b"}}))
    keys |= dict.fromkeys(["db.pool", "db~2Fhost", "hosts.0", "old[0].x", "ids/0", "ids/7"], b"v")
    path = str(export(node, kvorum, keys, tmp_path))
    ran = kvorum("kv", "import", path, "--prefix=p/", "--skip-unchanged")
    assert (ran.code, " 0 written" in ran.err) == (0, True), f"SEED={SEED}"
    assert kvorum("kv", "import", path, "--prefix=copy/").code == 0
    assert stored(node, "p/") == stored(node, "copy/") == keys, f"SEED={SEED}"


def test_a_new_property_joins_its_folder_or_list(node: Any, kvorum: Run, tmp_path: Path) -> None:
    path = export(node, kvorum, dict(to_keys(SHOP)), tmp_path)
    added = "db.idle_time=5\nhosts[2]=c\npools[1].max-size=2\nlog.file=y\ndb.tls.mode=on\n"
    path.write_text(path.read_text().replace("=h\n", "=other\n") + added)
    ran = kvorum("kv", "import", str(path), "--prefix=p/")
    assert (ran.code, "which key to use for db.tls.mode;" in ran.err) == (1, True)
    path.write_text(path.read_text() + ran.err.partition("key): ")[2])
    assert kvorum("kv", "import", str(path), "--prefix=p/").code == 0
    assert to_document(stored(node, "p/")) == {
        "db": {"host": "other", "idle_time": 5, "tls.mode": "on"},
        "hosts": ["a", "b", "c"],
        "pools": [{"max-size": 1}, {"max-size": 2}],
        "log.level": "x",
        "log.file": "y",
    }


def test_a_slash_in_a_bracketed_map_key_is_not_a_separator(
    node: Any, kvorum: Run, tmp_path: Path
) -> None:
    keys = {"cors.[/**].methods[0]": b"GET", "hosts[https://a/b].on": tag_value(b"1", TEXT)}
    keys["cors.[/**].extra"] = b"{}"
    path = export(node, kvorum, keys, tmp_path)
    assert dict(read_properties(path.read_text(), Limits())).keys() == keys.keys()
    path.write_text(path.read_text() + "cors.[/api].methods[0]=PUT\n")
    assert kvorum("kv", "import", str(path), "--prefix=copy/").code == 0
    assert stored(node, "copy/") == keys | {"cors.[/api].methods[0]": b"PUT"}
    assert node.data[b"copy/hosts[https://a/b].on"].flags == TEXT


@pytest.mark.parametrize("name", ["/login", "https://id.example.com/roles"])
def test_a_new_property_joins_a_top_level_folder_whose_name_has_a_slash(
    node: Any, kvorum: Run, tmp_path: Path, name: str
) -> None:
    def document(items: list[str], **more: int) -> dict[str, Any]:
        return {name: {"methods": items, "limit": 1, **more}}

    path = export(node, kvorum, dict(to_keys(document(["GET"]))), tmp_path)
    added = r"\g<0>\n\1.methods[1]=PUT\n\1.burst=2"
    path.write_text(re.sub(r"(?m)^(.+)\.limit=1$", added, path.read_text()))
    assert kvorum("kv", "import", str(path), "--prefix=p/").code == 0
    assert to_document(stored(node, "p/")) == document(["GET", "PUT"], burst=2)


def test_any_other_new_property_with_a_slash_is_its_own_key(
    node: Any, kvorum: Run, tmp_path: Path
) -> None:
    keys = {"cors/~2Fapi/on": b"true", "cors.[/**].origins[0]": b"a"}
    path = export(node, kvorum, keys, tmp_path)
    path.write_text(path.read_text() + "cors.[/**].origins[1]=b\ncors./api.a/b=c\n")
    assert kvorum("kv", "import", str(path), "--prefix=p/").code == 0
    assert stored(node, "p/") == keys | {"cors.[/**].origins[1]": b"b", "cors./api.a/b": b"c"}


@pytest.mark.parametrize(
    ("name", "key"),
    [
        ("db.~2Fnew.limit", "db/~2Fnew/limit"),
        ("db.replicas[0]", "db/replicas/0"),
        ("db.read.only[0].a.b", "db/read.only/0/a.b"),
        ("db.sasl.jaas.config", "db/sasl.jaas.config"),
    ],
)
def test_a_corrected_comment_places_an_ambiguous_property(
    node: Any, kvorum: Run, tmp_path: Path, name: str, key: str
) -> None:
    path = export(node, kvorum, {"db/host": b"h"}, tmp_path)
    path.write_text(f"{path.read_text()}{name}=v\n")
    assert "only a guess" in kvorum("kv", "import", str(path), "--prefix=p/").err
    path.write_text(f'{path.read_text()}# kvorum: {{"key": "{key}"}}\n')
    assert kvorum("kv", "import", str(path), "--prefix=p/").code == 0
    assert stored(node, "p/") == {"db/host": b"h", key: b"v"}


@pytest.mark.parametrize("name", ["app.env", "app.properties"])
def test_an_empty_list_is_not_mixed_with_stored_items(
    node: Any, kvorum: Run, tmp_path: Path, name: str
) -> None:
    export(node, kvorum, dict(to_keys({"tags": []})), tmp_path)
    path = str(tmp_path / name)
    assert kvorum("kv", "export", "p/", "--to", path).code == 0
    node.store("prod/tags/0", b"a")
    ran = kvorum("kv", "import", path, "--prefix=prod/")
    assert (ran.code, "kvorum kv delete prod/tags/0" in ran.err) == (1, True), ran.err


def test_only_properties_spell_an_empty_list_as_a_blank(
    node: Any, kvorum: Run, tmp_path: Path
) -> None:
    export(node, kvorum, dict(to_keys({"TAGS": []})), tmp_path)
    path = tmp_path / "app.env"
    assert kvorum("kv", "export", "p/", "--to", str(path)).code == 0
    path.write_text(re.sub("(?m)^TAGS=.+", "TAGS=", path.read_text()))
    assert kvorum("kv", "import", str(path), "--prefix=p/").code == 0
    assert to_document(stored(node, "p/")) == {"TAGS": None}


@pytest.mark.parametrize(
    ("removed", "problem"),
    [
        ("hosts[0]=a\n", "'hosts' would no longer be a list"),
        ("hosts[1]=b\n", "kvorum kv delete p/hosts/1"),
        ("old[1]=y\n", "kvorum kv delete 'p/old[1]'"),
    ],
)
def test_a_removed_list_item_is_not_silently_kept(
    *, node: Any, kvorum: Run, tmp_path: Path, removed: str, problem: str
) -> None:
    path = export(node, kvorum, dict(to_keys(SHOP | {"old[0]": "x", "old[1]": "y"})), tmp_path)
    path.write_text(path.read_text().replace(removed, ""))
    ran = kvorum("kv", "import", str(path), "--prefix=p/")
    assert (ran.code, problem in ran.err) == (1, True), ran.err


def test_two_keys_with_one_property_name_are_refused(node: Any, kvorum: Run) -> None:
    node.store("db/host", b"a")
    node.store("db.host", b"b")
    ran = kvorum("kv", "export", "--format", "properties")
    assert (ran.code, "would both become 'db.host'" in ran.err) == (1, True)
