"""Applies the command that binds a schema to a prefix or removes it, without parsing the schema."""

from service.domain.commands import SetSchema
from service.domain.results import HistoryResult
from service.domain.stored_texts import changes as texts
from service.errors import CommandInvalid
from service.features.schemas import rows
from service.features.schemas.rows import Binding
from service.features.schemas.tables import TABLES
from service.store.changes import Notice
from service.store.registry import StatePart
from service.store.transaction import Transaction


def set_schema(
    transaction: Transaction, index: int, _stamp_ms: int, command: SetSchema
) -> HistoryResult:
    """Bind or remove a schema. If nothing changes, the count of the result is 0, and its index is
    that of the existing binding.
    """
    if transaction.level < rows.LEVEL:
        raise CommandInvalid(f"schemas need feature level {rows.LEVEL}")
    connection = transaction.open()
    prefix = command.prefix
    old = rows.find(connection, prefix)
    checks_content = transaction.level >= rows.CONTENT_LEVEL
    if command.schema is None:
        if old is None:
            return HistoryResult(index, 0)
        connection.execute("DELETE FROM schemas WHERE prefix = ?", (prefix,))
        if checks_content:
            connection.execute("DELETE FROM content_checks WHERE prefix = ?", (prefix,))
        summary = texts.SCHEMA_REMOVED
    else:
        if old is None and len(transaction.checks.prefixes) >= rows.SCHEMAS_MAX:
            return HistoryResult(index, refusal=(rows.TOO_MANY, [], None))
        row = (prefix, command.enforce, index, command.schema)
        if old is not None and old._replace(at=index) == Binding(*row, checks_content):
            return HistoryResult(old.at, 0)
        connection.execute("REPLACE INTO schemas VALUES (?, ?, ?, ?)", row)
        if checks_content:
            connection.execute("REPLACE INTO content_checks VALUES (?)", (prefix,))
        summary = texts.schema_bound(is_new=old is None, enforce=command.enforce)
    rows.store_version(connection, index)
    transaction.notices.append(Notice(index, "schema", summary, prefix))
    return HistoryResult(index, 1)


STATE = StatePart(tables=TABLES, commands={SetSchema: set_schema}, checks=rows.checks)
