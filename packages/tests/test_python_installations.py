"""The layouts that installers and bundlers give the Python package."""

import os
import shutil
import sys
import tempfile
import threading
from pathlib import Path

import esker
import pytest
from conftest import MAX_WAIT, PROGRAM
from esker._installation import find_program

SITE = "lib/python3/site-packages"


def install(world, packages="", recorded="../../bin", mode=0o755, name="esker-jobs"):
    """Returns the folder with the package. The defaults are those of `pip install --target`."""
    prefix = world.folder / "deep/in/bundle"
    root = prefix / packages
    shutil.copytree(Path(esker.__file__).parent, root / "esker")
    program = prefix / "bin" / name
    program.parent.mkdir()
    program.write_text(f'#!/bin/sh\nexec "{PROGRAM}" "$@"\n')
    program.chmod(mode)
    if recorded:
        (root / "esker-1.dist-info").mkdir()
        (root / "esker-1.dist-info/RECORD").write_text(f"esker/__init__.py,,\n{recorded}/{name},,\n")

    del world.environment["ESKER_PROGRAM"]
    world.environment |= {"PYTHONPATH": str(root), "TMPDIR": str(world.folder)}
    return root


def version(world):
    done = world.run(sys.executable, "-m", "esker", "--version")
    return done.stdout + done.stderr


@pytest.mark.parametrize("name", ["esker", "esker-jobs"])
@pytest.mark.parametrize(
    ("packages", "recorded"),
    [("", "../../bin"), ("unusual", "../bin"), (SITE, None), ("lib64/python3.11/dist-packages", None)],
)
def test_work_28_the_program_is_found_in_each_layout(on_sqlite, packages, recorded, name):
    install(on_sqlite, packages, recorded, name=name)
    assert version(on_sqlite).startswith("esker")


def test_work_28_the_program_is_found_in_a_zip_file(on_sqlite):
    root = install(on_sqlite)
    on_sqlite.environment["PYTHONPATH"] = shutil.make_archive(on_sqlite.folder / "app", "zip", root)
    assert version(on_sqlite).startswith("esker")


def test_work_28_a_program_without_the_execute_permission_runs_from_a_private_copy(on_sqlite):
    root = install(on_sqlite, mode=0o444)
    assert version(on_sqlite).startswith("esker")

    [folder] = on_sqlite.folder.glob("esker-*")
    folder.chmod(0o777)
    assert "other users can change" in version(on_sqlite)

    shutil.rmtree(root / "bin")
    assert f"into {root}/bin, or name it in ESKER_PROGRAM" in version(on_sqlite)


def test_work_28_a_private_copy_is_complete_current_and_in_a_folder_that_only_its_user_can_change(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    program = tmp_path / "bin/esker"
    program.parent.mkdir()

    # An upgrade need not change the program's size.
    for content in ("release 1", "release 2"):
        program.write_text(content)
        copy = Path(find_program(tmp_path))
        assert copy.read_text() == content
    copy.write_text("cut off")
    assert Path(find_program(tmp_path)).read_text() == "release 2"

    for mode in (0o720, 0o702):
        copy.parent.chmod(mode)
        with pytest.raises(esker.Error, match="other users can change"):
            find_program(tmp_path)

    copy.parent.chmod(0o700)
    copy.parent.symlink_to(copy.parent.rename(tmp_path / "elsewhere"))
    with pytest.raises(esker.Error, match="other users can change"):
        find_program(tmp_path)


def test_work_28_a_worker_s_processes_find_a_vendored_package(on_sqlite):
    root = install(on_sqlite)
    del on_sqlite.environment["PYTHONPATH"]
    (on_sqlite.folder / "jobs.py").write_text(f"""
import sys
sys.path.append({str(root)!r})
import esker
app = esker.App("app.db")
app.task(name="greet", keep_done=600)(lambda: "hello")
if __name__ == "__main__":
    app.work("--processes=1")
""")
    job = on_sqlite.enqueue("greet")
    on_sqlite.start(sys.executable, "jobs.py")
    assert job.result(MAX_WAIT) == "hello"


def test_work_28_a_call_replaces_a_program_whose_end_the_reader_has_not_reported(on_sqlite):
    on_sqlite.enqueue("greet")
    connection = on_sqlite.app._channel()

    # As after a thaw, the reader continues only once the next call has begun.
    is_used = threading.Event()
    connection._reason_of_end = is_used.wait
    connection.flush = is_used.set
    connection._process.wait = is_used.set
    connection._process.kill()
    os.waitid(os.P_PID, connection._process.pid, os.WEXITED | os.WNOWAIT)
    assert on_sqlite.enqueue("greet").id == 2
