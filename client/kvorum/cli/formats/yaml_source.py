"""Converts nested YAML into keys. This module uses PyYAML's node tree instead of Python values. So
each value is exactly the text in the file, and each error names a line.
"""

import re
from base64 import b64decode
from binascii import Error as Base64Error
from collections.abc import Callable, Iterator

import yaml

from kvorum.cli.formats.errors import ImportInvalid

DEPTH_MAX = 100
NODES_MAX = 2_000_000
"""The largest number of nodes to process. A short file can expand to very many nodes, because each
alias repeats the whole content that it refers to.
"""
_TAG_DIRECTIVE = re.compile("^%TAG", re.MULTILINE)
_STANDARD_TAGS = "tag:yaml.org,2002:"
_BINARY_TAG = "tag:yaml.org,2002:binary"
_NULL_TAG = "tag:yaml.org,2002:null"
_MERGE_TAG = "tag:yaml.org,2002:merge"


def flatten_yaml(
    text: str, place: str, note: Callable[[str], None]
) -> Iterator[tuple[str, bytes, int]]:
    """Convert each scalar in a YAML document into a key, a value and flags. The flags are always 0.

    A document with a ``%TAG`` directive, which defines an abbreviation for tags, is rejected. The
    parser would repeat the full tag for each value, which can need much memory. kvorum does not use
    such tags.

    :param place: the name of the file, for error messages.
    :param note: called with a sentence for everything that is left out or becomes an empty value.
    :raises ImportInvalid: when the YAML is invalid; the text names the line.
    """
    if _TAG_DIRECTIVE.search(text):
        raise ImportInvalid(f"{place}: %TAG is not supported")
    try:
        # A "---" at the end of a file begins an empty document.
        documents = (one for one in yaml.compose_all(text, yaml.SafeLoader) if one.value != "")
        root, second = next(documents, None), next(documents, None)
        if second is not None:
            raise _invalid(
                second,
                "this is a second YAML document, but an import reads only one; put each document"
                ' into its own file, or remove the line "---" between them',
            )
        if root is not None:
            yield from _Document(note).pairs(root)
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark
        where = f"line {mark.line + 1}, column {mark.column + 1}: " if mark else ""
        raise ImportInvalid(f"{place}: {where}{error.problem or error.context}") from error
    except (yaml.YAMLError, ValueError, OverflowError) as error:  # also for an invalid escape
        raise ImportInvalid(f"{place}: {str(error).splitlines()[0]}") from error


def check_maps(root: yaml.Node) -> None:
    """Check that every map in a YAML document has unique text keys and valid ``<<`` merges. The web
    UI's editor uses this check. Aliases are not expanded.

    :raises yaml.MarkedYAMLError: when a key is repeated or is not text, or a merge is invalid.
    """
    document, waiting, seen = _Document(lambda _text: None), [root], {root}
    while waiting:
        node = waiting.pop()
        inner = node.value if isinstance(node, yaml.SequenceNode) else []
        if isinstance(node, yaml.MappingNode):
            document.items(node)
            inner = [value for _key, value in node.value]
        waiting += [one for one in reversed(inner) if one not in seen]
        seen.update(inner)


class _Document:
    """Flattens one YAML document into keys and values. Several aliases can refer to the same map,
    so the items of each map are computed only once and then reused.
    """

    def __init__(self, note: Callable[[str], None]) -> None:
        self._note = note
        self._nodes = 0
        self._maps: dict[int, dict[str, yaml.Node]] = {}

    def pairs(self, root: yaml.Node) -> Iterator[tuple[str, bytes, int]]:
        """The key, value and flags of every scalar in the document."""
        if not isinstance(root, yaml.MappingNode):
            raise _invalid(root, "expected a map at the top level")
        for name, value in self.items(root).items():
            yield from self._below(name, value, 1)

    def _below(self, key: str, node: yaml.Node, depth: int) -> Iterator[tuple[str, bytes, int]]:
        if depth > DEPTH_MAX:
            raise _invalid(node, f"nested more than {DEPTH_MAX} levels deep")
        self._count(node, 1)
        if not node.tag.startswith(_STANDARD_TAGS):
            self._note(f"the tag {node.tag} of {key!r} is ignored")
        if node.tag == _NULL_TAG:
            self._note(f"{key!r} is null, so it gets an empty value")
        if isinstance(node, yaml.SequenceNode) and not node.value:
            yield key, b"[]", 0
        elif isinstance(node, yaml.MappingNode) and not self.items(node):
            yield key, b"{}", 0
        elif isinstance(node, yaml.MappingNode):
            for name, value in self.items(node).items():
                yield from self._below(f"{key}/{name}", value, depth + 1)
        elif isinstance(node, yaml.SequenceNode):
            for position, value in enumerate(node.value):
                yield from self._below(f"{key}/{position}", value, depth + 1)
        else:
            yield key, self._scalar(node), 0

    def _scalar(self, node: yaml.Node) -> bytes:
        if node.tag == _NULL_TAG:
            return b""
        if node.tag != _BINARY_TAG:
            return bytes(node.value.encode("utf-8"))
        try:
            return b64decode("".join(node.value.split()), validate=True)
        except (Base64Error, ValueError) as error:
            raise _invalid(node, "no base64") from error

    def items(self, node: yaml.MappingNode) -> dict[str, yaml.Node]:
        """Return the entries of a map, including all entries that "<<" merges from other maps. If a
        key appears several times, the map's own entry has priority over merged entries. If several
        merged maps contain the key, the first of these maps has priority.
        """
        if id(node) not in self._maps:
            self._maps[id(node)] = {}  # used if the map is merged into itself
            own: dict[str, yaml.Node] = {}
            merged: dict[str, yaml.Node] = {}
            for key, value in node.value:
                if not isinstance(key, yaml.ScalarNode):
                    raise _invalid(key, "a key must be plain text")
                if key.tag == _MERGE_TAG:
                    for source in reversed(self._sources(value)):
                        merged.update(self.items(source))
                elif key.value in own:
                    raise _invalid(key, f"the key {key.value!r} appears twice")
                else:
                    own[key.value] = value
            self._count(node, len(merged))
            self._maps[id(node)] = merged | own
        return self._maps[id(node)]

    def _sources(self, value: yaml.Node) -> list[yaml.MappingNode]:
        """The maps that a "<<" entry merges: one map, or a list of maps."""
        sources = value.value if isinstance(value, yaml.SequenceNode) else [value]
        self._count(value, len(sources))
        if wrong := next(
            (source for source in sources if not isinstance(source, yaml.MappingNode)), None
        ):
            raise _invalid(wrong, "a map or a list of maps is expected after <<")
        return list(sources)

    def _count(self, node: yaml.Node, more: int) -> None:
        self._nodes += more
        if self._nodes > NODES_MAX:
            raise _invalid(
                node, f"more than {NODES_MAX} values, including the values that aliases expand to"
            )


def _invalid(node: yaml.Node, problem: str) -> yaml.MarkedYAMLError:
    return yaml.MarkedYAMLError(problem=problem, problem_mark=node.start_mark)
