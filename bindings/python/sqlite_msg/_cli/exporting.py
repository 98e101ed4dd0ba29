"""The subcommand `export`, which prints jobs as the JSON Lines that `import` reads."""

import argparse
import json
import sys
from collections import Counter
from contextlib import closing

from .. import _admin as admin
from . import add_filter_arguments, filter_of, open_queue, output, typed_values


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_filter_arguments(parser, admin.STATES, "sent")


def run(arguments: argparse.Namespace) -> int:
    which, count = filter_of(arguments), 0
    notes: Counter[str] = Counter()
    # The next command of a pipeline does not see the exit status. So each line gets its end only with the next one,
    # and an export that fails or is killed ends in the middle of a line, which import refuses.
    line_end = ""
    with open_queue(arguments) as db, closing(admin.job_copies(db, which)) as jobs:
        for job, losses in jobs:
            row = {name: typed_values.encode(cell) for name, cell in job.items() if cell is not None or name == "value"}
            sys.stdout.write(line_end + json.dumps(row).removesuffix("}"))
            line_end = "}\n"
            count += 1
            notes.update(losses)
        gap = admin.history_gap(db, which)
    print(end=line_end, flush=True)  # A full disk must not be reported as a success.
    exported = f"Exported {output.counted(count, 'job')}, without history, progress, policies and schedules."
    for text in filter(None, [exported, *(admin.sentence(*note) for note in notes.items()), gap]):
        output.note(text)
    return 0
