"""Programs that were written against a release work with this library and this server."""

import re
import subprocess
import unittest

from harness.compat.tools import nodes, program
from harness.compat.tools.session import EXCLUSIVE, Session


class Programs(unittest.TestCase):
    def test_each_release_s_program_runs(self):
        for release in nodes.RELEASES:
            with self.subTest(release.name), nodes.build() as build:
                program.run(build, build.programs / f"examples/program-{release.name}")

    def test_plain_locks_work_on_a_cluster_that_is_held_at_level_2(self):
        for name in ["program-78570f8", "plain-locks"]:
            with self.subTest(name), nodes.build() as build:
                program.run(build, build.programs / "examples" / name, "--level-max 2")

    def test_the_tool_takes_locks_on_a_cluster_that_is_held_at_level_2(self):
        with nodes.build() as build:
            build.cluster(1, "--level-max 2")
            held = build.tool("lock acquire deploy --ttl 10m")
            self.assertEqual(build.run("tercet lock run deploy --wait 0 -- true").returncode, 3)
            build.tool(f"lock release deploy --session {held['session']} --fence {held['fence']}")
            done = build.run("tercet lock run deploy --ttl 1m -- printenv TERCET_LOCK_FENCE")
            self.assertGreater(int(done.stdout), held["fence"])

    def test_a_client_of_78570f8_gets_error_codes_that_it_knows(self):
        not_holder, queue_full, taken, namespace_full = 22, 31, 34, 85
        with nodes.build() as build:
            build.cluster(1)
            build.rows("queue quota small --messages 1")
            build.rows("queue push small/queue only")
            for version, expected in [(1, (not_holder, queue_full)), (2, (taken, namespace_full))]:
                session = Session(build, f"version {version}", version=version).open()
                fence = session.token("LockAcquire", "lock", mode=EXCLUSIVE)
                build.rows("lock break lock --reason test")
                release = session.refusal("LockRelease", "lock", fence=fence)
                self.assertEqual((release, session.refusal("QueuePush", "small/queue", payload=b"more")), expected)


class RecordedApi(unittest.TestCase):
    def test_a_new_field_a_new_variant_and_another_type_each_fail_to_compile(self):
        breaks = (nodes.ROOT / "harness/compat/releases/78570f8/superseded.rs").read_text().splitlines()
        check = "cargo rustc -p compat --lib --profile check --message-format short -- --cfg superseded"
        errors = subprocess.run(check.split(), cwd=nodes.ROOT, capture_output=True, text=True).stderr
        lines = {int(it) for it in re.findall(r"superseded\.rs:(\d+):\d+: error", errors)}
        self.assertEqual(lines, set(range(1, len(breaks) + 1)), errors)
        for code in ["E0027", "E0004", "E0308"]:
            self.assertIn(code, errors)
