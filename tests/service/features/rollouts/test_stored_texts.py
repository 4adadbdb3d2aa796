"""Stored rollout messages must never change because they're part of the state digest."""

from service.domain.stored_texts import rollouts as texts


def test_authors_and_reasons_in_the_history_are_frozen() -> None:
    """The leader attaches these to the changes that it makes."""
    assert texts.LEADER == "the leader"
    assert texts.INSTANCES_FAILED == "too many instances have failed"
    assert texts.GATE_FAILED == "a gate has failed"
    assert (
        texts.reported_by("x", ["a", "b", "c"], 2)
        == "x, as reported by token a, token b, and 1 more"
    )
