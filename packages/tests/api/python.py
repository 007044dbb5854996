"""Prints the public API of the Python package in a folder, one fact per line. A compatible change only adds lines.

It reads the sources without importing them, because Django's modules need a configured site.
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path

Function = ast.FunctionDef | ast.AsyncFunctionDef


def is_public(name: str) -> bool:
    return not name.startswith("_") or name.endswith("__")


def alternatives(annotation: ast.expr | None) -> list[str]:
    """The members of a union, so that a type can become wider."""
    match annotation:
        case None:
            return ["Any"]
        case ast.BinOp(left, ast.BitOr(), right):
            return alternatives(left) + alternatives(right)
        case ast.Subscript(ast.Name("Literal"), ast.Tuple(values)):
            return [ast.unparse(value) for value in values]
        case ast.Constant(str(quoted)):
            return alternatives(ast.parse(quoted, mode="eval").body)
    return [ast.unparse(annotation)]


def function_facts(path: str, function: Function) -> Iterator[str]:
    arguments = function.args
    positional = arguments.posonlyargs + arguments.args
    required = len(positional) - len(arguments.defaults)
    keywords = dict(zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True))
    defaults = dict(zip(positional[required:], arguments.defaults, strict=True)) | keywords
    required_keywords = sorted(keyword.arg for keyword, default in keywords.items() if not default)
    decorators = [ast.unparse(decorator) for decorator in function.decorator_list]

    yield f"{path} is a {type(function).__name__} {decorators} that returns {alternatives(function.returns)}"
    for count in range(required, len(positional) + 1):
        yield f"{path} takes {count} arguments with the keywords {required_keywords}"
    labelled = [
        *enumerate(positional),
        *((argument.arg, argument) for argument in arguments.args + arguments.kwonlyargs),
        ("*", arguments.vararg),
        ("**", arguments.kwarg),
    ]
    for label, argument in labelled:
        if argument:
            yield from (f"{path}({label}) accepts {type_}" for type_ in alternatives(argument.annotation))
            if default := defaults.get(argument):
                yield f"{path}({label}) defaults to {ast.unparse(default)}"
    yield from (f"{path}({argument.arg}) has position {positional.index(argument)}" for argument in arguments.args)


def class_facts(path: str, class_: ast.ClassDef, definitions: dict[str, ast.AST]) -> Iterator[str]:
    yield f"{path} is a class {[ast.unparse(keyword) for keyword in class_.keywords]}"
    for base in map(ast.unparse, class_.bases):
        if is_public(base):
            yield f"{path} extends {base}"
        else:
            yield from facts(path, definitions[base], definitions)
    for member in class_.body:
        match member:
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) if is_public(name):
                yield from function_facts(f"{path}.{name}", member)
            case ast.AnnAssign(ast.Name(name), annotation) if is_public(name):
                yield from (f"{path}.{name} can be {type_}" for type_ in alternatives(annotation))
    for node in ast.walk(class_):
        match node:
            case ast.Attribute(ast.Name("self"), name, ast.Store()) if is_public(name):
                yield f"{path}.{name} is an attribute"


def facts(path: str, node: ast.AST, definitions: dict[str, ast.AST]) -> Iterator[str]:
    return class_facts(path, node, definitions) if isinstance(node, ast.ClassDef) else function_facts(path, node)


def definitions_in(file: Path) -> dict[str, ast.AST]:
    """The classes and functions of a module, including those under `with`, which guards an optional import.

    The private classes that it imports count too, because they may be bases.
    """
    body = ast.parse(file.read_text()).body
    body += [inner for node in body if isinstance(node, ast.With) for inner in node.body]
    definitions = {node.name: node for node in body if isinstance(node, Function | ast.ClassDef)}
    for node in body:
        if isinstance(node, ast.ImportFrom) and node.level == 1 and node.module:
            for name in (alias.name for alias in node.names if not is_public(alias.name)):
                if isinstance(base := definitions_in(file.with_name(f"{node.module}.py")).get(name), ast.ClassDef):
                    definitions[name] = base
    return definitions


def package_facts(package: Path) -> Iterator[str]:
    for node in ast.parse((package / "__init__.py").read_text()).body:
        match node:
            case ast.ImportFrom(module, aliases, level=1):
                definitions = definitions_in(package / f"{module}.py")
                for alias in aliases:
                    yield from facts(f"esker.{alias.asname or alias.name}", definitions[alias.name], definitions)
            case ast.Assign([ast.Name("__all__")], names):
                yield from (f"esker.{name} is exported" for name in ast.literal_eval(names))
    for file in package.rglob("[!_]*.py"):
        module = ".".join(file.relative_to(package).with_suffix("").parts)
        definitions = definitions_in(file)
        for name in filter(is_public, definitions):
            yield from facts(f"esker.{module}.{name}", definitions[name], definitions)


if __name__ == "__main__":
    print(*package_facts(Path(sys.argv[1]) / "src/esker"), sep="\n")
