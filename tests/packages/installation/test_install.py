"""What the packages contain, and what an installation says when something is missing."""

import importlib.metadata
import inspect
import json
import re
import shlex
import shutil
import sqlite3
import sys
import tarfile
import tomllib
from pathlib import Path

import sqlite_msg
from installed import SOURCE, WORK, Case, column, needs


class Install(Case):
    @needs("dist")
    def test_all_packages_have_the_version_of_the_extension(self):
        [version] = column(self.connect(), "SELECT msg_version()")
        manifest = json.loads((WORK / "built/node_modules/sqlite-msg/package.json").read_text())
        self.assertEqual(manifest["version"], version)
        self.assertEqual(importlib.metadata.version("sqlite-msg"), version)

    @needs("dist")
    def test_the_wheel_installs_the_command(self):
        usage = self.run_program(Path(sys.executable).with_name("sqlite-msg"), "worker", "--help")
        self.assertIn("--processes", usage)

    def test_the_python_package_has_the_sql_scripts(self):
        scripts = list((SOURCE / "sql").rglob("*.sql"))
        self.assertIn(SOURCE / "sql/migrate_bridge.sql", scripts)
        for script in scripts:
            shipped = Path(sqlite_msg.script_path(str(script.relative_to(SOURCE / "sql"))))
            self.assertEqual(shipped.read_text(), script.read_text())

    def test_errors_advise_the_versions_that_the_extras_require(self):
        extras = tomllib.loads((SOURCE / "pyproject.toml").read_text())["project"]["optional-dependencies"]
        del extras["celery"], extras["django"]  # Only a program that has the framework imports its part of the package.
        code = "".join(file.read_text("utf-8") for file in Path(sqlite_msg.__file__).parent.rglob("*.py"))
        advised = shlex.split(' '.join(re.findall(r"pip install ([^']+)", code)))
        self.assertEqual(set(advised), {requirement for extra in extras.values() for requirement in extra})

    def test_the_public_signatures_can_be_inspected(self):
        """An unquoted name that only a type checker imports would make this raise NameError."""
        for name in sqlite_msg.__all__:
            public = getattr(sqlite_msg, name)
            members = list(vars(public).values()) if inspect.isclass(public) else [public]
            for function in filter(inspect.isfunction, members):
                with self.subTest(function.__qualname__):
                    inspect.signature(function)

    @needs("node")
    def test_the_packages_are_typed(self):
        self.assertTrue(Path(sqlite_msg.__file__).with_name("py.typed").exists())
        package = WORK / "built/node_modules/sqlite-msg"
        types = (package / json.loads((package / "package.json").read_text())["types"]).read_text()
        exported = self.run_program("node", "-p", "Object.keys(require('sqlite-msg')).join(' ')")
        declared = set(re.findall(r"export (?:function|class) (\w+)", types))  # An overload repeats its name.
        self.assertCountEqual(declared, exported.split())

    @needs("dist")
    def test_the_deb_depends_on_its_libraries(self):
        [deb] = WORK.glob("source/dist/*.deb")
        depends = self.run_program("dpkg-deb", "--field", deb, "Depends")
        self.assertIn("libmongoc", depends)
        self.assertIn("libpcre2-8", depends)

    @needs("dist")
    def test_the_static_library_exports_only_the_entry_point(self):
        archive = WORK / "deb/usr/lib/libsqlite_msg.a"
        symbols = self.run_program("nm", "--extern-only", "--defined-only", archive)
        self.assertEqual(re.findall(r" \w (\S+)", symbols), ["sqlite3_msg_init"])

    def failed_source_installs(self, *libraries):
        """Yields the output of pip and of npm where pkg-config finds only these libraries."""
        for library in libraries:
            folder = self.run_program("pkg-config", "--variable=pcfiledir", library).strip()
            shutil.copy(f"{folder}/{library}.pc", self.folder)
        for command in (
            [sys.executable, "-m", "pip", "install", "--target", "."],
            ["npm", "install", "--prefix", "."],
        ):
            url = f"git+file://{WORK}/source"
            yield self.run_program(*command, url, fails=True, PKG_CONFIG_LIBDIR=self.folder)

    @needs("source")
    def test_a_source_install_without_libmongoc_names_the_package(self):
        for output in self.failed_source_installs("sqlite3", "libpcre2-8"):
            self.assertIn("libmongoc-dev", output)
            self.assertIn("MSG_MONGODB=OFF", output)

    @needs("source")
    def test_a_source_install_without_pcre2_names_the_package(self):
        for output in self.failed_source_installs("sqlite3"):
            self.assertIn("libpcre2-dev", output)
            self.assertIn("pcre2-devel", output)

    def test_a_python_without_extensions_gets_the_remedy(self):
        class Restricted(sqlite3.Connection):
            enable_load_extension = property()

        with self.assertRaisesRegex(sqlite3.NotSupportedError, "enable-loadable-sqlite-extensions"):
            self.connect(factory=Restricted)


@needs("dist")
class PrebuiltNpmPackage(Case):
    """The package has no install script, so the user compiles where it has no library that works."""

    LOAD = """const db = require("better-sqlite3")(":memory:");
        require("sqlite-msg").load(db);
        console.log(db.prepare("SELECT msg_duration_ms('2s')").pluck().get())"""

    def setUp(self) -> None:
        super().setUp()
        [self.tarball] = WORK.glob("source/dist/*.tgz")
        (self.folder / "package.json").write_text("{}")

    def install_with_npm(self) -> None:
        self.run_program("npm", "install", "--offline", "--cache", "cache", self.tarball)

    def install_with_pnpm(self) -> None:
        self.run_program(WORK / "pnpm/node_modules/.bin/pnpm", "add", "--offline", "--store-dir=store", self.tarball)

    def assert_the_error_names_a_command_that_works(self, disguise: str, cause: str) -> None:
        """`disguise` is a script that makes each Node.js process see another system."""
        (self.folder / "disguise.js").write_text(disguise)
        system = {"NODE_OPTIONS": "--require ./disguise.js"}
        error = self.run_program("node", "-e", self.LOAD, fails=True, **system)
        self.assertIn(cause, error)
        self.assertNotIn("pnpm approve-builds", error)
        [command] = re.findall(r"^  (node .*)$", error, re.MULTILINE)
        self.run_program("sh", "-c", command, CMAKE_BUILD_TYPE="None", **system)
        self.assertEqual(self.run_program("node", "-e", self.LOAD, **system), "2000\n")

    @staticmethod
    def with_glibc(version: str) -> str:
        maps = f"7f0000000000-7f00001c4000 r-xp 00000000 fd:00 1234 /usr/lib64/libc-{version}.so"
        return f"""const fs = require("node:fs"), read = fs.readFileSync;
            fs.readFileSync = (file, how) => (file === "/proc/self/maps" ? "{maps}" : read(file, how))"""

    def test_it_has_no_script(self) -> None:
        with tarfile.open(self.tarball) as tarball:
            self.assertFalse(json.load(tarball.extractfile("package/package.json")).get("scripts"))
            self.assertNotIn("package/binding.gyp", tarball.getnames())  # That file implies a script.

    def test_pnpm_installs_it_without_an_approval(self) -> None:
        self.install_with_pnpm()
        self.assertTrue((self.folder / "node_modules/sqlite-msg").is_symlink())
        self.assertEqual(self.run_program("node", "-e", self.LOAD), "2000\n")

    def test_the_oldest_supported_glibc_gets_the_prebuilt_library(self) -> None:
        self.install_with_npm()
        self.assertEqual(self.run_program("node", "-e", f"{self.with_glibc('2.28')}; {self.LOAD}"), "2000\n")

    def test_an_older_glibc_gets_the_command_that_compiles(self) -> None:
        self.install_with_npm()
        cause = "needs glibc 2.28 or newer, but this system has 2.27."
        self.assert_the_error_names_a_command_that_works(self.with_glibc("2.27"), cause)

    def test_another_processor_gets_the_command_that_compiles(self) -> None:
        self.install_with_pnpm()
        # The driver also chooses its library by the processor, so it loads first.
        disguise = 'require("better-sqlite3")(":memory:"); Object.defineProperty(process, "arch", { value: "riscv64" })'
        self.assert_the_error_names_a_command_that_works(disguise, "no prebuilt library for linux-riscv64.")
