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

/* A string that is shared with other drivers may have these options, which some or all versions of
 * libmongoc ignore. None of them affects security or routing. */
static bool is_harmless(const char *name) {
  static const char *const HARMLESS[] = {"enableOverloadRetargeting",
                                         "maxAdaptiveRetries",
                                         "maxConnecting",
                                         "maxIdleTimeMS",
                                         "maxLifeTimeMS",
                                         "minPoolSize",
                                         "serverMonitoringMode",
                                         "timeoutMS",
                                         "uuidRepresentation",
                                         "waitQueueMultiple",
                                         NULL};
  return is_among(name, HARMLESS);
}

static bool is_secret(const char *name) {
  static const char *const SECRETS[] = {"authMechanismProperties", "tlsCertificateKeyFilePassword",
                                        "sslClientCertificateKeyPassword", NULL};
  return is_among(name, SECRETS);
}

/* Returns what is wrong with an option, or NULL. `value` is NULL if the option has no '='. */
static const char *fault_of(const char *name, const char *value) {
  if (!value)
    return "has no '=': write name=value";
  if (!is_known(name) && !is_harmless(name))
    return "is not supported and would be ignored: correct or remove it";
  if (!value[0] && (mongoc_uri_option_is_bool(name) || mongoc_uri_option_is_int32(name)))
    return "has no value and would be ignored: give it a value or remove it";
  if (strchr(value, '=') && !is_secret(name))
    return "has a second '=': separate options with '&', and write %3D for an '=' in a value";
  return NULL;
}

/* Other characters suggest a mistyped '=', after which a password may follow. */
static bool is_plain_name(const char *name) {
  return name[0] &&
         !name[strspn(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._;")];
}

static int check_each_option(const char *query, msg_err *err) {
  bool follows_secret = false;
  int rc = MSG_OK, position = 1;
  for (const char *at = query; rc == MSG_OK && at && at[1]; at = strchr(at + 1, '&'), position++) {
    char *name = bson_strndup(at + 1, strcspn(at + 1, "&")), *value = strchr(name, '=');
    if (value)
      *value++ = '\0';
    const char *fault = fault_of(name, value);
    /* A password with an unescaped '&' or '?' is cut into pieces that look like options. */
    const bool may_show = value && is_plain_name(name) && !follows_secret && !strchr(at, '@');
    if (fault && may_show)
      rc = msg_err_set(err, MSG_INVALID, "target 'mongodb': the connection string's option '%s' %s",
                       msg_show(name).s, fault);
    else if (fault)
      rc = msg_err_set(err, MSG_INVALID,
                       "target 'mongodb': the connection string's option number %d %s; if it is "
                       "part of a password, percent-encode the password",
                       position, fault);
    follows_secret = follows_secret || is_secret(name);
    bson_free(name);
  }
  return rc;
}

int msg_mongo_uri_check_options(const char *text, msg_err *err) {
  const char *scheme_end = strstr(text, "://");
  const char *path = scheme_end ? strchr(scheme_end + 3, '/') : NULL;
  if (!path)
    return MSG_OK;
  const size_t length = strcspn(path, "?");
  /* Before an '@', the slash and the '=' may belong to a password. */
  if (memchr(path, '=', length) && !memchr(path, '@', length))
    return msg_err_set(err, MSG_INVALID,
                       "target 'mongodb': the connection string's database name contains '=': "
                       "begin the options with '?', and write %%3D for an '=' in the name");
  return check_each_option(strchr(path, '?'), err);
}
