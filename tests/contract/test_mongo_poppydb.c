/* Runs the contract on MongoDB, but with the commands and without the transactions of a PoppyDB. */
/* test-labels: slow */
#define POPPYDB
#include "contract/test_mongo.c"
