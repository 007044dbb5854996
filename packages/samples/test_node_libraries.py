"""The transactions and the types of Node's database libraries."""

from contextlib import closing

from environments import SAMPLES, Sample, install
from services import Postgres

COMMANDS = [
    ["../generate-prisma", "prisma/postgresql.prisma"],
    ["../generate-prisma", "prisma/sqlite.prisma"],
    ["tsc"],
    ["node", "transactions.test.mjs"],
]


def test_work_24_each_call_commits_and_rolls_back_with_each_library(tmp_path):
    # All of the Node samples share one installation.
    app = install(SAMPLES / "node/express-prisma", "newest", tmp_path)
    libraries = Sample(tmp_path / "libraries", {"test": COMMANDS}, app.environment)
    with closing(Postgres()) as postgres:
        libraries.run("test", postgres.create_database())
