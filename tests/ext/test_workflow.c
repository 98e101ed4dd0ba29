/* The scenario of support/workflow.h on the local store. The test mongo.threads has the others. */
#include "support/cmocka_compat.h"

#include "support/workflow.h"

static void on_the_local_store(void **state) {
  (void)state;
  workflow_run("local", "standard");
}

int main(void) {
  const struct CMUnitTest tests[] = {cmocka_unit_test(on_the_local_store)};
  return cmocka_run_group_tests(tests, NULL, NULL);
}
