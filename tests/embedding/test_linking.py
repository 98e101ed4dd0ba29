"""What a program gets when it compiles the extension in, and the tests of the Go package and of the crate."""

import re
import shutil

import builds
from builds import run
from installed import MONGODB, SOURCE, Case


class Linking(Case):
    def test_a_program_with_its_own_sqlite_gets_no_second_one(self):
        for built in builds.c_fetched, builds.go, builds.rust:
            self.assertNotIn("sqlite", run("ldd", built() / "shop").replace(str(SOURCE), ""))

    def test_go_links_statically_without_mongodb(self):
        self.assertIn("There is no dynamic section", run("readelf", "--dynamic", builds.go_static() / "shop"))

    def test_a_subproject_leaves_its_host_alone(self):
        (self.folder / "app.c").write_text("#include <sqlite_msg.h>\nint main(void) { return 0; }\n")
        (self.folder / "CMakeLists.txt").write_text(f"""
            cmake_minimum_required(VERSION 4.4)
            project(app C)
            enable_testing()
            add_subdirectory("{SOURCE}" msg)
            add_executable(app app.c)
            target_link_libraries(app sqlite_msg::sqlite_msg)""")
        run("cmake", "-B", "build", "-G", "Ninja", cwd=self.folder)
        build = self.folder / "build"
        commands = run("ninja", "-t", "commands", cwd=build)
        for text in "NDEBUG", "libsqlite3", "-lsqlite3", "msg.so":
            self.assertNotIn(text, commands)
        self.assertNotRegex(run("ninja", "-t", "commands", "-s", "CMakeFiles/app.dir/app.c.o", cwd=build), " -[DW]")
        run("ninja", "CMakeFiles/app.dir/app.c.o", cwd=build)
        self.assertIn("Total Tests: 0", run("ctest", "-N", cwd=build))
        self.assertNotIn("Installing", run("cmake", "--install", build, "--prefix", self.folder))
        self.assertEqual([*build.glob("CPack*"), *build.glob("compile_commands.json")], [])

    def test_the_subproject_exports_only_the_entry_point(self):
        [archive] = builds.c_fetched().glob("build/**/libsqlite_msg.a")
        symbols = run("nm", "--extern-only", "--defined-only", archive)
        self.assertEqual(re.findall(r" \w (\S+)", symbols), ["sqlite3_msg_init"])

    def test_the_packaged_crate_passes_its_tests_on_the_oldest_rusqlite(self):
        source = builds.REPOSITORY / "bindings/rust"
        run("cargo", "package", "--no-verify", cwd=source, CARGO_TARGET_DIR=self.folder)
        [archive] = self.folder.glob("package/*.crate")
        run("tar", "-xf", archive, cwd=self.folder)
        crate = self.folder / archive.stem
        (crate / "Cargo.lock").unlink(missing_ok=True)
        manifest = (crate / "Cargo.toml").read_text()
        self.assertIn('">=0.43"', manifest)
        (crate / "Cargo.toml").write_text(manifest.replace('">=', '"'))
        self.assertRegex(run("cargo", "test", "--test=bus", cwd=crate, MSG_TARGET="local"), r"ok\. [1-9]\d* passed")

    def test_the_crate_builds_in_a_checkout_without_symbolic_links(self):
        run("git", "clone", "-c", "core.symlinks=false", builds.REPOSITORY, "clone", cwd=self.folder)
        crate = self.folder / "clone/bindings/rust"
        self.assertTrue((crate / "c/src").is_file())
        self.assertIn("ok. 1 passed", run("cargo", "test", "--test=bus", "values", cwd=crate, MSG_TARGET="local"))

    def test_the_code_of_each_guide_comes_from_its_example(self):
        for language, example in ("c", "c/shop.c"), ("go", "go/main.go"), ("rust", "rust/src/main.rs"):
            source = " ".join((SOURCE / "examples" / example).read_text().split())
            blocks = builds.guide(language)
            self.assertTrue(blocks)
            for block in blocks:
                self.assertIn(" ".join(block.split()), source)


class Packages(Case):
    def test_go(self):
        package = shutil.copytree(SOURCE / "bindings/go", self.folder / "go")
        installed = builds.pkg_config(builds.prefix())
        self.assertIn("ok", run("go", "test", "-race", "-count=1", cwd=package, MSG_TARGET=self.target, **installed))

    def test_rust(self):
        crate = builds.REPOSITORY / "bindings/rust"
        output = run("cargo", "test", "--features=mongodb", "--test=bus", cwd=crate, MSG_TARGET=self.target)
        self.assertRegex(output, r"ok\. [1-9]\d* passed")


class PackagesOnMongoDB(Packages):
    target = MONGODB
