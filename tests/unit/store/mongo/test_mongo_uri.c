/* A connection string is refused if libmongoc would ignore a part of it. */
#include "store/mongo/open.h"

#include <string.h>

#include "support/cmocka_compat.h"

static void assert_accepted(const char *uri) {
  char key[MSG_MONGO_KEY_MAX];
  msg_err err = MSG_ERR_INIT;
  if (msg_mongo_identify(uri, key, &err) != MSG_OK)
    fail_msg("%s: %s", uri, err.text);
}

/* Every part of a password in these tests contains "XX". */
static void assert_refused(const char *uri, const char *expected) {
  char key[MSG_MONGO_KEY_MAX];
  msg_err err = MSG_ERR_INIT;
  if (msg_mongo_identify(uri, key, &err) != MSG_INVALID || !strstr(err.text, expected) ||
      strstr(err.text, "XX"))
    fail_msg("%s: %s", uri, err.text);
}

static void the_strings_of_providers_and_other_drivers_are_accepted(void **state) {
  (void)state;
  assert_accepted("mongodb://h/a?");
  assert_accepted("mongodb://h/a?TLS=true&w=1&replicaSet=r&wTimeoutMS=1&");
  assert_accepted(
      "mongodb+srv://u:p@c.x.mongodb.net/a?retryWrites=true&w=majority&appName=Cluster0");
  assert_accepted("mongodb://u:p@h,g/a?ssl=true&replicaSet=atlas-1-shard-0&authSource=admin");
  assert_accepted(
      "mongodb+srv://c.x.mongodb.net/"
      "a?authSource=%24external&authMechanism=MONGODB-X509&tlsCertificateKeyFile=/k.pem");
  assert_accepted("mongodb://h/"
                  "a?readPreference=secondary&readPreferenceTags=nodeType:ANALYTICS&"
                  "readConcernLevel=local&compressors=zlib");
  assert_accepted("mongodb://u:p==@h/a?ssl=true&maxIdleTimeMS=120000&appName=@account@");
  assert_accepted("mongodb://h/"
                  "a?uuidRepresentation=standard&maxConnecting=2&timeoutMS=5000&minPoolSize=1&"
                  "maxLifeTimeMS=1&serverMonitoringMode=poll&waitQueueMultiple=2");
  assert_accepted("mongodb://h/a%3Db?appName=x%3Dy&tlsCertificateKeyFilePassword=p==");
}

static void unknown_options_are_refused(void **state) {
  (void)state;
  assert_refused("mongodb://u:XX@h/a?w=1&tsl=true", "option 'tsl' is not supported");
  assert_refused("mongodb://h/a?w=1&amp;tls=true", "option 'amp;tls' is not supported");
  assert_refused("mongodb://h/a?proxyHost=p", "option 'proxyHost' is not supported");
  assert_refused("mongodb://h/a?tlsCRLFile=f", "option 'tlsCRLFile' is not supported");
  assert_refused("mongodb://h/a?password=XX", "option 'password' is not supported");
  assert_refused("mongodb://h/a?%74ls=true", "option number 1 is not supported");
  assert_refused("mongodb://h/a?=true", "option number 1 is not supported");
}

static void values_that_would_be_dropped_are_refused(void **state) {
  (void)state;
  assert_refused("mongodb://h/a?tls=ture", "ture");
  assert_refused("mongodb://h/a?tls=", "option 'tls' has no value");
  assert_refused("mongodb://h/a?maxPoolSize=&w=1", "option 'maxPoolSize' has no value");
  assert_refused("mongodb://h/a?w=majority;tls=true", "option 'w' has a second '='");
  assert_refused("mongodb://h/a?appName=Cluster0?tls=true", "option 'appName' has a second '='");
  assert_refused("mongodb://h/a?timeoutMS=1,tls=true", "option 'timeoutMS' has a second '='");
  assert_refused("mongodb://h/a&tls=true", "begin the options with '?'");
}

static void no_part_of_a_password_is_shown(void **state) {
  (void)state;
  assert_refused("mongodb://h/a?tlsCertificateKeyFilePassword=XX&XX=XX", "option number 2 is not");
  assert_refused("mongodb://h/a?tlsCertificateKeyFilePassword=XX&XX", "option number 2 has no '='");
  assert_refused("mongodb://h/a?tlsCertificateKeyFilePassword=XX&w=1&XX=1", "option number 3");
  assert_refused("mongodb://h/a?tlsCertificateKeyFilePassword:XX==", "option number 1");
  assert_refused("mongodb://u:12/XX?XX=XX@h/a", "percent-encode the password");
}

int main(void) {
  const struct CMUnitTest tests[] = {
      cmocka_unit_test(the_strings_of_providers_and_other_drivers_are_accepted),
      cmocka_unit_test(unknown_options_are_refused),
      cmocka_unit_test(values_that_would_be_dropped_are_refused),
      cmocka_unit_test(no_part_of_a_password_is_shown)};
  return cmocka_run_group_tests(tests, NULL, NULL);
}
