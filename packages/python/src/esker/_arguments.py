"""Turns the call of a task into a payload and back, and converts values by their annotations (WORK-21)."""

import dis
import functools
import inspect
import itertools
import sys
import traceback
import typing
from collections.abc import Callable, Mapping, Sequence
from importlib.util import find_spec
from inspect import Parameter, Signature
from types import SimpleNamespace
from typing import Any

from ._errors import Error, Fail
from ._options import to_json

POSITIONAL_KEY = "*"
"""The member of a payload with the arguments that cannot be passed by name."""

RESULT = "return"

MASKED_SECRET = '"**********"'

VARIADIC = {Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD}

Call = tuple[tuple[Any, ...], dict[str, Any]]


class Arguments:
    """The payloads of a function's calls. `function` is `None` if another program runs the task."""

    def __init__(self, function: Callable[..., Any] | None, convert: bool = False) -> None:
        self._has_function = function is not None
        self._wrappers: list[Any] = []
        """The decorators that pass `*args` or `**kwargs` on, and so may add arguments of their own."""
        inner: Any = function or _any_call
        while hasattr(inner, "__wrapped__") and not inspect.ismethod(inner) and _kinds(_signature(inner)) & VARIADIC:
            self._wrappers.append(inner)
            inner = inner.__wrapped__
        self._inner = inner
        self._signature = _signature(inner, follow_wrapped=not inspect.isfunction(inner))
        if inspect.ismethod(inner) and hasattr(inner, "__wrapped__"):
            self._wrappers.append(inner)
        own = [each for wrapper in self._wrappers for each in _signature(wrapper).parameters.values()]
        self._wrapper_names = {each.name for each in own if each.kind not in VARIADIC}
        self._wrapper_positions = sum(each.kind < Parameter.VAR_POSITIONAL for each in own)
        self._may_shift = any(map(_extends_arguments, self._wrappers))
        self._needs_positions = bool(_kinds(self._signature) & {Parameter.POSITIONAL_ONLY, Parameter.VAR_POSITIONAL})
        self._fitting_shape: tuple[object, ...] = ()
        """The number of positional arguments and the other names in the latest call. Checking a signature is slow."""
        self._converter = Converter(inner, self._signature) if convert else None

    def encode(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Raises `TypeError` if the call does not fit the function, and `ValueError` if a value cannot be converted."""
        if args and not self._has_function:
            raise TypeError("name the arguments of a task that another program runs")
        if self._wrappers:
            self._signature.bind_partial(**dict.fromkeys(kwargs.keys() - self._wrapper_names))
            self._signature.bind_partial(*args[self._wrapper_positions :])
        elif self._has_function and (shape := (len(args), *kwargs)) != self._fitting_shape:
            self._signature.bind(*args, **kwargs)
            self._fitting_shape = shape
        if args and not (self._needs_positions or (self._wrappers and self._hides_names(args, kwargs))):
            kwargs = dict(zip(self._signature.parameters, args, strict=False), **kwargs)
            args = ()
        if self._converter:
            args, kwargs = self._convert(self._converter.dump, args, kwargs)
        return {POSITIONAL_KEY: list(args), **kwargs} if args else {**kwargs}

    def decode(self, payload: Any) -> Call:
        """Raises `Fail` for a payload that no retry would accept."""
        if not isinstance(payload, dict):
            raise Fail("the payload must be a JSON object with the task's arguments")
        args, payload = self.split(payload)
        # The call itself reports arguments that do not fit.
        if not self._converter or (args and not self.may_fit(args, payload)):
            return args, payload
        try:
            return self._convert(self._converter.load, args, payload)
        except ValueError as error:
            raise Fail(str(error)) from None

    def split(self, payload: dict[str, Any]) -> Call:
        """Separates the positional arguments from the named ones."""
        if (self._needs_positions or self._wrappers) and isinstance(payload.get(POSITIONAL_KEY), list):
            named = payload.copy()
            return tuple(named.pop(POSITIONAL_KEY)), named
        return (), payload

    def encode_result(self, value: Any) -> Any:
        """Raises `TypeError` or `ValueError` if the value cannot be converted."""
        return self._converter.dump(RESULT, value) if self._converter else value

    def decode_result(self, value: Any) -> Any:
        """A job that was acknowledged in SQL has no result, so `None` is always valid."""
        return self._converter.load(RESULT, value) if self._converter and value is not None else value

    def may_fit(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        """If the function has a decorator, only the call itself shows whether the arguments fit."""
        return bool(self._wrappers) or self._fits(args, kwargs)

    def is_mismatch(self, error: BaseException, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        """Whether a call has raised this error because of its arguments, before the function's body began."""
        if type(error) is not TypeError:
            return False
        if not self._wrappers:
            return not self._fits(args, kwargs)

        function = inspect.unwrap(self._inner)
        if not inspect.isfunction(function) or not str(error).startswith(f"{function.__qualname__}() "):
            return False
        return all(frame.f_code is not function.__code__ for frame, _ in traceback.walk_tb(error.__traceback__))

    def _hides_names(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        """Whether it depends on a decorator which parameters get the positional arguments."""
        return not self._fits(args, kwargs) or (self._may_shift and self._fits((None, *args), kwargs))

    def _fits(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError:
            return False
        return True

    def _convert(self, convert: Callable[[str, Any], Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Call:
        positional = tuple(map(convert, self._positional_names(len(args)), args)) if args else ()
        return positional, {name: convert(name, value) for name, value in kwargs.items()}

    def _positional_names(self, count: int) -> list[str]:
        converter = self._converter
        assert converter
        declared = [each for each in self._signature.parameters.values() if each.kind <= Parameter.VAR_POSITIONAL]
        # A type that no payload can carry, such as a session, marks what a decorator injects.
        passed = [each for each in declared if not self._wrappers or converter.supports(each.name)]
        names = [each.name for each in passed]
        if passed and passed[-1].kind == Parameter.VAR_POSITIONAL:
            names += names[-1:] * count
        if len(names) < count or (self._may_shift and len(passed) == len(declared)):
            raise TypeError("name the arguments: the task's decorator hides which annotation belongs to which")
        return names


class Converter:
    """Converts with pydantic. It resolves an annotation at its first use, when later classes have been defined."""

    def __init__(self, function: Any, signature: Signature) -> None:
        if not find_spec("pydantic"):
            raise Error("`convert=True` needs pydantic 2.11 or later: pip install pydantic")
        while isinstance(function := inspect.unwrap(function), functools.partial):
            function = function.func
        self._globals = getattr(function, "__globals__", None) or getattr(inspect.getmodule(function), "__dict__", {})
        self._locals = {each.__name__: each for each in getattr(function, "__type_params__", ())}
        self._annotations = {name: each.annotation for name, each in signature.parameters.items()}
        self._annotations[RESULT] = signature.return_annotation
        self._catch_all = next(
            (each.name for each in signature.parameters.values() if each.kind == each.VAR_KEYWORD), ""
        )
        self._adapters: dict[str, Any] = {}

    def dump(self, name: str, value: Any) -> Any:
        adapter = self._adapter(name)
        valid = _validate(name, adapter.validate_python, value)
        dumped = adapter.dump_python(valid, mode="json", by_alias=False, round_trip=True)
        if MASKED_SECRET in to_json(dumped) and self.load(name, dumped) != valid:
            raise ValueError(
                f"{_label(name)} has a secret, which pydantic would replace by asterisks; pass a reference"
            )
        return dumped

    def load(self, name: str, value: Any) -> Any:
        # Strict types accept their JSON form only from JSON text.
        return _validate(name, self._adapter(name).validate_json, to_json(value))

    def supports(self, name: str) -> bool:
        try:
            self._adapter(name)
        except TypeError:
            return False
        return True

    def _adapter(self, name: str) -> Any:
        if name not in self._annotations:
            name = self._catch_all
        if name not in self._adapters:
            from pydantic import PydanticUserError, TypeAdapter

            annotation = self._annotations.get(name, Parameter.empty)
            holder = SimpleNamespace(__annotations__={name: Any if annotation is Parameter.empty else annotation})
            try:
                hints = typing.get_type_hints(holder, self._globals, self._locals, include_extras=True)
                self._adapters[name] = TypeAdapter(hints[name])
            except (NameError, PydanticUserError) as error:
                raise TypeError(f"cannot convert {_label(name)} by its annotation: {error}") from None
        return self._adapters[name]


def _validate(name: str, validate: Callable[..., Any], value: Any) -> Any:
    from pydantic import ValidationError

    try:
        return validate(value, by_name=True)
    except ValidationError as error:
        # pydantic's own text repeats the values, which may be secret.
        reasons = "; ".join(": ".join(map(str, [*each["loc"], each["msg"]])) for each in error.errors())
        raise ValueError(f"{_label(name)} does not match its annotation: {reasons}") from None


def _label(name: str) -> str:
    return "the result" if name == RESULT else f"the argument {name!r}"


def _any_call(*args: Any, **kwargs: Any) -> Any:
    """Stands in for a function whose signature is unknown."""


def _signature(function: Callable[..., Any], *, follow_wrapped: bool = False) -> Signature:
    options: dict[str, Any] = {}
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        # The default format fails on a name that is defined later, or only for type checkers.
        options["annotation_format"] = Format.FORWARDREF
    try:
        return inspect.signature(function, follow_wrapped=follow_wrapped, **options)
    except ValueError:
        return inspect.signature(_any_call)


def _kinds(signature: Signature) -> set[Any]:
    return {parameter.kind for parameter in signature.parameters.values()}


def _extends_arguments(wrapper: Any) -> bool:
    """Whether a wrapper has a call like `function(session, *args)`.

    No signature tells it from `function(*args)` if the function has optional parameters. A false alarm only keeps the
    arguments positional, as the caller has passed them.
    """
    instructions = dis.get_instructions(wrapper) if hasattr(wrapper, "__code__") else ()
    return any(
        load.opname != "LOAD_CONST" and following.opname == "LIST_EXTEND"
        for load, following in itertools.pairwise(instructions)
    )
