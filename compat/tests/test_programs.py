"""Programs that were written against a release work with this library and this server."""

import re
import subprocess
import unittest

from compat.tools import nodes, program


class Programs(unittest.TestCase):
    def test_each_release_s_program_runs(self):
        for release in nodes.RELEASES:
            with self.subTest(release.name), nodes.build() as build:
                program.run(build, build.programs / f"examples/program-{release.name}")


class RecordedApi(unittest.TestCase):
    def test_a_new_field_a_new_variant_and_another_type_each_fail_to_compile(self):
        breaks = (nodes.ROOT / "compat/releases/78570f8/superseded.rs").read_text().splitlines()
        check = "cargo rustc -p compat --lib --profile check --message-format short -- --cfg superseded"
        errors = subprocess.run(check.split(), cwd=nodes.ROOT, capture_output=True, text=True).stderr
        lines = {int(it) for it in re.findall(r"superseded\.rs:(\d+):\d+: error", errors)}
        self.assertEqual(lines, set(range(1, len(breaks) + 1)), errors)
        for code in ["E0027", "E0004", "E0308"]:
            self.assertIn(code, errors)
