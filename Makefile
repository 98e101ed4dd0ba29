# The front door: a few lines over CMake.
# May be given: BUILD, SQLITE3, FILE, PREFIX, DESTDIR, JOBS, CMAKE_FLAGS, CLANG_FORMAT, MSG_BENCH, PORT, FEATURE, TESTS, NODE_CASE.
BUILD ?= build
SQLITE3 ?= sqlite3
FILE ?= msg.db
PORT ?= 8000
PREFIX ?= /usr/local
CLANG_FORMAT ?= clang-format
export CMAKE_C_COMPILER_LAUNCHER ?= $(shell command -v ccache)

MSG_SO = $(abspath $(BUILD))/msg.$(if $(filter Darwin,$(shell uname -s)),dylib,so)
CONFIGURE = cmake -S . -B "$(BUILD)" -G Ninja --log-level=NOTICE -DMSG_SQLITE3="$(SQLITE3)" \
  $(CMAKE_FLAGS) >/dev/null
# A folder that has tests keeps them, because ctest would otherwise go on running their old build.
KEEP_TESTS = -DMSG_TESTS=$(if $(wildcard $(BUILD)/CTestTestfile.cmake),ON,OFF)
# These two show one line of progress, and their whole output only after a failure.
COMPILE = tests/ci/quietly.sh Compiling cmake --build "$(BUILD)"
COMPILE_EXTENSION = $(CONFIGURE) $(KEEP_TESTS) && $(COMPILE) --target msg
C_FILES = find src ext packaging tests examples -name '*.[ch]' -print0 | xargs -0r -n 100 -P "$$(getconf _NPROCESSORS_ONLN)" $(CLANG_FORMAT)

.PHONY: build windows macos run run-mongodb mongodb demo test check test-all test-packages lint shell bench dist install uninstall man format format-check clean help deps-run deps-demo deps-test deps-bench deps-test-all deps-lint deps-windows deps-macos

build: # the extension alone
	@$(CONFIGURE) $(KEEP_TESTS)
	@cmake --build "$(BUILD)" --target msg

windows: deps-windows # cross-build BUILD-windows/msg.dll
	@packaging/cross.sh windows-x86_64 "$(BUILD)-windows" $(CMAKE_FLAGS)

macos: deps-macos # cross-build BUILD-macos-arm64/msg.dylib and BUILD-macos-x86_64/msg.dylib, without MongoDB
	@packaging/cross.sh macos-arm64 "$(BUILD)-macos-arm64" $(CMAKE_FLAGS)
	@packaging/cross.sh macos-x86_64 "$(BUILD)-macos-x86_64" $(CMAKE_FLAGS)

run: deps-run # build, then the demonstration
	@$(COMPILE_EXTENSION)
	@MSG_SO="$(MSG_SO)" SQLITE3="$(SQLITE3)" sql/examples/run.sh

run-mongodb: deps-test # the same demonstration on a temporary MongoDB server
	@$(CONFIGURE) -DMSG_TESTS=ON
	@$(COMPILE) --target msg host_admin
	@MSG_SO="$(MSG_SO)" MSG_BUILD="$(BUILD)" SQLITE3="$(SQLITE3)" sql/examples/run-mongodb.sh

mongodb: deps-test # a temporary MongoDB replica set on port 27717, until Ctrl-C
	@$(CONFIGURE) -DMSG_TESTS=ON
	@$(COMPILE) --target host_admin
	@MSG_BUILD="$(BUILD)" exec python3 -B tests/support/mongod.py serve --port 27717 --database shop

demo: deps-demo # the dashboard on PORT over a small live workload, until Ctrl-C
	@$(COMPILE_EXTENSION)
	@packaging/venv.sh "$(BUILD)" 'Flask~=3.1' 'waitress~=3.1'
	@exec "$(BUILD)/venv/bin/python" examples/python/dashboard_demo.py --port "$(PORT)"

test: # the quick set: each feature and the basics of both packages, on both stores; or all tests of one FEATURE
check: # also the other tests of the extension and of both packages
test-all: # also the slow tests, all repetitions, and each case on both stores
test: SETS = quick
check: SETS = quick rest
test-all: SETS = all
test-all: deps-test-all
test check test-all: deps-test
	@[ -z "$(FEATURE)" ] || python3 tests/ci/features.py "$(FEATURE)" packages >/dev/null
	@$(CONFIGURE) -DMSG_TESTS=ON
	@$(COMPILE)
	@FEATURE="$(FEATURE)" tests/ci/make-test.sh "$(BUILD)" $(SETS)

test-packages: deps-test # the Python and Node.js tests on the local store; TESTS chooses files or cases
	@grep -qs '^MSG_TESTS:BOOL=ON' "$(BUILD)/CMakeCache.txt" || $(CONFIGURE) -DMSG_TESTS=ON
	@$(COMPILE) --target msg_test_build
	@MSG_BUILD="$(BUILD)" MSG_PACKAGE_TESTS="$(TESTS)" tests/ci/packages.sh local

shell: deps-run # sqlite3 on FILE with the extension loaded
	@$(COMPILE_EXTENSION)
	@printf '%s\n' 'sqlite-msg is loaded. Try these lines, or read docs/languages/shell.md.' \
	  "  .mode box --wrap 36 --ww" \
	  "  SELECT name, summary FROM msg_help WHERE core;" \
	  "  INSERT INTO msg_jobs(topic, value) VALUES ('mail', 'hello');" \
	  "  SELECT id, topic, state, value, reason FROM msg_jobs;" \
	  "  SELECT * FROM msg_backlogs;" >&2
	@"$(SQLITE3)" -cmd '.load "$(MSG_SO)"' "$(FILE)"

bench: deps-bench # the figures of docs/operations/speed.md; MSG_BENCH: all, python, node, local, mongo, sharded, or names of benches
	@$(CONFIGURE) -DMSG_TESTS=ON -DCMAKE_BUILD_TYPE=RelWithDebInfo
	@cmake --build "$(BUILD)" --target msg bench
	@packaging/venv.sh "$(BUILD)" huey==3.6.3 litequeue==0.14 nats-py==2.17.0 pymongo==4.21.0
	@tests/bench/honker.sh "$(BUILD)/venv" 0.5.0
	@MONGOC_DISABLE_SHM=1 "$(BUILD)/bench/bench" $(MSG_BENCH)

dist: # wheels and archives for Linux, macOS and Windows, the npm package and a .deb, in dist/
	@packaging/dist.sh

install: build # to PREFIX, below DESTDIR
	@cmake --build "$(BUILD)" --target msg_static
	@cmake --install "$(BUILD)" --prefix "$(PREFIX)"

uninstall: # what install put there
	@rm -rfv "$(DESTDIR)$(PREFIX)/lib/sqlite3/$(notdir $(MSG_SO))" "$(DESTDIR)$(PREFIX)/share/man/man7/msg.7" \
	  "$(DESTDIR)$(PREFIX)/share/sqlite-msg" "$(DESTDIR)$(PREFIX)/share/doc/sqlite-msg" \
	  "$(DESTDIR)$(PREFIX)/include/sqlite_msg.h" "$(DESTDIR)$(PREFIX)/lib/libsqlite_msg.a" \
	  "$(DESTDIR)$(PREFIX)/lib/pkgconfig/sqlite-msg.pc" "$(DESTDIR)$(PREFIX)/lib/cmake/sqlite_msg"

lint: deps-lint # static analysis of the files added since version 0.1.0
	@tests/ci/lint.sh

man: build # the lists of names in man/msg.7, from msg_help
	@"$(SQLITE3)" -batch -bail -init /dev/null -cmd '.load "$(MSG_SO)"' :memory: <man/generate.sql >"$(BUILD)/msg.7"
	@mv "$(BUILD)/msg.7" man/msg.7

format: # the C files, in place
	@$(C_FILES) -i

format-check: # the C files, and lines of at most 100 columns
	@$(C_FILES) --dry-run --Werror
	@! grep -rnE '^.{101,}' src ext packaging tests examples --include='*.[ch]' # comments, which it leaves alone

clean: # remove BUILD
	@rm -rf "$(BUILD)"

help: # this list
	@sed -nE 's/^([a-z-]+):[^#]*# (.*)/make \1	\2/p' Makefile | expand -t 20

deps-run deps-demo deps-test deps-bench deps-test-all deps-lint deps-windows deps-macos:
	@tests/ci/install-deps.sh $(@:deps-%=%)
