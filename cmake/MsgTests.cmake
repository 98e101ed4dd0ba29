# How tests, host programs, benchmarks and fuzzers are made.

set(MSG_MONGODB_FILE ${PROJECT_BINARY_DIR}/mongodb.json) # says where the run's server is

# The labels that a test file gives itself in a comment such as "test-labels: slow". They are
# explained in tests/README.md.
function(msg_file_labels out source)
  file(STRINGS ${source} line REGEX "^(#|/\\*) test-labels:" LIMIT_COUNT 1)
  string(REGEX MATCHALL "[a-z-]+" labels "${line}")
  list(POP_FRONT labels)
  set(known slow soak sequential local-only one-layout slow-on-mongodb)
  foreach(label IN LISTS labels)
    if(NOT label IN_LIST known)
      message(FATAL_ERROR "${source}: '${label}' is not a test label; use one of: ${known}")
    endif()
  endforeach()
  if(NOT source MATCHES "\\.c$") # CI leaves sequential tests to a leg that runs no scripts.
    list(REMOVE_ITEM labels sequential)
  endif()
  set(${out} ${labels} PARENT_SCOPE)
endfunction()

# msg_test_properties(NAME LABEL...). The timeout only ends a test that hangs.
function(msg_test_properties name)
  set(extension msg)
  if("script" IN_LIST ARGN AND name MATCHES "^(hosts|faults|mongo)\\.")
    set(extension msg_test_build)
  endif()
  # libmongoc's counters in /dev/shm outlive who is killed; who gets its process id prints a warning.
  set(environment MONGOC_DISABLE_SHM=1 MSG_SO=$<TARGET_FILE:${extension}> MSG_BUILD=${PROJECT_BINARY_DIR}
    MSG_SOURCE=${PROJECT_SOURCE_DIR} SQLITE3=${MSG_SQLITE3} PYTHONFAULTHANDLER=1
    PYTHONDONTWRITEBYTECODE= PYTHONPYCACHEPREFIX=${PROJECT_BINARY_DIR}/pycache
    PYTHONPATH=${PROJECT_SOURCE_DIR}/tests/mongo:${PROJECT_SOURCE_DIR}/tests/hosts)
  set_tests_properties(${name} PROPERTIES LABELS "${ARGN}" TIMEOUT 900 ENVIRONMENT "${environment}")
  if(sequential IN_LIST ARGN) # An exhaustive fault loop can take ten minutes under a sanitizer.
    set_tests_properties(${name} PROPERTIES TIMEOUT 1800)
  endif()
  # Long tests start early, so that they do not run alone at the end.
  if(sequential IN_LIST ARGN OR name MATCHES "\\.local_(file|memory|watch)$|^ext\\.(intake|interrupt|renewal|work)$"
      OR name MATCHES "^engine\\.(cursor|push|request|wait)$")
    set_tests_properties(${name} PROPERTIES COST 50)
  endif()
endfunction()

# tests/LABEL/test_NAME.EXT -> LABEL.NAME
function(msg_test_name out label source)
  cmake_path(GET source STEM stem)
  string(REGEX REPLACE "^test_" "" stem ${stem})
  set(${out} ${label}.${stem} PARENT_SCOPE)
endfunction()

# A server for the test: that of the run, which comes and goes with it. Skipped where there is none.
function(msg_mongodb_properties name)
  set_property(TEST ${name} APPEND PROPERTY LABELS mongo)
  set_property(TEST ${name} APPEND PROPERTY ENVIRONMENT "MSG_MONGODB_FILE=${MSG_MONGODB_FILE}")
  set_tests_properties(${name} PROPERTIES FIXTURES_REQUIRED mongod SKIP_RETURN_CODE 77)
  if(name MATCHES "[._](outages|faults|races)|^mongo\\.(limits|run)$") # These keep several processes busy.
    set_tests_properties(${name} PROPERTIES PROCESSORS 3)
  endif()
  # The longest begin first, so that none is left to run alone at the end.
  if(name MATCHES "^(contract\\.|mongo\\.(outages|faults|races|ambiguous|migrate|layouts|registry|driver|.*_model))"
      OR name MATCHES "^mongo\\.(final_endings|security|edit_kill|outbox_kill)$")
    set_tests_properties(${name} PROPERTIES COST 100)
  else()
    set_tests_properties(${name} PROPERTIES COST 20)
  endif()
  set_property(GLOBAL APPEND PROPERTY MSG_MONGODB_TESTS ${name})
endfunction()

# Runs SCRIPT again as the test mongo.NAME, with the messages in MongoDB in the given layout.
# ARGS selects test cases; LABELS and ENVIRONMENT add to the defaults.
function(msg_add_rerun name layout script)
  cmake_parse_arguments(PARSE_ARGV 3 more "" "" "ARGS;ENVIRONMENT;LABELS")
  cmake_path(ABSOLUTE_PATH script)
  add_test(NAME mongo.${name} COMMAND ${MSG_PYTHON} ${script} ${more_ARGS})
  msg_test_properties(mongo.${name} script ${more_LABELS})
  msg_mongodb_properties(mongo.${name})
  set_property(TEST mongo.${name} APPEND PROPERTY ENVIRONMENT MSG_TEST_STORE=mongodb
    MSG_TEST_LAYOUT=${layout} ${more_ENVIRONMENT})
endfunction()

# tests/hosts/*/test_NAME.py on MongoDB: mongo.hosts_NAME, mongo.dual_NAME and mongo.multi_NAME.
function(msg_add_host_reruns script)
  string(REGEX REPLACE "^.*/test_(.*)\\.py$" "\\1" stem ${script})
  msg_file_labels(labels ${script})
  if(local-only IN_LIST labels)
    return()
  endif()
  list(TRANSFORM labels REPLACE slow-on-mongodb slow)
  # If no case is marked for MongoDB, the gate need not start the script there, except for the quick set.
  # A script that imports another one may inherit its marks.
  file(STRINGS ${script} marks REGEX "stores_differ|mongodb_only|^(from|import) test_" LIMIT_COUNT 1)
  if(NOT marks)
    list(APPEND labels repeat)
  endif()
  msg_add_rerun(hosts_${stem} standard ${script} LABELS ${labels} ENVIRONMENT MSG_TEST_RERUN=1)
  if(NOT one-layout IN_LIST labels)
    set(tier slow)
    if(stem MATCHES "_model$") # A model test takes minutes on each layout.
      list(APPEND tier soak)
    endif()
    msg_add_rerun(dual_${stem} dual ${script} LABELS ${tier})
    msg_add_rerun(multi_${stem} multi ${script} LABELS ${tier})
  endif()
endfunction()

# The tests of tests/mongo that depend on the layout. The longest are labelled soak.
function(msg_add_layout_reruns layout)
  msg_add_rerun(${layout}_groups ${layout} mongo/behavior/test_groups.py LABELS slow)
  msg_add_rerun(${layout}_like_local ${layout} mongo/behavior/test_like_local.py LABELS slow)
  msg_add_rerun(${layout}_edit_races ${layout} mongo/behavior/test_edit_races.py LABELS slow)
  msg_add_rerun(${layout}_edit_transactions ${layout} mongo/behavior/test_edit_transactions.py LABELS slow
    ARGS WithOutbox OutboxOff Races Chains)
  msg_add_rerun(${layout}_random_transactions ${layout} mongo/behavior/test_random_transactions.py LABELS slow)
  msg_add_rerun(${layout}_edit_kill ${layout} mongo/faults/test_edit_kill.py LABELS slow)
  msg_add_rerun(${layout}_event_copies ${layout} mongo/faults/test_event_copies.py LABELS slow)
  msg_add_rerun(${layout}_busy_subscribers ${layout} mongo/faults/test_busy_subscribers.py LABELS slow)
  msg_add_rerun(${layout}_lag ${layout} mongo/faults/test_lag.py LABELS slow)
  msg_add_rerun(${layout}_lifetimes ${layout} mongo/interop/test_lifetimes.py LABELS slow ARGS Rule Moves RunningJobs)
  msg_add_rerun(${layout}_races ${layout} mongo/interop/test_races.py LABELS slow soak)
  msg_add_rerun(${layout}_faults ${layout} mongo/faults/test_faults.py LABELS slow soak)
  msg_add_rerun(${layout}_outages ${layout} mongo/faults/test_outages.py LABELS slow soak)
endfunction()

# Last: the fixture, and the test that says what did not run for want of a server or of the adapter.
function(msg_add_mongodb_fixture)
  set(mongod ${MSG_PYTHON} ${CMAKE_CURRENT_SOURCE_DIR}/support/mongod.py)
  set(file none)
  if(MSG_HAVE_MONGODB)
    set(file ${MSG_MONGODB_FILE})
    add_test(NAME mongo.start COMMAND ${mongod} fixture-start ${file})
    add_test(NAME mongo.stop COMMAND ${mongod} fixture-stop ${file})
    msg_test_properties(mongo.start mongo)
    msg_test_properties(mongo.stop mongo)
    set_tests_properties(mongo.start PROPERTIES FIXTURES_SETUP mongod COST 1000)
    set_tests_properties(mongo.stop PROPERTIES FIXTURES_CLEANUP mongod)
  endif()
  get_property(tests GLOBAL PROPERTY MSG_MONGODB_TESTS)
  add_test(NAME mongo.available COMMAND ${mongod} available ${file} ${tests})
  msg_test_properties(mongo.available mongo)
  set_tests_properties(mongo.available PROPERTIES SKIP_RETURN_CODE 77)
  if(MSG_HAVE_MONGODB)
    set_tests_properties(mongo.available PROPERTIES FIXTURES_REQUIRED mongod)
  endif()
endfunction()

# Labels the tests that tests/quick.txt lists: `quick` if they run whole, else `partly-quick`.
function(msg_label_quick_tests)
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS quick.txt)
  file(READ quick.txt text)
  string(REGEX REPLACE "#[^\n]*|[\t\r]" " " text "${text}")
  string(REGEX MATCHALL "[^ \n][^\n]*" entries "${text}")
  list(FILTER entries EXCLUDE REGEX "^packages\\.")
  foreach(entry IN LISTS entries)
    string(REGEX MATCHALL "[^ ]+" classes "${entry}")
    list(POP_FRONT classes name)
    string(REPLACE "." "\\." pattern ${name})
    string(REPLACE "*" ".*" pattern ${pattern})
    string(REPLACE "hosts\\." "(hosts\\.|mongo\\.hosts_)" pattern ${pattern})
    get_property(tests DIRECTORY PROPERTY TESTS)
    list(FILTER tests INCLUDE REGEX "^${pattern}$")
    if(NOT tests AND (MSG_HAVE_MONGODB OR NOT name MATCHES mongo))
      message(FATAL_ERROR "tests/quick.txt lists '${name}', which is not a test. Correct that line.")
    endif()
    list(JOIN classes " " classes)
    foreach(test IN LISTS tests)
      get_test_property(${test} LABELS labels)
      if(labels MATCHES quick)
        message(FATAL_ERROR "Two lines of tests/quick.txt match the test ${test}. Keep one of them.")
      elseif(classes)
        set_property(TEST ${test} APPEND PROPERTY LABELS partly-quick)
        set_property(TEST ${test} APPEND PROPERTY ENVIRONMENT "MSG_QUICK_CLASSES=${classes}")
      elseif(NOT (slow IN_LIST labels AND name MATCHES "\\*"))
        set_property(TEST ${test} APPEND PROPERTY LABELS quick)
      endif()
    endforeach()
  endforeach()
  # Both parts must report it if their tests have no server.
  set_property(TEST mongo.available APPEND PROPERTY LABELS partly-quick)
endfunction()

# An executable under BUILD/DIR that may load msg.so, whose path is MSG_SO_PATH.
function(msg_add_program target dir)
  add_executable(${target} ${ARGN})
  msg_setup(${target})
  set_target_properties(${target} PROPERTIES RUNTIME_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/${dir})
  target_include_directories(${target} PRIVATE ${PROJECT_SOURCE_DIR}/tests)
  target_compile_definitions(${target} PRIVATE MSG_SO_PATH="$<TARGET_FILE:msg>")
  target_link_libraries(${target} PRIVATE PkgConfig::MSG_SQLITE ${CMAKE_DL_LIBS} m)
  add_dependencies(${target} msg)
endfunction()

# BUILD/tests/msg.so has the objects of the extension, and clocks that the Python tests control.
function(msg_add_test_build)
  set(common $<TARGET_OBJECTS:msg_common>)
  if(MSG_HAVE_MONGODB)
    # The estimate of the server's time would take a pause for a step of the wall clock. That file is
    # therefore compiled again, to read the real monotonic clock.
    set(server_clock src/store/mongo/client/clock.c)
    set(common $<FILTER:${common},EXCLUDE,${server_clock}> ${PROJECT_SOURCE_DIR}/${server_clock})
  endif()
  msg_add_extension(msg_test_build clock/shared_clock.c $<TARGET_OBJECTS:msg_loadable> ${common})
  target_compile_definitions(msg_test_build PRIVATE msg_clock_mono_ms=__real_msg_clock_mono_ms)
  foreach(name msg_clock_now_ms msg_clock_shifted msg_clock_mono_ms msg_clock_mono_us msg_gate_sleep
      pthread_cond_timedwait)
    target_link_options(msg_test_build PRIVATE -Wl,-wrap,${name}) # zig accepts only this spelling.
  endforeach()
endfunction()

# A test's own code is not worth optimizing, and the usual linker takes longer for a test than the compiler.
function(msg_build_quickly target)
  target_compile_options(${target} PRIVATE -O0)
  find_program(MSG_MOLD ld.mold)
  if(MSG_MOLD AND LINUX AND NOT CMAKE_CROSSCOMPILING)
    set_target_properties(${target} PROPERTIES LINKER_TYPE MOLD)
  endif()
endfunction()

# tests/support/*.c, linked to every C test.
function(msg_add_support)
  file(GLOB sources CONFIGURE_DEPENDS support/*.c)
  add_library(msg_test_support STATIC ${sources})
  msg_setup(msg_test_support)
  target_include_directories(msg_test_support PRIVATE ${PROJECT_SOURCE_DIR}/tests)
  target_compile_definitions(msg_test_support PRIVATE MSG_SO_PATH="$<TARGET_FILE:msg>")
  target_link_libraries(msg_test_support PUBLIC msg_core PkgConfig::CMOCKA)
  msg_build_quickly(msg_test_support)
  if(WIN32) # See support/windows_posix.h.
    set(headers ${CMAKE_CURRENT_BINARY_DIR}/include)
    foreach(header dlfcn.h regex.h sys/prctl.h sys/resource.h sys/syscall.h sys/wait.h)
      file(CONFIGURE OUTPUT ${headers}/${header} CONTENT "")
    endforeach()
    target_include_directories(msg_test_support PUBLIC ${headers})
    target_compile_options(msg_test_support PUBLIC -include support/windows_posix.h)
    target_link_libraries(msg_test_support PUBLIC winpthread)
  endif()
endfunction()

# A file test_NAME.c, .py or .sh below tests/LABEL is the test LABEL.NAME. It needs MongoDB if
# LABEL or NAME begins with "mongo", and is left out of a build without that adapter.
function(msg_add_test label source)
  msg_test_name(name ${label} ${source})
  msg_file_labels(labels ${source})
  string(REGEX MATCH "^mongo|\\.mongo" needs_mongodb ${name})
  if(needs_mongodb AND NOT MSG_HAVE_MONGODB)
    set_property(GLOBAL APPEND PROPERTY MSG_MONGODB_TESTS ${name})
    return()
  endif()
  if(source MATCHES "\\.c$")
    string(REPLACE . _ command test_${name})
    msg_add_program(${command} tests/${label} ${source})
    target_link_libraries(${command} PRIVATE msg_test_support)
    msg_build_quickly(${command})
  elseif(source MATCHES "\\.py$")
    set(command ${MSG_PYTHON} ${source})
    list(APPEND labels script)
  else()
    set(command ${MSG_BASH} ${source})
    list(APPEND labels script)
  endif()
  add_test(NAME ${name} COMMAND ${command})
  msg_test_properties(${name} ${label} ${labels})
  if(needs_mongodb)
    msg_mongodb_properties(${name})
  elseif(label STREQUAL hosts) # The gate skips a script whose cases are all costly.
    set_tests_properties(${name} PROPERTIES SKIP_RETURN_CODE 77)
  endif()
endfunction()

# tests/fuzz/fuzz_NAME.c: BUILD/fuzz/fuzz_NAME; seeds, if any, are in tests/fuzz/corpus/NAME.
function(msg_add_fuzzers)
  file(GLOB fuzzers CONFIGURE_DEPENDS fuzz/fuzz_*.c)
  if(NOT MSG_HAVE_MONGODB)
    list(FILTER fuzzers EXCLUDE REGEX "/fuzz_bson")
  endif()
  foreach(fuzzer IN LISTS fuzzers)
    cmake_path(GET fuzzer STEM stem)
    add_executable(${stem} ${fuzzer})
    msg_setup(${stem})
    set_target_properties(${stem} PROPERTIES RUNTIME_OUTPUT_DIRECTORY ${PROJECT_BINARY_DIR}/fuzz)
    target_include_directories(${stem} PRIVATE ${PROJECT_SOURCE_DIR}/tests)
    target_link_libraries(${stem} PRIVATE msg_core)
    target_link_options(${stem} PRIVATE -fsanitize=fuzzer)
  endforeach()
endfunction()
