"""An mdBook preprocessor that adds a page for each file or folder outside docs/ to which the book links.

A link such as `../examples/orders/scenario.yaml` thus works both in a checkout and in the published book. The build fails if a
link has no target, or if a page in docs/ is missing from docs/SUMMARY.md.
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

DOCS = Path("docs")
# Code comes first, so that text in code is never taken for a link.
CODE_OR_LINK = re.compile(r"(?P<ticks>`+).*?(?P=ticks)|\]\((?P<target>[^:#)\s]+)(?=[#)])", re.DOTALL)


def chapters(items):
    for item in items:
        if "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def page_of(path):
    """Returns where the book has the file `path` of the repository."""
    if path.is_relative_to(DOCS) and path.is_file():
        return path.relative_to(DOCS)
    return Path("repository", re.sub(r"\W+", "-", str(path)).strip("-") + ".md")


def markdown_of(path):
    if path.is_dir():
        files = subprocess.check_output(["git", "ls-files"], cwd=path, text=True)
        return f"# {path}/\n\nThis folder of the repository has these files:\n\n```text\n{files}```\n"
    if path.suffix == ".md":
        return path.read_text()
    return f"# {path}\n\n`````{path.suffix[1:] or 'text'}\n{path.read_text()}`````\n"


def with_book_links(path, linked):
    """Returns the page for `path`, and appends the new files outside the book to which it links to the list `linked`."""

    def replace(match):
        if not match["target"]:
            return match[0]
        target = Path(os.path.normpath(path.parent / match["target"]))
        if not target.exists():
            sys.exit(f"{path} links to {match['target']}, which does not exist")
        if page_of(target).is_relative_to("repository") and target not in linked:
            linked.append(target)
        return "](" + os.path.relpath(page_of(target), page_of(path).parent)

    return CODE_OR_LINK.sub(replace, markdown_of(path))


def chapter(name, page, content, sub_items=()):
    fields = {"name": name, "content": content, "path": str(page), "sub_items": sub_items, "parent_names": []}
    return {"Chapter": fields}


def main():
    context, book = json.load(sys.stdin)
    os.chdir(context["root"])
    pages = {DOCS / it["path"]: it for it in chapters(book["items"])}
    for path in set(DOCS.rglob("*.md")) - {DOCS / "SUMMARY.md", *pages}:
        sys.exit(f"{path} is not in the book; add it to docs/SUMMARY.md")
    linked = []
    for path, page in pages.items():
        page["content"] = with_book_links(path, linked)
    # The list grows during the loop, because these files have links too.
    contents = {path: with_book_links(path, linked) for path in linked}
    files = [chapter(str(path), page_of(path), contents[path]) for path in sorted(linked)]
    title, links = "Files of the repository", "".join(f"- [{path}]({page_of(path).name})\n" for path in sorted(linked))
    parent = chapter(title, "repository/index.md", f"# {title}\n\n{links}", files)
    # The sidebar nests chapters by their numbers.
    parent["Chapter"]["number"] = [len(pages)]
    for number, file in enumerate(files, 1):
        file["Chapter"]["number"] = [len(pages), number]
    book["items"] += ["Separator", parent]
    json.dump(book, sys.stdout)


# mdBook first asks whether the preprocessor `supports` the renderer.
if __name__ == "__main__" and len(sys.argv) == 1:
    main()
