"""The prebuilt packages of each target, as far as this machine can install and inspect them."""

import base64
import csv
import hashlib
import importlib.metadata
import json
import re
import shutil
import sys
import zipfile
from pathlib import Path

from installed import SOURCE, WORK, Case, needs

DIST = WORK / "source/dist"
MONGODB_LIBRARIES = "mongo-c-driver", "openssl", "snappy", "utf8proc", "zlib", "zstd"


@needs("dist")
class Target:
    bundled = ()
    prelude = ""

    def assert_is_the_library(self, path, licenses):
        self.assertEqual(path.name, self.file)
        self.assertIn(self.kind, self.run_program("file", "--brief", path))
        self.run_program(SOURCE / "tests/ci/exports.sh", path)
        self.assertIn("PCRE2 Licen", (licenses / "pcre2.txt").read_text())
        self.assertEqual({file.stem for file in licenses.iterdir()}, {"pcre2", *self.bundled})

    def pip(self, platform, fails=False):
        command = [sys.executable, "-m", "pip", "install", "--no-index", "--no-deps", "--no-compile", "--target", "."]
        command += ["--find-links", DIST, "--only-binary", ":all:", "--platform", platform, "sqlite-msg"]
        return self.run_program(*command, fails=fails)

    def test_pip_installs_the_wheel_and_python_finds_its_library(self):
        self.pip(self.wheel)
        # The standard library must be imported for Linux, so the platform changes afterwards.
        script = f"import sys, sqlite_msg; sys.platform = {self.platform!r}; print(sqlite_msg.loadable_path())"
        library = Path(self.run_program(sys.executable, "-c", script, PYTHONPATH=self.folder).strip())
        self.assertEqual(list(self.folder.glob("sqlite_msg/msg.*")), [library])
        self.assert_is_the_library(library, self.folder / "sqlite_msg.libs/licenses")

    def test_the_wheel_describes_itself(self):
        [path] = DIST.glob(f"*-py3-none-{self.wheel}.whl")
        with zipfile.ZipFile(path) as wheel:
            files = {name: wheel.read(name) for name in wheel.namelist() if not name.endswith("/")}
        info = f"sqlite_msg-{importlib.metadata.version('sqlite-msg')}.dist-info"
        lines = files[f"{info}/WHEEL"].decode().splitlines()
        self.assertEqual([line for line in lines if line.startswith("Tag:")], [f"Tag: py3-none-{self.wheel}"])
        self.assertIn("Root-Is-Purelib: false", lines)
        self.assertIn("Requires-Dist: tzdata", files[f"{info}/METADATA"].decode())
        record = {row[0]: row[1] for row in csv.reader(files.pop(f"{info}/RECORD").decode().splitlines()) if row[1]}
        digests = {name: base64.urlsafe_b64encode(hashlib.sha256(data).digest()) for name, data in files.items()}
        self.assertEqual(record, {name: "sha256=" + digest.decode().rstrip("=") for name, digest in digests.items()})

    def node(self, arch, script, fails=False):
        """Runs a script as on the target, where it finds no other program."""
        values = json.dumps({"platform": {"value": self.platform}, "arch": {"value": arch}})
        script = f"Object.defineProperties(process, {values}); {self.prelude}; {script}"
        return self.run_program(shutil.which("node"), "-e", script, fails=fails, PATH=self.folder)

    def test_the_npm_package_needs_no_other_program_and_finds_its_library(self):
        self.assertEqual(self.node(self.arch, "require('sqlite-msg/bindings/node/install.js')"), "")
        library = Path(self.node(self.arch, "console.log(require('sqlite-msg').getLoadablePath())").strip())
        self.assert_is_the_library(library, library.parents[1] / "sqlite_msg.libs/licenses")

    def test_another_processor_gets_the_advice_for_its_system(self):
        self.assertIn(self.advice, self.node("ia32", "require('sqlite-msg').getLoadablePath()", fails=True))

    def test_the_archive_has_the_library_and_the_scripts(self):
        [archive] = DIST.glob(f"sqlite-msg-*-{self.archive}")
        shutil.unpack_archive(archive, self.folder)
        [top] = self.folder.iterdir()
        self.assert_is_the_library(top / self.file, top / "licenses")
        self.assertEqual((top / "LICENSE").read_text(), (SOURCE / "LICENSE").read_text())
        self.assertTrue((top / "sql/migrate_bridge.sql").exists())
        self.assertTrue((top / "docs/start/install.md").exists())


class Linux(Target):
    platform, arch, file, kind = "linux", "x64", "msg.so", "x86-64"
    bundled = MONGODB_LIBRARIES

    def assert_is_the_library(self, path, licenses):
        super().assert_is_the_library(path, licenses)
        dynamic = self.run_program("readelf", "--dynamic", path)
        self.assertRegex(" ".join(re.findall(r"Shared library: \[(.*)\]", dynamic)), f"^(({self.libraries})( |$))+$")
        self.assertNotRegex(dynamic, "RPATH|RUNPATH")

    def test_the_wheel_is_smaller_than_6_mb(self):
        [wheel] = DIST.glob(f"*-{self.wheel}.whl")
        self.assertLess(wheel.stat().st_size, 6_000_000)


class Glibc(Linux, Case):
    wheel, archive, advice = "manylinux_2_28_x86_64", "linux-glibc-x86_64.tar.gz", "On Debian"
    libraries = r"(lib(c|m|dl|pthread|resolv|rt)|ld-linux-x86-64)\.so\.\d"

    def test_auditwheel_confirms_the_tag(self):
        report = self.run_program(sys.executable, "-m", "auditwheel", "show", *DIST.glob(f"*-{self.wheel}.whl"))
        self.assertLessEqual(int(re.search(r'tag:\s+"manylinux_2_(\d+)_', report)[1]), 28)


class Musl(Linux, Case):
    wheel, archive, advice = "musllinux_1_2_x86_64", "linux-musl-x86_64.tar.gz", "apk add"
    libraries = r"libc\.so"

    @property
    def prelude(self):
        """Debian has no Node.js for musl, so Node.js is shown the memory map of a real musl process."""
        maps = json.dumps(self.run_program(WORK / "bin/sqlite3-musl", ":memory:", ".shell cat /proc/$PPID/maps"))
        return f"""const read = fs.readFileSync;
            fs.readFileSync = (file, how) => (file === "/proc/self/maps" ? {maps} : read(file, how))"""


class Windows(Target, Case):
    bundled = "mingw-w64", *MONGODB_LIBRARIES
    wheel, archive, platform, arch = "win_amd64", "windows-x86_64.zip", "win32", "x64"
    file, kind, advice = "msg.dll", "x86-64", "make dist"


class Mac(Target):
    platform, file, advice = "darwin", "msg.dylib", "brew install"

    def test_pip_refuses_the_wheel_on_an_older_system(self):
        self.assertIn("No matching distribution", self.pip(self.wheel.replace("13_0", "12_0"), fails=True))


class AppleSilicon(Mac, Case):
    wheel, archive, arch, kind = "macosx_13_0_arm64", "macos-arm64.tar.gz", "arm64", "arm64"


class IntelMac(Mac, Case):
    wheel, archive, arch, kind = "macosx_13_0_x86_64", "macos-x86_64.tar.gz", "x64", "x86_64"
