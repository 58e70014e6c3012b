"""The security files that releases wrote still work. harness/compat/tools/security.py says what is in them."""

import json
import shutil
import tarfile
import unittest
import urllib.parse
from pathlib import Path

from harness.compat.tools import nodes, security


def leaves(value, path=""):
    """The values and list lengths of a document, with their paths. A new field only adds to them."""
    if isinstance(value, dict):
        return {leaf for key, it in value.items() for leaf in leaves(it, f"{path}.{key}")}
    if isinstance(value, list):
        return {(f"{path} length", len(value))} | leaves(dict(enumerate(value)), path)
    return {(path, value)}


class Opened:
    """A node of this build, with a release's node secret and its data directory or backup."""

    archive: Path
    is_restored: bool

    @classmethod
    def setUpClass(cls):
        cls.build = cls.enterClassContext(nodes.build())
        with tarfile.open(cls.archive) as archive:
            wanted = [it for it in archive if not (cls.is_restored and it.name.startswith("node-1"))]
            archive.extractall(cls.build.scratch, wanted)
        cls.written = json.loads((cls.build.scratch / "written.json").read_text())
        address = cls.written["address"]
        if cls.is_restored:
            flags = f"--identity backup.key --data-dir node-1 --listen {address} {nodes.SMALL}"
            done = cls.build.run(f"tercetd restore backup.age {flags}")
            assert done.returncode == 0, done.stderr.decode()
        cls.without_secret = cls.build.run(f"tercetd --data-dir node-1 --listen {address} --http 127.0.0.1:0")
        security.start(cls.build, address)

    def assert_refused(self, line, code):
        done = self.build.run(f"tercet --json {line}")
        self.assertNotEqual(done.returncode, 0, line)
        self.assertIn(code, done.stderr.decode())

    def test_it_does_not_start_without_its_secret(self):
        self.assertEqual(self.without_secret.returncode, 78)
        self.assertIn(b"E145", self.without_secret.stderr)

    def test_the_administrator_sees_the_same_policy(self):
        for view, expected in self.written["views"].items():
            self.assertEqual(leaves(expected) - leaves(self.build.rows(view)), set(), view)

    def test_a_connection_string_has_its_principal_s_permissions_and_no_others(self):
        self.assertEqual(self.build.tool("--servers @app.tercet cache get prices/tea")["value"], "3")
        self.build.rows("--servers @app.tercet cache put app/key value")
        self.assert_refused("--servers @app.tercet cache put prices/tea 0", "not-allowed")

    def test_revoked_and_expired_tokens_stay_invalid(self):
        for state in ["revoked", "expired"]:
            self.assert_refused(f"--servers @{state}.tercet cache get prices/tea", f"credential-{state}")


class Backup(Opened):
    is_restored = True


class Directory(Opened):
    is_restored = False

    def test_the_ca_file_and_a_token_file_work_in_a_connection_string(self):
        token = urllib.parse.urlsplit((self.build.scratch / "app.tercet").read_text()).username
        (self.build.scratch / "token").write_text(token)
        servers = f"tercets://{self.written['address']}?ca-file=ca.pem&token-file=token"
        self.assertEqual(self.build.tool(f"--servers {servers} auth whoami")["principal"], "app")

    def test_this_tool_finishes_the_rotation_and_keeps_the_ca_that_the_node_uses(self):
        copy = self.build.scratch / "rotated"
        shutil.copytree(self.build.scratch, copy, ignore=shutil.ignore_patterns("node-1"))
        self.build.rows(f"init --dir rotated --retire-ca --servers {self.written['address']}")
        self.assertEqual((copy / "ca.pem").read_text().count("BEGIN CERTIFICATE"), 1)
        self.assertEqual(self.build.tool("--servers @rotated/admin.tercet auth whoami")["principal"], "admin")


for archive in nodes.records("security.tar.xz"):
    for source in (Directory, Backup):
        name = f"Release{archive.parent.name}{source.__name__}"
        globals()[name] = type(name, (source, unittest.TestCase), {"archive": archive})
