"""The job as its task sees it: steps, sleeps, signals and children."""

import asyncio
import contextlib
import copy
import functools
import inspect
import queue
import threading
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, ParamSpec, Self, TypeVar, Unpack, cast, overload

from . import _describe, _sql
from ._branches import Branches
from ._channel import Body, Message, Outgoing
from ._errors import Error, Fail, Interrupted, Retry, Snooze, StepError
from ._locks import is_under_lock
from ._loop import Courier
from ._options import Duration, StepOptions, checked, seconds, to_json
from ._run import CANCEL, Run, current, is_permanent, log, outer_step
from ._tracing import traced

if TYPE_CHECKING:
    from ._task import Task

P = ParamSpec("P")
T = TypeVar("T")

NOT_A_WAIT = "each function of a synchronous `race` must only return one `sleep`, `wait`, `receive` or `join`"

_is_racing: ContextVar[bool] = ContextVar("esker.racing", default=False)


@dataclass(frozen=True)
class Joined:
    """How the children of a step have ended."""

    done: int
    dead: int
    cancelled: int


@dataclass(frozen=True)
class Child:
    id: int
    state: Literal["live", "done", "dead", "cancelled"]
    result: Any


class Winner(NamedTuple):
    """The call that has won a `race`."""

    name: str
    value: Any


class _Wait(NamedTuple):
    """A call of a synchronous `race` that is not sent yet."""

    kind: str
    body: Body
    read: Callable[[Body], Any]


class _Base:
    def __init__(self, run: Run) -> None:
        self._run, self._thread = run, threading.get_ident()
        self.id: int = run.job["id"]
        self.queue: str = run.job["queue"]
        self.attempt: int = run.job["attempt"]
        self.max_attempts: int = run.job["max_attempts"]
        self.boundary: int | None = run.job["boundary"]
        """The time for which a schedule has enqueued the job."""
        self.trace_context: str | None = run.job["trace_context"]
        self.tenant: str | None = run.job.get("tenant")
        self.serial_key: str | None = run.job.get("serial_key")
        self.unique_key: str | None = run.job.get("unique_key")
        self.stopping: threading.Event = run.event("stopping")
        """Set when the worker's grace period begins."""
        self._step_options: Body = {}

    @property
    def cancelled(self) -> threading.Event:
        """Set when the run has timed out, was cancelled or is suspended. A task in a thread should then return."""
        return self._run.event("cancelled")

    def using(self, **options: Unpack[StepOptions]) -> Self:
        """The same job, whose steps have these options instead of the task's."""
        job = copy.copy(self)
        job._step_options = self._step_options | checked(options, StepOptions)
        return job

    def set_timeout(self, timeout: Duration) -> None:
        """Interrupts this run after so long, and retries the job."""
        self._refuse_if_forked("set_timeout")
        self._run.send(("timeout", {"seconds": seconds(timeout)}))

    def _refuse_if_forked(self, method: str) -> None:
        if self._run.channel.is_inherited:
            raise Error(f"a forked process calls `{method}`, but only the task's own process can use its job")

    def _saving(self, name: str, value: Any) -> _sql.Operation:
        self._run.refuse_if_interrupted()
        if (outer := outer_step.get()) and outer[0] == name:
            name = outer[1]
        self._run.send(("save_in_sql", {}))
        return _sql.save_step(self.id, int(self._run.job["token"]), name, value, self._run.app._now)

    def _acknowledging(self) -> _sql.Operation:
        self._run.refuse_if_interrupted()
        self._run.send(("ack_in_sql", {}))
        return _sql.ack(self.id, int(self._run.job["token"]), self._run.app._now)

    def _call(self, kind: str) -> "_Call":
        run, outer = self._run, outer_step.get()
        self._refuse_if_forked(kind)
        if _is_racing.get():
            raise Fail(NOT_A_WAIT)
        if kind not in ("saved", "children", "report"):
            if outer is not None:
                raise Fail(f"the step {outer[0]!r} calls `{kind}`, but steps cannot be nested")
            if threading.get_ident() != self._thread:
                raise Fail(f"another thread calls `{kind}`; use threads inside one step, or an asynchronous task")
        if kind not in ("saved", "children"):
            run.before_write()
        run.has_steps |= kind != "report"
        return _Call(self, next(run.numbers))

    def _end_call(self) -> None:
        """A synchronous job says that it is idle together with its next call."""

    def _beginning(self, call: int, name: str) -> Outgoing:
        under_lock = is_under_lock()
        if not self._step_options and not under_lock:
            return ("step", f'{{"call":{call},"name":{to_json(name)}}}')
        options = {option: value for option, value in self._step_options.items() if option != "retry_on"}
        if options.get("fail_on_crash") is False:
            del options["fail_on_crash"]
        return ("step", {"call": call, "name": name, "under_lock": under_lock, **options})

    def _attempt_outcome(
        self, name: str, attempt: Body, value: Any, error: Exception | None, is_alone: bool
    ) -> Outgoing | Exception:
        """The message that ends an attempt of a step, or the error that must abort the run.

        `is_alone` says that no other step runs.
        """
        run = self._run
        run.refuse_if_interrupted()
        if error is not None and is_alone:
            run.runner.roll_back(run)
        if isinstance(error, Snooze):
            return error
        if error is None:
            return self._result(attempt["call"], name, value)
        log.warning(
            "the step %r of job %s of %s has failed in attempt %s of %s",
            name,
            self.id,
            run.job["queue"],
            attempt["attempt"],
            attempt["max_attempts"],
            exc_info=error,
        )
        failure = {
            "call": attempt["call"],
            "error": _describe.as_record(error),
            "delay": error.delay if isinstance(error, Retry) else None,
            "permanent": is_permanent(error, self._step_options.get("retry_on", run.retry_on)),
        }
        return ("step_failed", failure)

    def _result(self, call: int, name: str, value: Any) -> Outgoing | Fail:
        """Work whose result cannot be saved has still happened, so the handler must not take that for a failure."""
        try:
            self._run.before_write()
            return ("save", f'{{"call":{call},"value":{to_json(value)}}}')
        except (TypeError, ValueError, RecursionError) as cause:
            return Fail(f"the result of the step {name!r} is not JSON: {cause}")
        except Fail as cause:
            return cause


@dataclass(slots=True)
class _Call:
    """The time in which a call is open. Its value is the call's number."""

    job: _Base
    number: int

    def __enter__(self) -> int:
        return self.number

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        run = self.job._run
        run.calls.pop(self.number, None)
        if error and not run.has_ended:
            run.send(("drop", {"call": self.number}))
        self.job._end_call()


def _step_value(name: str, answer: Body) -> Any:
    if "error" in answer:
        error = answer["error"]
        raise StepError(name, error["type"], error["message"], error["stack"], error["causes"])
    return answer.get("value")


def _is_last_attempt(attempt: Body, outcome: Outgoing) -> bool:
    """Only then does Esker reply without a back-off."""
    _, failure = outcome
    return isinstance(failure, str) or bool(failure["permanent"] or attempt["attempt"] >= attempt["max_attempts"])


async def _work(name: str, attempt: Body, work: Callable[[], Any]) -> tuple[Any, Exception | None]:
    outer = outer_step.set((name, attempt["name"]))
    try:
        value = work()
        return await value if inspect.isawaitable(value) else value, None
    except Exception as error:  # noqa: BLE001 - it is raised again in its turn
        return None, error
    finally:
        outer_step.reset(outer)


def _spawning(name: str, task: "Task[..., Any]", arguments: Iterable[Mapping[str, Any]]) -> Body:
    if not hasattr(task, "_payload"):
        raise Fail("`spawn` takes a task of an `esker.App`; enqueue a task of Django inside a step instead")
    payloads = [task._payload((), dict(each)) for each in arguments]
    return {"name": name, "queue": task.name, "payloads": payloads, "options": traced(task._job_options())}


def _joining(name: str, timeout: Duration | None, allow_dead: bool) -> Body:
    return {"name": name, "seconds": None if timeout is None else seconds(timeout), "allow_dead": allow_dead}


def _joined(name: str, answer: Body) -> Joined | None:
    counts = _step_value(name, answer)
    return None if counts is None else Joined(**counts)


class Job(_Base):
    """The job of a synchronous task. Each run starts the task from the top, and saved steps return at once."""

    def step(self, name: str, work: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Runs `work` unless an earlier run has saved its result. The result comes back as JSON has it.

        `work` is retried, and the failure of its last attempt raises `StepError`.
        """
        with self._call("step") as call:
            kind, answer = self._exchange({call: self._beginning(call, name)})
            while kind == "run":
                value, error = None, None
                outer = outer_step.set((name, answer["name"]))
                try:
                    value = work(*args, **kwargs)
                except Exception as raised:  # noqa: BLE001 - it is raised again in its turn
                    error = raised
                finally:
                    outer_step.reset(outer)
                outcome = self._attempt_outcome(name, answer, value, error, is_alone=True)
                if isinstance(outcome, Exception):
                    self._run.abort(outcome)
                    raise Interrupted
                kind, answer = self._exchange({call: outcome})
        return cast(T, _step_value(name, answer))

    def race(self, /, **calls: Callable[[], Any]) -> Winner:
        """Returns the name and value of the first call to end, and drops the others. Each replay has the same winner.

        Each function returns one `sleep`, `wait`, `receive` or `join`:

            name, value = job.race(paid=lambda: job.wait("paid", 86400), remind=lambda: job.sleep("remind", 3600))
        """
        racing = _is_racing.set(True)
        try:
            waits = {name: describe() for name, describe in calls.items()}
        finally:
            _is_racing.reset(racing)
        if not waits or not all(isinstance(wait, _Wait) for wait in waits.values()):
            raise Fail(NOT_A_WAIT)
        with contextlib.ExitStack() as stack:
            names = {stack.enter_context(self._call(wait.kind)): name for name, wait in waits.items()}
            _, answer = self._exchange(
                {call: (waits[name].kind, {"call": call, **waits[name].body}) for call, name in names.items()}
            )
            winner = names.pop(answer["call"])
            self._run.send(*(("drop", {"call": call}) for call in names))
        return Winner(winner, waits[winner].read(answer))

    def sleep(self, name: str, duration: Duration) -> None:
        """Goes on after so long. The job holds no worker meanwhile."""
        return cast(None, self._wait("sleep", {"name": name, "seconds": seconds(duration)}, lambda _: None))

    def wait(self, name: str, timeout: Duration, default: Any = None) -> Any:
        """Returns the value of the signal with this name, or `default` if none comes in time."""
        return self._wait_for_signal("wait", name, timeout, default)

    def receive(self, name: str, timeout: Duration, default: Any = None) -> Any:
        """Like `wait`, but each call returns the next value that was sent."""
        return self._wait_for_signal("receive", name, timeout, default)

    def spawn(self, name: str, task: "Task[..., Any]", arguments: Iterable[Mapping[str, Any]]) -> None:
        """Enqueues a child for each mapping of arguments, once."""
        self._ask("spawn", **_spawning(name, task, arguments))

    @overload
    def join(self, name: str, *, allow_dead: bool = False) -> Joined: ...
    @overload
    def join(self, name: str, timeout: Duration, *, allow_dead: bool = False) -> Joined | None: ...
    def join(self, name: str, timeout: Duration | None = None, *, allow_dead: bool = False) -> Any:
        """Waits for the children with this name. Returns `None` at the timeout.

        Raises a `StepError` of the type `DeadChildren` if one of them is dead, unless you `allow_dead`.
        """
        return self._wait("join", _joining(name, timeout, allow_dead), functools.partial(_joined, name))

    def children(self, name: str) -> list[Child]:
        """The children as they are now, with what their tasks have returned."""
        return [Child(**child) for child in self._ask("children", name=name)["value"]]

    def saved(self, name: str, default: Any = None) -> Any:
        """The value of a step, or `default` if it is not saved."""
        return self._ask("saved", name=name).get("value", default)

    def patched(self, name: str) -> bool:
        """False if the job had passed this point before the call was added to the code, and otherwise true.

        The answer is saved, so each call with this name returns the same.
        """
        return bool(self._ask("patched", name=name)["value"])

    def retire_patch(self, name: str) -> None:
        """Stands in the place of `patched` once the old branch is removed. A later deploy can remove this call too."""
        self._ask("retire_patch", name=name)

    def report(self, value: Any) -> None:
        """Sets the `progress` in the job's status, and adds the value to the queue's journal if it keeps one."""
        self._ask("report", value=value)

    def save_in(self, connection: Any, name: str, value: Any = True) -> None:
        """Saves a step in the connection's transaction, which therefore commits at most once for this job."""
        _sql.run(connection, self._saving(name, value), self._run.app._schema)

    def ack_in(self, connection: Any) -> None:
        """Finishes the job in the connection's transaction. If that is rolled back, the job is retried."""
        _sql.run(connection, self._acknowledging(), self._run.app._schema)

    def _wait_for_signal(self, kind: str, name: str, timeout: Duration, default: Any) -> Any:
        body = {"name": name, "seconds": seconds(timeout)}
        return self._wait(kind, body, lambda answer: answer.get("value", default))

    def _wait(self, kind: str, body: Body, read: Callable[[Body], Any]) -> Any:
        return _Wait(kind, body, read) if _is_racing.get() else read(self._ask(kind, **body))

    def _ask(self, kind: str, **body: Any) -> Body:
        with self._call(kind) as call:
            return self._exchange({call: (kind, {"call": call, **body})})[1]

    def _exchange(self, messages: dict[int, Outgoing]) -> Message:
        """Sends a message for each call, and returns the first reply."""
        run = self._run
        answers: queue.SimpleQueue[Message] = queue.SimpleQueue()
        for call in messages:
            run.calls[call] = answers.put
        if run.interruption or run.has_ended:
            raise Interrupted
        run.send(*messages.values(), run.blocked())
        if (answer := answers.get()) is CANCEL:
            raise Interrupted
        return answer


class AsyncJob(_Base):
    """The job of an asynchronous task. It has the methods of `Job`, and they combine with `gather` and `asyncio.wait`."""

    def __init__(self, run: Run) -> None:
        super().__init__(run)
        self._loop = asyncio.get_running_loop()
        if not run.courier or run.courier.loop is not self._loop:
            run.courier = Courier(self._loop, run.channel)
        self._branches = Branches(run, run.courier)
        self._courier, run.async_job = run.courier, self

    @overload
    async def step(self, name: str, work: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    @overload
    async def step(self, name: str, work: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T: ...
    async def step(self, name: str, work: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        with self._call("step") as call:
            kind, answer = await self._begin(call, self._beginning(call, name))
            while kind == "run":
                kind, answer = await self._attempt(name, answer, functools.partial(work, *args, **kwargs))
        return _step_value(name, answer)

    async def race(self, /, **calls: Awaitable[Any]) -> Winner:
        """Returns the name and value of the first call to end, or raises its error, and cancels the others.

        Each replay has the same winner, provided that each awaitable ends with a call of this job:

            name, value = await job.race(paid=job.wait("paid", 86400), remind=job.sleep("remind", 3600))
        """
        if not calls or not all(map(inspect.isawaitable, calls.values())):
            raise Fail("an asynchronous `race` takes calls that are not awaited yet, as in `race(paid=job.wait(…))`")
        self._branches.add(asyncio.current_task())
        tasks = {name: asyncio.ensure_future(call) for name, call in calls.items()}
        try:
            await asyncio.wait(tasks.values(), return_when=asyncio.FIRST_COMPLETED)
            winner = next(name for name, task in tasks.items() if task.done())
        finally:
            for task in tasks.values():
                task.cancel()
            # The losers drop their calls in this turn of the loop, before the handler can use their names again.
            await asyncio.sleep(0)
        return Winner(winner, tasks[winner].result())

    async def sleep(self, name: str, duration: Duration) -> None:
        await self._ask("sleep", name=name, seconds=seconds(duration))

    async def wait(self, name: str, timeout: Duration, default: Any = None) -> Any:
        return (await self._ask("wait", name=name, seconds=seconds(timeout))).get("value", default)

    async def receive(self, name: str, timeout: Duration, default: Any = None) -> Any:
        return (await self._ask("receive", name=name, seconds=seconds(timeout))).get("value", default)

    async def spawn(self, name: str, task: "Task[..., Any]", arguments: Iterable[Mapping[str, Any]]) -> None:
        await self._ask("spawn", **_spawning(name, task, arguments))

    @overload
    async def join(self, name: str, *, allow_dead: bool = False) -> Joined: ...
    @overload
    async def join(self, name: str, timeout: Duration, *, allow_dead: bool = False) -> Joined | None: ...
    async def join(self, name: str, timeout: Duration | None = None, *, allow_dead: bool = False) -> Any:
        return _joined(name, await self._ask("join", **_joining(name, timeout, allow_dead)))

    async def children(self, name: str) -> list[Child]:
        return [Child(**child) for child in (await self._ask("children", name=name))["value"]]

    async def saved(self, name: str, default: Any = None) -> Any:
        return (await self._ask("saved", name=name)).get("value", default)

    async def patched(self, name: str) -> bool:
        return bool((await self._ask("patched", name=name))["value"])

    async def retire_patch(self, name: str) -> None:
        await self._ask("retire_patch", name=name)

    async def report(self, value: Any) -> None:
        await self._ask("report", value=value)

    async def save_in(self, connection: Any, name: str, value: Any = True) -> None:
        await _sql.arun(connection, self._saving(name, value), self._run.app._schema)

    async def ack_in(self, connection: Any) -> None:
        await _sql.arun(connection, self._acknowledging(), self._run.app._schema)

    def _end_call(self) -> None:
        self._courier.settle(self._run)

    async def _attempt(self, name: str, attempt: Body, work: Callable[[], Any]) -> Message:
        """Runs one attempt of a step, and returns Esker's reply."""
        branches = self._branches
        if branches.is_closing:
            self._give_up(attempt)
            await branches.park()
        with branches.working():
            task = asyncio.create_task(_work(name, attempt, work))
            branches.add(task)
            try:
                await asyncio.wait([task])
            finally:
                task.cancel()
            outcome = self._attempt_outcome(name, attempt, *task.result(), is_alone=branches.running_steps == 1)
            reply = None
            if not isinstance(outcome, Exception) and _is_last_attempt(attempt, outcome):
                reply = await self._exchange(attempt["call"], outcome)
        if isinstance(outcome, Exception):
            self._give_up(attempt)
            await branches.finish_steps()
            self._run.abort(outcome)
            return await branches.park()
        return reply or await self._exchange(attempt["call"], outcome)

    def _give_up(self, attempt: Body) -> None:
        """Says that this attempt will have no outcome. Until then, Esker holds back the errors of other steps."""
        if not self._run.has_ended:
            self._run.send(("drop", {"call": attempt["call"]}))
            self._end_call()

    async def _ask(self, kind: str, **body: Any) -> Body:
        with self._call(kind) as call:
            return (await self._begin(call, (kind, {"call": call, **body})))[1]

    def _begin(self, call: int, message: Outgoing) -> Awaitable[Message]:
        self._branches.add(asyncio.current_task())
        if self._branches.is_closing and not self._run.interruption and not outer_step.get():
            return self._branches.park()
        return self._exchange(call, message)

    async def _exchange(self, call: int, message: Outgoing) -> Message:
        answer: asyncio.Future[Message] = self._loop.create_future()

        def receive(got: Message) -> None:
            if got is CANCEL:
                answer.cancel()
            elif not answer.done():
                answer.set_result(got)

        self._run.calls[call] = receive
        if self._run.interruption or self._run.has_ended:
            raise asyncio.CancelledError
        self._run.channel.post(self._run.tag, message)
        self._courier.settle(self._run)
        self._branches.answers.add(answer)
        try:
            return await answer
        finally:
            self._branches.answers.remove(answer)


def _current() -> Run:
    try:
        return current.get()
    except LookupError:
        raise Error("there is no job here: enqueue the task instead of calling it") from None


def job() -> Job:
    """The job that the calling synchronous task runs."""
    with contextlib.suppress(RuntimeError):
        asyncio.get_running_loop()
        raise Error("an asynchronous task must use `esker.async_job()`")
    return Job(_current())


def async_job() -> AsyncJob:
    """The job that the calling asynchronous task runs."""
    run = _current()
    known = run.async_job
    return known if known and known._loop is asyncio.get_running_loop() else AsyncJob(run)
