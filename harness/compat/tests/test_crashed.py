"""Data directories whose last writes are only in the journal open whole. harness/compat/tools/crashed.py makes them."""

import json
import re
import tarfile
import unittest

from harness.compat.tools import crashed, nodes, stored
from harness.compat.tools.session import Session

ARCHIVES = {int(re.search(r"\d+", it.name)[0]): it for it in stored.STORED.glob("crashed-*.tar.xz")}


class Crashed(unittest.TestCase):
    def test_the_newest_level_has_an_archive(self):
        with nodes.build() as build:
            self.assertIn(stored.newest_level(build), ARCHIVES, "run `make golden`, and commit what it writes")

    def test_writes_that_only_the_journal_has_are_kept(self):
        for level, file in ARCHIVES.items():
            with self.subTest(level), nodes.build() as build, tarfile.open(file) as archive:
                archive.extractall(build.scratch)
                versions = json.loads((build.scratch / "written.json").read_text())
                segments = b"".join(it.read_bytes() for it in build.scratch.rglob("*.seg"))
                self.assertEqual([key for key in crashed.KEYS if key.encode() in segments], [])

                node = crashed.start(build, level)
                nodes.wait_for("the node to serve", node.is_ready)
                reader = Session(build, "reader").open()
                for key in crashed.KEYS:
                    self.assertEqual(reader.ask("CacheGet", key), {"version": versions[key], "value": key.encode()})
