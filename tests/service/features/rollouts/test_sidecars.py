"""The fields of reports and receipts that sidecars need."""

from tests.support.simulated_fleet import Fleet


def test_only_the_receipt_of_a_first_instance_says_first(fleet: Fleet) -> None:
    """The instances of later steps are not restarted."""
    fleet.start("web-1", "web-2")
    fleet.begin("1", "2")
    fleet.live(100, lambda: len(fleet.testers()) == 2)
    assert [fleet.report_of(one)["Trial"].get("First") for one in fleet.processes] == [True, None]
