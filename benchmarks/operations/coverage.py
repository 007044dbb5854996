"""Finds public operations that no driver calls, and operations of the drivers that no case runs."""

import re
from collections.abc import Iterator
from pathlib import Path

import harness
import job_stores

from operations import fixtures, interfaces
from operations.cases import CASES
from operations.interfaces import COMMANDS, RUST

# These only declare, start or stop something, or are another form of an operation that has a case.
EXEMPT = {
    RUST: """close secret work run_once run_schedules run_schedules_with run_schedules_until_lost heartbeat retry snooze
        join join_within step_with try_lock try_acquire_lock wait_for_lock keep keep_alive lost remove""",
    "Python": "migrate middleware on_start on_stop",
    "Node": "constructor migrate use start test setTimeout optionsWith takeWriteLockIn",
}


def read_all(folder: str, pattern: str) -> Iterator[str]:
    return (path.read_text() for path in sorted((harness.ROOT / folder).rglob(pattern)))


def members(sources: Iterator[str], block: str, member: str) -> set[str]:
    bodies = (body for source in sources for body in re.findall(block, source, re.MULTILINE | re.DOTALL))
    return {name for body in bodies for name in re.findall(member, body, re.MULTILINE)}


def rust_methods() -> set[str]:
    types = "Store|Queue|Outbox|Tasks|JobHandle|Attempt|WorkflowContext|Stream|EventReceiver|EventBatch|Effects|Lock|LockGuard|Schedule"
    sources = (text for crate in ("api", "runtime") for text in read_all(f"crates/coord/{crate}/src", "*.rs"))
    return members(
        sources, rf"^impl(?:<[^>]*>)? (?:{types})\b[^\n]*\{{\n(.*?)^\}}", r"(?<!hidden\)\]\n)^    pub async fn (\w+)"
    )


def python_methods() -> set[str]:
    """Without the asynchronous twins, such as `aenqueue`, which send the same requests."""
    classes = r"App|_\w+Calls|Task|JobHandle|Job|Batch|Subscription|Listener"
    names = members(
        read_all("packages/python/src/esker", "_*.py"),
        rf"^class (?:{classes})\b(.*?)(?=^\w|\Z)",
        r"^    def ([a-z]\w*)",
    )
    return {name for name in names if name.removeprefix("a") == name or name[1:] not in names}


def node_methods() -> set[str]:
    block = r"^export class (?:App|Task|JobHandle|Job|Batch|PreparedSchedule)\b(.*?)^\}"
    return members(read_all("packages/node/src", "*.ts"), block, r"^  (?:async )?(\w+)[<(]")


def sql_names() -> set[str]:
    return set(
        re.findall(
            r"esker\.\w+(?=\()|(?<=INTO )esker_\w+|(?<=FROM )esker_\w+",
            (harness.ROOT / "docs/reference/sql.md").read_text(),
        )
    )


def commands(program: Path) -> Iterator[str]:
    for group in ("queue", "stream", "lock", "schedule"):
        listed = job_stores.output_of(program, group, "--help").partition("Commands:")[2].partition("\n\n")[0]
        yield from (f"{group} {name}" for name in re.findall(r"^  ([a-z-]+)", listed, re.MULTILINE) if name != "help")


def gaps(program: Path) -> Iterator[str]:
    """Compares names alone, so a method counts as called if another type's method of that name is."""
    public = {
        RUST: rust_methods(),
        "Python": python_methods(),
        "Node": node_methods(),
        "SQL": sql_names(),
        COMMANDS: set(commands(program)),
    }
    in_cases = {operation for case in CASES for operation in case.is_linear}
    for interface, names in public.items():
        if not names:
            yield f"{interface}: no public operation was found"
        source = interfaces.source(interface) + " ".join(interfaces.WORKER_COMMANDS.values())
        call = r"\b{}(?![\w-])" if interface in ("SQL", COMMANDS) else r"\.{}(\(|::<)"
        for name in sorted(names - set(EXEMPT.get(interface, "").split())):
            if not re.search(call.format(re.escape(name)), source):
                yield f"{interface}: no driver calls `{name}`"
    known = {operation.partition("/")[0] for table in fixtures.GROUPS.values() for operation in table}
    yield from (f"no case runs `{operation}`" for operation in sorted(known - in_cases))
    for interface in interfaces.SOURCES:
        offered = {
            name for engine in (harness.SQLITE, harness.POSTGRES) for name in interfaces.operations(interface, engine)
        }
        unknown = sorted(name for name in offered if name.partition("/")[0] not in known)
        yield from (f"{interface}: fixtures.py does not have `{name}`" for name in unknown)
