"""manual.py LAYOUT: runs the pages of the manual that have examples for MongoDB, each in databases of its own."""

import json
import os
import sys

import mongod
from test_readme import Page, pages, read


def on_layout(text, layout):
    """Gives the layout to the commands that set MSG_TARGET, because Page runs those without MSG_OPTIONS."""
    options = json.dumps({"layout": layout})
    return text.replace("MSG_TARGET='mongodb:", f"MSG_OPTIONS='{options}' MSG_TARGET='mongodb:")


def main(layout):
    names, errors = [name for name in pages() if "<!-- mongodb" in read(name)], []
    if "README.md" not in names:
        return "README.md is not among the pages with examples for MongoDB."
    for n, name in enumerate(names):
        # A page may begin on the default store, and then expect the server that it names to be empty.
        default, named = (mongod.with_database(mongod.shared_uri(), f"{kind}_{layout}{n}") for kind in ("env", "url"))
        os.environ.update(MSG_TARGET=default, MSG_OPTIONS=json.dumps({"layout": layout}))
        errors += [f"{name}, {error}" for error in Page(on_layout(read(name), layout), named).errors]
    return "\n\n".join(errors) or 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
