"""This build still offers scripts everything that a release did."""

import unittest

from harness.compat.tools import nodes, scenario, surface


class Releases(unittest.TestCase):
    def test_nothing_that_was_recorded_is_gone_or_has_another_type(self):
        with nodes.build() as build:
            observed = surface.observe(build)
            for release in nodes.RELEASES:
                recorded = (release / "surface.txt").read_text().splitlines()
                self.assertGreater(len(recorded), 500)
                lost = [it for it in surface.missing(recorded, observed) if not surface.is_hidden(build, it)]
                with self.subTest(release.name):
                    self.assertEqual(len(lost), 0, "this build has lost:\n" + "\n".join(lost))


class Comparison(unittest.TestCase):
    def lost(self, before, after):
        return surface.missing(scenario.shape(before), set(scenario.shape(after)))

    def test_a_new_field_passes(self):
        self.assertEqual(self.lost({"rows": [{"id": 1}]}, {"rows": [{"id": 2, "more": True}]}), [])

    def test_a_field_that_is_gone_or_has_another_type_fails(self):
        self.assertEqual(self.lost({"rows": [{"id": 1}]}, {"rows": [{"key": 1}]}), [".rows[].id number"])
        self.assertEqual(self.lost({"id": 1}, {"id": "1"}), [".id number"])

    def test_less_may_be_required_but_not_more(self):
        recorded = ["requires tercet queue ack: --delivery 1 2"]
        self.assertEqual(surface.missing(recorded, {"requires tercet queue ack: 1 2"}), [])
        self.assertEqual(surface.missing(recorded, {"requires tercet queue ack: --delivery 1 2 3"}), recorded)
        self.assertEqual(surface.missing(recorded, set()), recorded)

    def test_only_what_the_tool_accepts_counts_as_hidden(self):
        with nodes.build() as build:
            for fact in ["command tercet lock keep", "flag tercet lock run --wait value"]:
                self.assertTrue(surface.is_hidden(build, fact), fact)
            for fact in [
                "command tercet lock absent",
                "flag tercet lock run --absent value",
                "flag tercet lock run --shared value",
                "flag tercet lock run --wait switch",
                "choice tercet lock run --on-lost absent",
                "metric tercet_absent gauge",
            ]:
                self.assertFalse(surface.is_hidden(build, fact), fact)
