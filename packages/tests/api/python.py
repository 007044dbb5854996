"""Prints the public names of the Python package in a folder: classes, functions, members and named parameters.

It reads the sources without importing them, because Django's modules need a configured site.
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path

Function = ast.FunctionDef | ast.AsyncFunctionDef
# Only Esker calls the constructors of the other classes.
CONSTRUCTED_BY_USERS = {"App", "Fail", "Jobs", "Retry", "Snooze"}


def is_public(name: str) -> bool:
    return not name.startswith("_") or name.endswith("__")


def function_names(path: str, function: Function) -> Iterator[str]:
    yield path
    for argument in function.args.args + function.args.kwonlyargs:
        if is_public(argument.arg) and argument.arg not in ("self", "cls"):
            yield f"{path}({argument.arg})"


def class_names(path: str, class_: ast.ClassDef, definitions: dict[str, ast.AST]) -> Iterator[str]:
    yield path
    for base in map(ast.unparse, class_.bases):
        if base in definitions:
            yield from names(path, definitions[base], definitions)
    conditional = [member for node in class_.body if isinstance(node, ast.If) for member in node.body]
    for member in class_.body + conditional:
        match member:
            case ast.FunctionDef("__init__"):
                if class_.name in CONSTRUCTED_BY_USERS:
                    yield from function_names(path, member)
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) if is_public(name):
                yield from function_names(f"{path}.{name}", member)
            case ast.AnnAssign(ast.Name(name)) if is_public(name):
                yield f"{path}.{name}"
    for node in ast.walk(class_):
        match node:
            case ast.Attribute(ast.Name("self"), name, ast.Store()) if is_public(name):
                yield f"{path}.{name}"


def names(path: str, node: ast.AST, definitions: dict[str, ast.AST]) -> Iterator[str]:
    return class_names(path, node, definitions) if isinstance(node, ast.ClassDef) else function_names(path, node)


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


def package_names(package: Path) -> Iterator[str]:
    for node in ast.parse((package / "__init__.py").read_text()).body:
        match node:
            case ast.ImportFrom(module, aliases, level=1):
                definitions = definitions_in(package / f"{module}.py")
                for alias in aliases:
                    yield from names(f"esker.{alias.asname or alias.name}", definitions[alias.name], definitions)
    for file in package.rglob("[!_]*.py"):
        module = ".".join(file.relative_to(package).with_suffix("").parts)
        definitions = definitions_in(file)
        for name in filter(is_public, definitions):
            yield from names(f"esker.{module}.{name}", definitions[name], definitions)


if __name__ == "__main__":
    print(*package_names(Path(sys.argv[1]) / "src/esker"), sep="\n")
