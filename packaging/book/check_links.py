"""Checks that every relative link in a built book leads to a file and an anchor of that book: check_links.py FOLDER"""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The links and the anchors of an HTML file."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self.links: list[str] = []
        self.anchors: set[str] = set()
        self.feed(file.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            if value and (tag, name) in {("a", "href"), ("img", "src")} and not urlsplit(value).scheme:
                self.links.append(value)


def main() -> None:
    files = set(Path(sys.argv[1]).resolve().rglob("*.*"))
    pages = {file: Page(file) for file in sorted(files) if file.suffix == ".html"}
    if not pages:
        sys.exit(f"{sys.argv[1]} has no pages")
    broken = []
    for file, page in pages.items():
        for link in page.links:
            path, _, anchor = unquote(link).partition("#")
            target = (file.parent / path).resolve() if path else file
            if target not in files or (anchor and target in pages and anchor not in pages[target].anchors):
                broken.append(f"{file}: broken link to {link}")
    if broken:
        sys.exit("\n".join(broken))
    print(f"{len(pages)} pages, {sum(len(page.links) for page in pages.values())} links, none broken")


if __name__ == "__main__":
    main()
