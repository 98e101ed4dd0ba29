"""Tasks with the libraries and launchers that docs/languages/node.md names."""

import os
import re
import shutil
import signal
import subprocess
from contextlib import suppress

from installed import PATIENCE_S, SOURCE, Case, column

PAGE = (SOURCE / "docs/languages/node.md").read_text("utf-8")
RENDER = 'export default (page) => { while (page === "endless"); return page; };'
RENDER_BOTH = """
const [endless, quick] = ["endless", "quick"].map((page) => render.enqueue(db, page));
const running = worker.run();
console.log(await render.result(db, quick), await render.result(db, endless).catch(({ status }) => status.error));
worker.stop();
await running;
"""
WAIT_FOR_THE_SIGNAL = """
import Database from "better-sqlite3";
import { defineTask, load, Worker } from "sqlite-msg";
import { setTimeout as sleep } from "node:timers/promises";
const db = new Database("shop.db");
load(db);
const task = defineTask("deploy", async (_, job) => {
  console.log("running");
  while (!job.stopping) await sleep(10);
  await sleep(700);
});
task.enqueue(db);
await new Worker(db, [task]).run();
"""


def block(library):
    return re.search(rf"runs it with {library} installed -->\n```\w+\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)[1]


class Tasks(Case):
    def test_the_types(self):
        files = [shutil.copy(path, self.folder) for path in SOURCE.glob("tests/drivers/*_types.ts")]
        flags = "--strict --exactOptionalPropertyTypes --noEmit --skipLibCheck --target es2026 --module nodenext"
        self.assertEqual(self.run_program("tsc", *flags.split(), *files), "")

    def test_the_example_with_a_schema(self):
        (self.folder / "main.mts").write_text(code := block("zod"))
        self.assertEqual(self.run_program("node", "main.mts").splitlines(), re.findall(r"// prints (.*)", code))

    def test_a_thread_pool_ends_a_handler_that_never_yields(self):
        (self.folder / "render.mjs").write_text(RENDER)
        (self.folder / "main.mjs").write_text(block("piscina") + RENDER_BOTH)
        output = self.run_program("node", "main.mjs")
        self.assertIn("quick TimeoutError: The handler exceeded its timeout of 5000 ms.", output)

    def test_ctrl_c_lets_the_job_finish_under_a_launcher(self):
        (self.folder / "main.mjs").write_text(WAIT_FOR_THE_SIGNAL)
        (self.folder / "package.json").write_text('{"scripts": {"start": "exec node main.mjs"}}')
        db = self.connect()
        for command in ("npm start --silent", "tsx main.mjs", "node --watch main.mjs"):
            with self.subTest(command):
                self.press_ctrl_c(command.split())
                self.assertEqual(column(db, "SELECT state FROM msg_jobs"), [])
        self.assertEqual(column(db, "SELECT outcome FROM msg_runs"), ["done"] * 3)

    def press_ctrl_c(self, command):
        """A terminal signals the whole process group."""
        how = {"cwd": self.folder, "stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(command, **how, start_new_session=True) as launcher:
            try:
                self.assertIn("running", launcher.stdout.readline())
                os.killpg(launcher.pid, signal.SIGINT)
                launcher.communicate(timeout=PATIENCE_S)
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(launcher.pid, signal.SIGKILL)
