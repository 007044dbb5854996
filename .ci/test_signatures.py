"""Tries signatures.py on two tiny crates: `front`, and `inner`, which is either hidden as a whole or frozen."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent
ITEM = "pub fn open(_: u8) {}"
HIDDEN = "#![doc(hidden)]"
FROZEN = "//! Internal to Esker.\n"


def signatures(*arguments):
    command = [sys.executable, HERE / "signatures.py", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


class InternalCrates(unittest.TestCase):
    def document(self, front, inner="", header=HIDDEN):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "front.rs").write_text(front)
        (folder / "inner.rs").write_text(f"{header} {inner}")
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

    def test_rel_01_a_frozen_crate_gains_only_what_a_front_crate_exports(self):
        types = "pub struct Exported(()); pub struct Engine(());"
        released = self.document("pub use inner::Exported;", types, FROZEN)
        additions = f"""
            {ITEM}
            pub fn helper() {{}}
            impl Exported {{ pub fn new_method() {{}} }}
            impl Engine {{ pub fn new_method() {{}} #[doc(hidden)] pub fn hidden() {{}} }}
            #[doc(hidden)] pub mod internal {{ pub fn anything() {{}} }}
        """
        front = "pub use inner::{Exported, open as renamed}; pub fn own() {}"
        expected = [
            "inner::Engine::new_method (function) is new in an internal crate",
            "inner::helper (function) is new in an internal crate",
        ]
        self.assertEqual(self.problems(released, self.document(front, types + additions, FROZEN)), expected)

    def test_rel_01_a_new_internal_crate_must_be_hidden(self):
        found = self.problems(self.document(""), self.document("", "", FROZEN))
        self.assertEqual(found, ["inner (module) is new in an internal crate"])


if __name__ == "__main__":
    unittest.main()
