/* Runs the contract on MongoDB, but with the commands and without the transactions of a PoppyDB. */
/* test-labels: slow */
#define POPPYDB
/* NOLINTNEXTLINE(bugprone-suspicious-include): the suite is the same, as for the other layouts. */
#include "contract/test_mongo.c"
