"""The packages' variants with the small program. `.ci/full packages` builds and installs them."""

import tomllib

from conftest import ROOT


def test_work_10_the_python_variants_differ_only_in_their_program():
    def read(name):
        return tomllib.loads((ROOT / name).read_text())

    expected = read("packages/python/pyproject.toml")
    del expected["project"]["dynamic"]
    expected["project"]["version"] = read("Cargo.toml")["workspace"]["package"]["version"] + "+jobs"
    expected["tool"]["maturin"] |= {
        "manifest-path": "../../crates/coord/cli/Cargo.toml",
        "python-source": "../python/src",
        "module-name": "esker",
    }
    assert read("packages/python-jobs/pyproject.toml") == expected
