"""An mdBook preprocessor that makes the manual's links to the rest of the repository work.

mdBook publishes only docs/, but pages also link to files such as ../ARCHITECTURE.md. These are
published below repository/. A linked file that SUMMARY.md does not list becomes a subpage of a
page that links to it. A link to a missing file fails the build.
"""

import json
import os
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
# Code is matched too, so that text in it is not taken for a link.
CODE_OR_LINK = re.compile(
    r"^```.*?^```|`[^`\n]*`|\]\((?P<path>[^():#\s]+)(?P<anchor>#[^)]*)?\)", re.M | re.S
)


def is_asset(file):
    """Whether mdBook copies the file to the site unchanged."""
    return DOCS in file.parents and file.suffix != ".md"


def site_path(file):
    """Returns the file's path in the site, before mdBook replaces .md with .html."""
    if is_asset(file):
        return file.relative_to(DOCS)

    path = file.relative_to(DOCS) if DOCS in file.parents else "repository" / file.relative_to(ROOT)
    if path.name == "README.md":
        return path.with_name("index.md")
    return path if path.suffix == ".md" else path.with_name(f"{path.name}.md")


def linked_file(source, link):
    file = (source.parent / link).resolve()
    if file.is_dir():
        file /= "README.md"
    if not file.is_file() or ROOT not in file.parents:
        sys.exit(f"{source.relative_to(ROOT)}: the link {link} leads to no file of the repository")
    return file


def add_subpage(parent, file):
    """Adds the file below `parent`. A file that is not Markdown is shown as a listing."""
    content = file.read_text(encoding="utf-8")
    if file.suffix != ".md":
        content = f"# {file.name}\n\n````{file.suffix[1:]}\n{content.rstrip()}\n````\n"

    chapter = {
        "name": content.partition("\n")[0].lstrip("# ").replace("`", ""),
        "content": content,
        "number": (parent["number"] or []) + [len(parent["sub_items"]) + 1],
        "sub_items": [],
        "parent_names": parent["parent_names"] + [parent["name"]],
    }
    parent["sub_items"].append({"Chapter": chapter})
    return chapter


def chapters(items):
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def publish(file, pages):
    """Sets the path of the file's page and rewrites its links. Adds the linked files to `pages`."""
    chapter = pages[file]

    def rewrite(match):
        if not match["path"]:
            return match[0]
        target = linked_file(file, match["path"])
        if target not in pages and not is_asset(target):
            pages[target] = add_subpage(chapter, target)
        link = Path(os.path.relpath(site_path(target), site_path(file).parent))
        return f"]({link.as_posix()}{match['anchor'] or ''})"

    chapter["path"] = chapter["source_path"] = site_path(file).as_posix()
    if file.suffix == ".md":
        chapter["content"] = CODE_OR_LINK.sub(rewrite, chapter["content"])


def main():
    if sys.argv[1:2] == ["supports"]:
        return
    _context, book = json.load(sys.stdin.buffer)
    pages = {(DOCS / chapter["path"]).resolve(): chapter for chapter in chapters(book["items"])}

    published = set()
    while pending := [file for file in pages if file not in published]:
        # Indexes go first, so that each decision and example appears below its own index.
        for file in sorted(pending, key=lambda file: file.name != "README.md"):
            publish(file, pages)
        published.update(pending)

    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
