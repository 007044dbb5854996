"""Runs the tests that are written in JavaScript."""

from conftest import APPS, ROOT


def test_work_07_the_package_for_node(world):
    done = world.run("node", "--test", APPS / "node.test.mjs")
    assert done.returncode == 0, done.stdout + done.stderr


def test_work_07_a_job_from_node_runs_in_python(world):
    world.work("python")
    package = ROOT / "packages/node/dist/index.js"
    call = "new App(process.env.DATABASE_URL).queue('add').enqueue({ a: 20, b: 22 })"
    script = f"import {{ App }} from '{package}'; console.log(await (await {call}).result())"
    assert world.run("node", "--input-type=module", "--eval", script, check=True).stdout == "42\n"
