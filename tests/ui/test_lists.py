"""The web UI recognizes the same lists as the client."""

import pytest

from kvorum.formats.values import get_flags
from tests.support.list_cases import EDITS, FOLDERS
from tests.support.ui.shop import Api
from tests.support.ui.tab import Tab

pytestmark = pytest.mark.processes

SCRIPT = """async ([folders, edits]) => {
  const load = (path) => import(new URL(`static/${path}`, document.baseURI));
  const { encodeKey } = await load("keys/paths.js");
  const { listFinder, listWarnings } = await load("values/lists.js");
  const content = (it) => it && { value: new TextEncoder().encode(it.text), flags: it.flags };
  const isList = (keys) => {
    const side = new Map(Object.entries(keys).map(([key, it]) => [encodeKey(key), content(it)]));
    return listFinder("", [side])([...side.keys()][0]) === "h";
  };
  const breaks = async (diffs) => (await listWarnings(diffs.map(([key, before, after]) =>
    ({ path: encodeKey(key), before: content(before), after: content(after) })))).length > 0;
  return [folders.map(isList), await Promise.all(edits.map(breaks))];
}"""


def content(value: bytes | None) -> dict[str, object] | None:
    return None if value is None else {"text": value.decode(), "flags": get_flags(value)}


def test_the_ui_agrees_with_the_client(tab: Tab, api: Api) -> None:
    folders = [{key: content(value) for key, value in keys.items()} for keys, _ in FOLDERS]
    edits = []
    for number, (stored, writes, _) in enumerate(EDITS):
        prefix = f"case{number}/"
        for key, value in stored.items():
            api.put({prefix + key: value}, Flags=get_flags(value))
        edits.append(
            [(prefix + key, content(stored.get(key)), content(writes[key])) for key in writes]
        )
    tab.open("keys/")
    are_lists, are_broken = tab.page.evaluate(SCRIPT, [folders, edits])
    assert are_lists == [is_list for _, is_list in FOLDERS]
    assert [case for case, found in zip(EDITS, are_broken, strict=True) if found != case[2]] == []
