"""An mdBook preprocessor that adds the files outside the book to which the manual links, and points the links at them.

The same relative links then work in a checkout and in the book, which needs no hosted copy of the repository.
"""

import json
import os
import re
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
# Code is matched first, so that nothing in it is taken for a link. A path with a colon is a URL.
CODE_OR_LINK = re.compile(r"(?P<ticks>`+).*?(?P=ticks)|\]\((?P<path>[^\s:#)]+)(?=[#)])", re.DOTALL)

# These folders are for Esker's developers, so SUMMARY.md leaves them out.
DEVELOPER_DOCS = [DOCS / "contracts", DOCS / "internals"]

Chapter = dict[str, Any]


def is_in_book(file: Path) -> bool:
    return file.is_relative_to(DOCS) and not any(file.is_relative_to(folder) for folder in DEVELOPER_DOCS)


def book_path(file: Path) -> Path:
    """The path of a file within the book."""
    if is_in_book(file):
        return file.relative_to(DOCS)
    path = "repository" / file.relative_to(ROOT)
    return path if file.suffix == ".md" else path.with_name(f"{file.name}.md")


def rewrite_links(text: str, file: Path, linked: list[Path]) -> str:
    """Points a file's links into the book, and appends new targets outside the book to `linked`."""

    def rewrite(match: re.Match[str]) -> str:
        if not match["path"]:
            return match[0]
        target = (file.parent / match["path"]).resolve()
        if (target / "README.md").exists():
            target /= "README.md"
        if not target.exists():
            sys.exit(f"{file} links to {match['path']}, which does not exist")
        if not is_in_book(target) and target not in linked:
            linked.append(target)
        return "](" + os.path.relpath(book_path(target), book_path(file).parent)

    return CODE_OR_LINK.sub(rewrite, text)


def rewrite_chapters(items: list[Any], linked: list[Path]) -> None:
    for item in items:
        if "Chapter" in item:
            page = item["Chapter"]
            page["content"] = rewrite_links(page["content"], DOCS / page["path"], linked)
            rewrite_chapters(page["sub_items"], linked)


def markdown(file: Path) -> str:
    """A page as it is, a source file as a listing, or a folder as the names of its files."""
    if file.suffix == ".md":
        return file.read_text("utf-8")
    listing = "\n".join(sorted(os.listdir(file))) if file.is_dir() else file.read_text("utf-8").rstrip()
    return f"# {file.relative_to(ROOT)}\n\n``````{file.suffix[1:] or 'text'}\n{listing}\n``````\n"


def chapter(name: str, path: Path, content: str) -> Chapter:
    return {"name": name, "path": str(path), "content": content, "sub_items": [], "parent_names": []}


def main() -> None:
    _context, book = json.load(sys.stdin.buffer)
    linked: list[Path] = []
    rewrite_chapters(book["items"], linked)
    contents = {}
    # The list grows during the loop, because linked pages have links too.
    for file in linked:
        contents[file] = rewrite_links(markdown(file), file, linked)
    book["items"].append({"PartTitle": "From the repository"})
    for file, content in sorted(contents.items()):
        name = str(file.relative_to(ROOT)).removesuffix("/README.md")
        book["items"].append({"Chapter": chapter(name, book_path(file), content)})
    json.dump(book, sys.stdout)


# mdBook first asks `supports RENDERER`, and takes exit code 0 for a yes.
if __name__ == "__main__" and sys.argv[1:2] != ["supports"]:
    main()
