/* MongoDB as if it computed nothing, like PoppyDB: store/mongo/client/plain.h. */
/* test-labels: slow */
#define PLAIN
#include "contract/test_mongo.c"
