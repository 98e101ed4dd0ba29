/* topic.h - topic names and listen patterns. */
#ifndef MSG_MODEL_TOPIC_H
#define MSG_MODEL_TOPIC_H

#include <stddef.h>

#include "base/err.h"
#include "base/texts.h"
#include "model/regex.h"

#define MSG_TOPIC_MAX   255 /* bytes */
#define MSG_NODE_MAX    128 /* bytes of a sender id */
#define MSG_KEY_MAX     512 /* bytes of a de-duplication key or group */
#define MSG_QUEUE_MAX   64
#define MSG_PATTERN_MAX 512 /* bytes, slashes included */

/* By which Java nodes ask each other what they listen to: each listens to it by itself. */
#define MSG_TOPIC_STATUS "morphium.status_info"

/** MSG_OK, or MSG_INVALID: empty, too long, not UTF-8, a control character, a GLOB character
 *  (* ? [), or between slashes, which a listen would read as a regular expression.
 *  Text names the topic and the cure. */
int msg_topic_check(const char *topic, msg_err *err);
/** Sender ids: 1..128 bytes of UTF-8 without control characters; no leading '_', no "__" (Morphium
 *  cannot fold those), not "self" in any case, no leading '~' (marks of the stores' own). */
int msg_node_name_check(const char *name, msg_err *err);
/** Queue names: 1..64 bytes, letters, digits, '_', '-', '.'; first a letter or digit. */
int msg_queue_check(const char *queue, msg_err *err);
/** Keys and groups (`what` names which): 1..512 bytes of UTF-8. */
int msg_key_check(const char *what, const char *key, msg_err *err);
/** Any other name (`what` names which): 1..max bytes of UTF-8 without control characters. */
int msg_name_check(const char *what, const char *name, size_t max, msg_err *err);
/** True when s[0..n) is well-formed UTF-8 without NUL. */
bool msg_utf8_valid(const char *s, size_t n);

/** SQLite's GLOB, given by ext/ at load: 0 means match. Before that no GLOB pattern matches. */
void msg_pattern_set_glob(int (*glob)(const char *pattern, const char *text));
/** Set where a pattern reports the first topic that exceeds its match limit. Call it at load. */
void msg_pattern_set_warn(void (*warn)(const char *text));

enum msg_pattern_kind { MSG_PATTERN_EXACT, MSG_PATTERN_GLOB, MSG_PATTERN_REGEX };

typedef struct msg_pattern msg_pattern; /* immutable, shareable between threads */

/** Compile: exact name, GLOB if it has * ? or [, regular expression if between slashes (matches
 *  anywhere unless anchored).
 *  Owns:   on OK *out is the caller's (msg_pattern_free).
 *  Errors: MSG_INVALID: bad name, a '[' never closed, a bad regular expression; MSG_NOMEM. */
int msg_pattern_new(const char *text, msg_pattern **out, msg_err *err);
/** Compile the option `match`: a regular expression without slashes. Escaped letters that have no
 *  meaning are refused. */
int msg_pattern_new_regex(const char *regex, msg_pattern **out, msg_err *err);
/** Search the n bytes of a value for a match of the regular expression. */
enum msg_regex_result msg_pattern_search(const msg_pattern *p, const char *text, size_t n);
/** Make the pattern match the topics that exceed its match limit, which it otherwise does not.
 *  A pause needs this, so that no claim takes a paused topic. Call it before sharing `p`. */
void msg_pattern_include_undecided(msg_pattern *p);
/** An exact pattern for a stored topic, which may contain GLOB characters. Errors: MSG_NOMEM. */
int msg_pattern_new_exact(const char *topic, msg_pattern **out);
/** A pattern without a text, only for msg_pattern_match, which asks `test`. NULL: out of memory. */
msg_pattern *msg_pattern_new_predicate(bool (*test)(void *arg, const char *topic), void *arg);
/** Adds a reference, which msg_pattern_free gives back. */
msg_pattern *msg_pattern_ref(const msg_pattern *p);
void msg_pattern_free(msg_pattern *p);
const char *msg_pattern_text(const msg_pattern *p);
enum msg_pattern_kind msg_pattern_kind_of(const msg_pattern *p);
/** How many bytes of its text every topic that matches begins with; of a regular expression
 *  none. */
size_t msg_pattern_prefix(const msg_pattern *p);
/** Add the pattern's *cover*: names, and prefixes that end with '*'. Every topic that the pattern
 *  matches is one of the names or begins with one of the prefixes. Errors: MSG_NOMEM. */
int msg_pattern_cover(const msg_pattern *p, msg_texts *cover);
/** Thread: any, any number at once. */
bool msg_pattern_match(const msg_pattern *p, const char *topic);
/** Compile a pattern for one match. A pattern that cannot be compiled matches only its own text. */
bool msg_pattern_match_text(const char *pattern, const char *topic);

/* The topics of Morphium's cache notices. */
#define MSG_CACHE_TYPE_TOPIC   "cacheSyncType"
#define MSG_CACHE_RECORD_TOPIC "cacheSyncRecord"
bool msg_topic_is_cache_notice(const char *topic);

#endif
