"""The Redis port answers as each release did, and stores its keys under the same names."""

import unittest

from harness.compat.tools import nodes, redis_port


class RedisPort(unittest.TestCase):
    def test_every_recorded_reply_and_stored_key_name_remains(self):
        records = [(layout, it) for layout, name in redis_port.RECORDS.items() for it in nodes.records(name)]
        for layout, record in records:
            with self.subTest(record.parent.name, layout=layout), nodes.build() as build:
                recorded = redis_port.parse(record.read_text())
                self.assertGreater(len(recorded), 100)
                self.assertEqual([step for step, facts in recorded if not facts], [])
                found = redis_port.differences(build, layout, recorded)
                self.assertEqual(len(found), 0, "\n" + "\n".join(found))

    def test_another_reply_type_another_key_name_and_a_lost_command_are_reported(self):
        planted = [
            ("INCR n", ["$'1'"]),
            ("GET n", ["$'1'"]),
            ("tercet cache ls redis", ["'redis0/n' = '1'", "'redis/0/n' = '1'"]),
            ("COMMAND LIST | items", ["$'get'", "$'absent'"]),
        ]
        with nodes.build() as build:
            steps = [it.partition(":")[0] for it in redis_port.differences(build, "spread", planted)]
        self.assertEqual(steps, ["INCR n", "tercet cache ls redis", "COMMAND LIST | items"])
