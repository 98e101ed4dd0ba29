#include "store/mongo/format/uri.h"

#include <string.h>

#include "base/str.h"

char *msg_mongo_uri_pool_key(const char *text, const mongoc_uri_t *uri) {
  msg_str key = MSG_STR_INIT;
  const char *path = strchr(strstr(text, "://") + 3, '/');
  /* With an '@' further on, the slash may belong to the credentials. */
  if (!path || strchr(path, '@')) {
    msg_str_append(&key, text);
  } else {
    const char *source = mongoc_uri_get_username(uri) ? mongoc_uri_get_auth_source(uri) : NULL;
    msg_str_appendf(&key, "%.*s/%s%s", (int)(path - text), text, source ? source : "",
                    path + strcspn(path, "?"));
  }
  return msg_str_take(&key);
}

static bool is_among(const char *name, const char *const *names) {
  while (*names && bson_strcasecmp(name, *names) != 0)
    names++;
  return *names != NULL;
}

static bool is_known(const char *name) {
  /* libmongoc parses these options specially and assigns them no type. */
  static const char *const UNTYPED[] = {"authMechanism",
                                        "authMechanismProperties",
                                        "authSource",
                                        "compressors",
                                        "gssapiServiceName",
                                        "readConcernLevel",
                                        "readPreferenceTags",
                                        "w",
                                        NULL};
  return mongoc_uri_option_is_int32(name) || mongoc_uri_option_is_int64(name) ||
         mongoc_uri_option_is_bool(name) || mongoc_uri_option_is_utf8(name) ||
         is_among(name, UNTYPED);
}

char *msg_mongo_uri_unknown_options(const char *text) {
  static const char *const SECRETS[] = {"authMechanismProperties", "tlsCertificateKeyFilePassword",
                                        "sslClientCertificateKeyPassword", NULL};
  msg_str names = MSG_STR_INIT;
  const char *path = strchr(strstr(text, "://") + 3, '/');
  bool after_secret = false;
  int position = 1;
  for (const char *at = path ? strchr(path, '?') : NULL; at; at = strchr(at + 1, '&'), position++) {
    char *name = bson_strndup(at + 1, strcspn(at + 1, "=&"));
    if (is_known(name))
      after_secret = is_among(name, SECRETS);
    else if (name[0] && (after_secret || strchr(at, '@')))
      msg_str_appendf(&names, "%soption %d", names.n ? ", " : "", position);
    else if (name[0])
      msg_str_appendf(&names, "%s%s", names.n ? ", " : "", msg_show(name).s);
    bson_free(name);
  }
  return msg_str_take(&names);
}
