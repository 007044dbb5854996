"""Prints the paths that the rustdoc of the crates for users shows (REL-01).

    rust_names.py FOLDER [--inherited]

The folder has the JSON that .ci/rustdoc-json writes for each crate. With --inherited, a type also has the members that it gets
through `Deref` or an alias, and a trait those of its supertraits, because a member that moves there breaks no caller.
"""

import gc
import json
import sys
from collections.abc import Iterator
from dataclasses import dataclass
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
    def is_crate(self) -> bool:
        return bool(self.data["id"] == self.crate["root"])

    def others(self, ids: list[int | None]) -> list["Item"]:
        index = self.crate["index"]
        return [Item(self.crate, index[str(id_)]) for id_ in ids if str(id_) in index]

    def fields(self) -> list["Item"]:
        """The named fields of a struct or a variant."""
        shape = self.inner["kind"]
        if isinstance(shape, str) or "tuple" in shape:
            return []
        return self.others(next(iter(shape.values()))["fields"])

    def impls(self) -> list["Item"]:
        return self.others(self.inner["impls"]) if self.kind in ("struct", "enum") else []

    def members(self) -> list["Item"]:
        """The public items of a module, or the public fields, variants and associated items of anything else."""
        if self.kind == "variant":
            return self.fields()
        if self.kind == "trait":
            return self.others(self.inner["items"])
        blocks = [block for block in self.impls() if block.inner["trait"] is None and not block.is_hidden]
        members = [member for block in blocks for member in self.others(block.inner["items"])]
        if self.kind == "struct":
            members += self.fields()
        elif self.kind in ("enum", "module"):
            members += self.others(self.inner["variants" if self.kind == "enum" else "items"])
        return [member for member in members if member.kind == "variant" or member.data["visibility"] == "public"]

    def parents(self) -> list[int | None]:
        """The ids of its supertraits, or of the type behind its alias or its `Deref`."""
        if self.kind == "trait":
            return [bound["trait_bound"]["trait"]["id"] for bound in self.inner["bounds"] if "trait_bound" in bound]
        derefs = [block for block in self.impls() if (block.inner["trait"] or {}).get("path", "").endswith("Deref")]
        aliases = [self, *(item for block in derefs for item in self.others(block.inner["items"]))]
        types = [alias.inner["type"] for alias in aliases if alias.kind in ("type_alias", "assoc_type")]
        return [type_.get("resolved_path", {}).get("id") for type_ in types]


class Api:
    def __init__(self, folder: Path, with_inherited: bool) -> None:
        self.with_inherited = with_inherited
        self.crates: list[Json] = [json.loads(file.read_text()) for file in folder.glob("*.json")]
        self.definitions: dict[tuple[str, ...], Item] = {
            (summary["kind"], *summary["path"]): Item(crate, crate["index"][id_])
            for crate in self.crates
            for id_, summary in crate["paths"].items()
            if summary["crate_id"] == 0 and id_ in crate["index"]
        }

    def resolve(self, crate: Json, id_: int | None) -> Item | None:
        """The definition behind an id, unless it is in a crate of others."""
        if str(id_) in crate["index"]:
            return Item(crate, crate["index"][str(id_)])
        summary = crate["paths"].get(str(id_))
        return self.definitions.get((summary["kind"], *summary["path"])) if summary else None

    def paths(self) -> Iterator[str]:
        for crate in self.crates:
            root = Item(crate, crate["index"][str(crate["root"])])
            if not str(root.data["docs"]).startswith("Internal to Esker"):
                yield from self.walk(root.data["name"], root)

    def walk(self, path: str, item: Item) -> Iterator[str]:
        if item.is_hidden:
            return
        # A crate that another one re-exports has its names under its own path.
        if item.kind == "use" and (target := self.resolve(item.crate, item.inner["id"])) and not target.is_crate:
            yield from self.walk(path, target)
            return

        yield path
        for member in item.members():
            if member.kind == "use" and member.inner["is_glob"]:
                yield from self.walk(path, member)
            else:
                yield from self.walk(f"{path}::{member.data['name'] or member.inner['name']}", member)
        if self.with_inherited:
            for parent in filter(None, (self.resolve(item.crate, id_) for id_ in item.parents())):
                yield from self.walk(path, parent)


if __name__ == "__main__":
    # The collector would scan the parsed JSON again and again.
    gc.disable()
    print(*Api(Path(sys.argv[1]), "--inherited" in sys.argv).paths(), sep="\n")
