"""Tries signatures.py on two tiny crates: `front`, and `inner`, which is internal as a whole."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
ITEM = "pub fn open(_: u8) {}"


def signatures(*arguments):
    command = [sys.executable, HERE / "signatures.py", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


class InternalCrates(unittest.TestCase):
    def document(self, front, inner=""):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "front.rs").write_text(front)
        (folder / "inner.rs").write_text(f"#![doc(hidden)] {inner}")
        for command in [
            ["rustc", "inner.rs", "--emit=metadata"],
            [HERE / "rustdoc-json", "inner.rs", "--out-dir=."],
            [HERE / "rustdoc-json", "front.rs", "--out-dir=.", "--extern=inner=libinner.rmeta"],
        ]:
            subprocess.run([*command, "--edition=2024", "--crate-type=lib"], cwd=folder, check=True)
        return folder

    def problems(self, released, current):
        record = released / "record"
        record.write_text(signatures(released).stdout)
        done = signatures(record, current)
        self.assertEqual(done.returncode, bool(done.stderr))
        return [line.partition(": ")[0] for line in done.stderr.splitlines()]

    def test_rel_01_an_internal_crate_can_change_and_receive_released_items(self):
        released = self.document(ITEM, "pub fn gone() {}")
        current = self.document("pub use inner::open;", f"{ITEM} pub enum New {{}}")
        self.assertEqual(self.problems(released, current), [])

    def test_rel_01_re_exports_from_an_internal_crate_are_compared(self):
        released = self.document("pub use inner::*;", f"{ITEM} pub fn gone() {{}}")
        current = self.document("pub use inner::{New, open};", "pub fn open(_: u16) {} pub enum New {}")
        expected = [
            "front::New (enum) is new and can never grow",
            "front::gone (function) is gone",
            "front::open (function) has other types",
        ]
        self.assertEqual(self.problems(released, current), expected)

    def test_rel_01_a_released_crate_cannot_become_internal(self):
        found = self.problems(self.document(""), self.document("#![doc(hidden)]"))
        self.assertEqual(found, ["front (module) is gone"])


if __name__ == "__main__":
    unittest.main()
