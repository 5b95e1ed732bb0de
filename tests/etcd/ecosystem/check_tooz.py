"""Runs the test suite that tooz ships for its drivers."""

import multiprocessing
import os
import unittest
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor

from members import from_guide, passed, running_members

PASSING = 65
# The suite skips these for tooz's etcd driver, whatever the server is.
SKIPPED = {
    "test_connection_error_bad_host",
    "test_get_leader",
    "test_get_lock_locking_exclusive_and_shared",
    "test_get_lock_locking_shared_and_exclusive",
    "test_get_member_info",
    "test_get_member_info_complex",
    "test_get_member_info_nonexistent_group",
    "test_get_member_info_nonjoined_member",
    "test_get_members_str_member_id",
    "test_get_shared_lock",
    "test_get_shared_lock_locking_same_lock_twice",
    "test_get_shared_lock_locking_two_lock",
    "test_run_for_election",
    "test_run_for_election_multiple_clients",
    "test_run_for_election_multiple_clients_stand_down",
    "test_timeout",
    "test_unwatch_elected_as_leader",
    "test_unwatch_elected_as_leader_callback_not_found",
}
# Most tests wait a second for their threads to stop, and one waits 30 s for a lease to expire.
PROCESSES = 6


def names(suite: unittest.TestSuite) -> Iterator[str]:
    for test in suite:
        yield from names(test) if isinstance(test, unittest.TestSuite) else [test.id()]


def run(name: str) -> str:
    """Runs one test. Returns `passed`, `skipped`, or the failure."""
    result = unittest.TestResult()
    unittest.defaultTestLoader.loadTestsFromName(name).run(result)
    if not result.wasSuccessful() or result.testsRun != 1:
        return "failed\n" + "".join(trace for _, trace in result.errors + result.failures)
    return "skipped" if result.skipped else "passed"


def main() -> None:
    os.environ["TOOZ_TEST_URL"] = from_guide("ini").split("backend_url = ")[1].strip()
    tests = list(
        names(unittest.defaultTestLoader.loadTestsFromName("tooz.tests.test_coordination"))
    )
    assert len(tests) == PASSING + len(SKIPPED), tests
    fork = multiprocessing.get_context("fork")
    with running_members(), ProcessPoolExecutor(PROCESSES, fork) as pool:
        unexpected = [
            f"{test}: {outcome}"
            for test, outcome in zip(tests, pool.map(run, tests), strict=True)
            if outcome != ("skipped" if test.split(".")[-1] in SKIPPED else "passed")
        ]
        assert not unexpected, "\n".join(unexpected)
    passed(f"{PASSING} tests, and {len(SKIPPED)} skipped")


if __name__ == "__main__":
    main()
