"""Finds the breaks of a Rust API that cargo-semver-checks does not look for (REL-01).

    signatures.py RELEASED CURRENT   compares two folders with the JSON that rustdoc writes for each crate
    signatures.py RELEASED           prints a record of the folder, which can then stand in for it

It reports a changed type in a signature, a lost re-export from another crate, and a new type that could never gain a field.
A crate with `#![doc(hidden)]` is internal: only the items that other crates re-export from it are compared.
The other crates whose documentation begins with "Internal to Esker" are frozen: a new path there must lead to an item that a
crate for users exports.
"""

import hashlib
import json
import sys
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]


@dataclass(frozen=True)
class Item:
    """An item of rustdoc's index, with the crate that defines it."""

    crate: Json
    data: Json

    @property
    def kind(self) -> str:
        return str(next(iter(self.data["inner"])))

    @property
    def inner(self) -> Any:
        return self.data["inner"][self.kind]

    @property
    def is_hidden(self) -> bool:
        return "doc(hidden)" in json.dumps(self.data["attrs"])

    @property
    def identity(self) -> tuple[int, int]:
        """The same for all paths that lead to this item."""
        return id(self.crate), self.data["id"]

    def others(self, ids: list[int | None]) -> list["Item"]:
        index = self.crate["index"]
        return [Item(self.crate, index[str(id_)]) for id_ in ids if str(id_) in index]

    def fields(self) -> list["Item"]:
        """The fields of a struct or a variant."""
        shape = self.inner["kind"]
        if isinstance(shape, str):
            return []
        fields = next(iter(shape.values()))
        return self.others(fields if isinstance(fields, list) else fields["fields"])

    def members(self) -> list["Item"]:
        """The public fields, variants and associated items."""
        if self.kind == "variant":
            return self.fields()
        if self.kind == "trait":
            return self.others(self.inner["items"])
        if self.kind not in ("struct", "enum"):
            return []
        blocks = [block for block in self.others(self.inner["impls"]) if block.inner["trait"] is None]
        members = [member for block in blocks for member in self.others(block.inner["items"])]
        members += self.fields() if self.kind == "struct" else self.others(self.inner["variants"])
        return [member for member in members if member.kind == "variant" or member.data["visibility"] == "public"]

    def signature(self) -> str:
        """A hash of the types that callers depend on. The names of arguments and the paths of types do not matter."""
        types: Any
        if self.kind == "function":
            inputs = [type_ for _, type_ in self.inner["sig"]["inputs"]]
            types = [inputs, self.inner["sig"]["output"], self.inner["generics"], self.inner["header"]["is_async"]]
        elif self.kind in ("constant", "static", "assoc_const", "type_alias"):
            types = self.inner["type"]
        else:
            types = self.inner if self.kind == "struct_field" else self.kind
        text = json.dumps(without_locations(types), sort_keys=True)
        return hashlib.sha256(text.encode()).hexdigest()[:12]

    def is_exhaustive(self) -> bool:
        if self.kind not in ("struct", "enum") or "non_exhaustive" in self.data["attrs"]:
            return False
        return self.kind == "enum" or all(field.data["visibility"] == "public" for field in self.fields())


def without_locations(value: Any) -> Any:
    if isinstance(value, list):
        # The parameter of an `impl Trait` repeats its bounds as source text.
        return [without_locations(part) for part in value if '"is_synthetic": true' not in json.dumps(part)]
    if not isinstance(value, dict):
        return value
    if "id" in value and "path" in value:
        return [value["path"].split("::")[-1], without_locations(value["args"])]
    return {key: without_locations(part) for key, part in value.items()}


class Api:
    """All public paths of some crates."""

    def __init__(self, folder: Path) -> None:
        self.crates: dict[str, Json] = {file.stem: json.loads(file.read_text()) for file in folder.glob("*.json")}
        self.roots: dict[str, Item] = {
            name: Item(crate, crate["index"][str(crate["root"])]) for name, crate in self.crates.items()
        }
        self.definitions: dict[tuple[str, ...], Item] = {
            (summary["kind"], *summary["path"]): Item(crate, crate["index"][id_])
            for crate in self.crates.values()
            for id_, summary in crate["paths"].items()
            if summary["crate_id"] == 0 and id_ in crate["index"]
        }

    def resolve(self, crate: Json, id_: int | None) -> Item | None:
        """The definition behind an id, unless it is in a crate of others."""
        if str(id_) in crate["index"]:
            return Item(crate, crate["index"][str(id_)])
        summary = crate["paths"].get(str(id_))
        return self.definitions.get((summary["kind"], *summary["path"])) if summary else None

    def paths(self, with_hidden: bool) -> dict[str, Item]:
        """Hidden items are not promised, unless they are hidden because they are deprecated."""
        roots = {name: root for name, root in self.roots.items() if not root.is_hidden}
        return dict(found for name, root in roots.items() for found in self.walk(name, root, with_hidden))

    def is_in_internal_crate(self, path: str) -> bool:
        crate_name = path.partition(" ")[0].partition("::")[0]
        return str(self.roots[crate_name].data["docs"]).startswith("Internal to Esker")

    def walk(self, path: str, item: Item, with_hidden: bool) -> Iterator[tuple[str, Item]]:
        is_crate = item.kind == "module" and item.inner["is_crate"]
        if item.is_hidden and not (with_hidden or is_crate or item.data["deprecation"]):
            return
        if item.kind == "use" and (target := self.resolve(item.crate, item.inner["id"])):
            yield from self.walk(path, target, with_hidden)
            return
        if item.kind == "type_alias" and item.data["deprecation"]:
            # A deprecated alias stands for the type that had its name.
            target = self.resolve(item.crate, item.inner["type"].get("resolved_path", {}).get("id"))
            yield from self.walk(path, target, with_hidden) if target else [(path, item)]
            return
        yield f"{path} ({'item' if item.kind == 'use' else item.kind})", item
        children = item.members()
        if item.kind == "module":
            children = [child for child in item.others(item.inner["items"]) if child.data["visibility"] == "public"]
        for child in children:
            if child.kind == "use" and child.inner["is_glob"]:
                yield from self.walk(path, child, with_hidden)
            else:
                yield from self.walk(f"{path}::{child.data['name'] or child.inner['name']}", child, with_hidden)


@dataclass(frozen=True)
class Release:
    """What a release promises: the signature of each public path, and the names of its exhaustive types."""

    signatures: dict[str, str]
    exhaustive: list[str]

    @staticmethod
    def load(source: Path) -> "Release":
        if source.is_file():
            return Release(**json.loads(source.read_text()))
        items = Api(source).paths(with_hidden=False)
        signatures = {path: item.signature() for path, item in items.items()}
        return Release(signatures, sorted({item.data["name"] for item in items.values() if item.is_exhaustive()}))


def problems(released: Release, current: Api) -> Iterator[str]:
    now = current.paths(with_hidden=True)
    for path, signature in released.signatures.items():
        if path not in now:
            yield f"{path} is gone: keep it, and deprecate it"
        elif now[path].signature() != signature:
            yield f"{path} has other types: keep it, and add the new form under another name"

    public = current.paths(with_hidden=False)
    for_users = {item.identity for path, item in public.items() if not current.is_in_internal_crate(path)}
    for path, item in public.items():
        if path not in released.signatures and item.identity not in for_users:
            yield f"{path} is new in an internal crate: move it to `internal`, hide it, or export it from a front crate"
        if item.is_exhaustive() and item.data["name"] not in released.exhaustive and not item.data["deprecation"]:
            yield f"{path} is new and can never grow: make it #[non_exhaustive], or give it a private field"


def main() -> int:
    released = Release.load(Path(sys.argv[1]))
    if not released.signatures:
        sys.exit("the release has no crates")
    if len(sys.argv) == 2:
        print(json.dumps(asdict(released), indent=0, sort_keys=True))
        return 0
    found = sorted(problems(released, Api(Path(sys.argv[2]))))
    for problem in found:
        print(problem, file=sys.stderr)
    print(f"{len(released.signatures)} public paths compared, {len(found)} problems")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
