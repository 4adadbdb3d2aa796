"""The notes and warnings that follow a plan's diff."""

from collections.abc import Iterator
from contextlib import suppress

from kvorum import Client, ClientError, Plan, Rollout
from kvorum.advice import EXIT_ADVICE, REGISTRATION_ADVICE
from kvorum.cli.changes.rollout_progress import join_names
from kvorum.cli.console import (
    print_message,
    printable,
)
from kvorum.cli.formats.type_changes import type_warnings
from kvorum.cli.history.common import shell_quote
from kvorum.formats.properties_file import property_names
from kvorum.operations.rollouts import NewValues
from kvorum.text import counted, format_names

_NAMING_ADVICE = (
    "set unique names with name= in kvorum.settings(), or pass --name to kvorum exec or kvorum"
    " sidecar"
)


def show_notes(
    client: Client,
    plan: Plan,
    *,
    suggests_repair: bool,
    file_format: str | None = None,
    key_prefix: str = "",
) -> None:
    """Print a plan's notes and warnings."""
    for id_ in plan.aborts:
        print_message(
            f"note: rollout {shell_quote(id_)} is testing different values and will be aborted"
        )
    if plan.drill_target:
        print_message(
            printable(f"warning: the drill will disrupt one instance, such as {plan.drill_target}")
        )
        if plan.instances == 1:
            print_message("warning: this is the only instance, so the drill may cause an outage")
    elif plan.instances == 1:
        print_message(
            "warning: there is only one instance, so the canary is your whole fleet. If several"
            f" servers share a host, {_NAMING_ADVICE}"
        )
    elif plan.groups > 1:
        print_message(f"note: one instance in each of {plan.groups:,} groups gets the change first")
    if plan.untried > len(plan.unregistered):  # otherwise, the next note names them all
        print_message(
            f"warning: the change will reach {counted(plan.untried, 'client')} without a canary"
            " phase"
        )
    for denial in plan.denied:
        print_message(printable(f"warning: {denial}"))
    if plan.unregistered:
        print_message(
            "note: the rollout won't monitor these unregistered processes:"
            f" {join_names(plan.unregistered)}\n  {REGISTRATION_ADVICE}."
        )
    for warning in _type_warnings(client, plan, file_format, key_prefix):
        print_message(printable(warning))
    for violation in plan.warnings:
        print_message(printable(f"warning: {violation.key} {violation.rule}"))
    if plan.count and plan.unchecked:
        print_message(
            f"warning: no health check in {plan.unchecked:,} of"
            f" {counted(plan.instances, 'instance')}, so they can only report crashes, rejected"
            " values, and failed requests;"
            " add one with @settings.health_check, or pass --check to kvorum exec"
        )
    _show_instance_warnings(plan, suggests_repair=suggests_repair)


def note_canary(plan: Plan, *, is_chosen: bool, dry_run: bool) -> None:
    """Name the instance that gets the change first, unless a drill's warning has said enough."""
    if not plan.canary or not (is_chosen or (dry_run and not plan.drill_target)):
        return
    text = f"note: the first canary is {plan.canary}"
    print_message(printable(text if is_chosen else f"{text} for now; choose one with --canary"))


def _type_warnings(client: Client, plan: Plan, file_format: str | None, prefix: str) -> list[str]:
    """Return warnings for type changes, except those that replace a value that instances reject."""
    warnings = type_warnings(plan.keys, file_format, prefix)
    with suppress(ClientError):
        if warnings and (incident := client.clients(prefix).incident):
            others = (it for it in plan.keys if it.key not in incident.rejected_keys)
            return type_warnings(others, file_format, prefix)
    return warnings


def _show_instance_warnings(plan: Plan, *, suggests_repair: bool) -> None:
    """Warn about existing instance problems that could keep the change from working."""
    for held in plan.held_back:
        condition = f"until you fix {held.key}, which" if held.key else "unless it fixes this:"
        names = join_names(held.instances)
        print_message(printable(f"warning: {names} won't get this change {condition} {held.rule}"))
    if plan.unconfirmed:
        failing_suffix = f"; still failing: {join_names(plan.failing)}" if plan.failing else ""
        print_message(
            f"note: rollout {shell_quote(plan.unconfirmed)} wrote these values"
            f" and is unconfirmed{failing_suffix}"
        )
    elif plan.failing and suggests_repair:
        print_message(
            f"warning: {join_names(plan.failing)} failed within the last minute, which could abort"
            " the rollout. If this change is the fix, add --repair"
        )
    if plan.unexplained:
        print_message(
            f"warning: {join_names(plan.unexplained)} exited unexpectedly,"
            " which a rollout counts as a"
            f" crash; {EXIT_ADVICE}"
        )
    if plan.shared_names:
        print_message(
            f"warning: several processes share the name {join_names(plan.shared_names)}, so they"
            f" count as one canary; {_NAMING_ADVICE}"
        )
    if plan.needs_middleware:
        print_message(
            f"warning: the ASGI middleware is missing in {join_names(plan.needs_middleware)}, so"
            " failed requests won't be counted; add kvorum.asgi.KvorumMiddleware to the application"
        )


def show_active(client: Client, plan: Plan, keys: NewValues, *, prune: bool) -> Iterator[Rollout]:
    """Print a note for each active rollout in the plan, and yield those that overlap it.

    A rollout overlaps if it has already written, and could still revert, keys that this command
    sets or prunes.
    """
    for rollout in (client.rollout(id_, keys=True) for id_ in plan.active):
        changed = {difference.key for difference in rollout.keys or ()}
        if rollout.index and (
            prune or len(changed) < rollout.count or not changed.isdisjoint(keys)
        ):
            print_message(
                f"note: rollout {shell_quote(rollout.id)} is still confirming these"
                " keys and may revert"
                " them"
            )
            yield rollout
        else:
            print_message(printable(f"note: rollout {rollout.id} is active under {rollout.prefix}"))


def note_extra_keys(client: Client, key_prefix: str, keys: NewValues) -> None:
    """Name the stored keys that a file doesn't mention, such as those left by the wrong file."""
    extra = [
        key.removeprefix(key_prefix)
        for key in client.keys(key_prefix)
        if key not in keys and not key.endswith("/")
    ]
    advice = "to delete such keys, add --prune"
    for key, name in property_names(dict.fromkeys(extra, b"")).items():
        if keys.get(key_prefix + name) is not None:
            advice = (
                f"{name!r} is a separate key from {key!r}, which --prune would delete. To change"
                " the stored keys, edit a file from kvorum kv export, and keep its comments"
            )
            break
    if extra:
        print_message(
            f"note: keeping {counted(len(extra), 'key')} that the input doesn't have:"
            f" {format_names(extra)}; {advice}"
        )
