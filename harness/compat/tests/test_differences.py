"""`make release-tests` accepts exactly the failures that harness/compat/differences.txt lists."""

import unittest

from harness.compat.tools import release_tests

REPORT = """
<testsuites><testsuite>
    <testcase classname="test_a" name="passes[x]"/>
    <testcase classname="test_a" name="fails"><failure/></testcase>
    <testcase classname="test_a" name="lacks_its_fixture"><error/></testcase>
    <testcase classname="test_a" name="is_skipped"><skipped/></testcase>
</testsuite></testsuites>
"""
FAILED = {"python test_a::fails", "python test_a::lacks_its_fixture"}


def problems(listed):
    return release_tests.problems(release_tests.outcomes("python", REPORT), listed)


class Differences(unittest.TestCase):
    def test_listed_failures_are_accepted(self):
        self.assertEqual(problems(FAILED), [])

    def test_other_failures_are_reported(self):
        self.assertEqual(problems(set()), [f"{it} failed" for it in sorted(FAILED)])

    def test_a_listed_case_must_exist_and_fail(self):
        for name, outcome in [("passes[x]", "passed"), ("is_skipped", "skipped"), ("absent", "does not exist")]:
            case = f"python test_a::{name}"
            self.assertEqual(problems(FAILED | {case}), [f"{case} is listed, but {outcome}"])

    def test_a_listed_case_needs_a_reason(self):
        self.assertEqual(release_tests.listed_cases("# A comment.\n\npython a::b  # A reason.\n"), {"python a::b"})
        with self.assertRaisesRegex(ValueError, "no reason for python a::b"):
            release_tests.listed_cases("python a::b\n")
