/* The conversion between JSON and BSON. Each input is tried as JSON text, as the elements of a BSON
 * document, and as the bits of a double. SQLite and libbson judge the results. */
#include <math.h>
#include <sqlite3.h>

#include "base/real.h"
#include "fuzz/bytes.h"
#include "model/topic.h"
#include "store/mongo/format/document.h"
#include "store/mongo/format/document_json.h"
#include "store/mongo/format/document_types.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void must_be_json(const msg_str *text) {
  static sqlite3 *db;
  static sqlite3_stmt *valid;
  if (!db) {
    must(sqlite3_open(":memory:", &db) == SQLITE_OK);
    must(sqlite3_prepare_v2(db, "SELECT json_valid(?1)", -1, &valid, NULL) == SQLITE_OK);
  }
  must(msg_utf8_valid(text->s, text->n));
  sqlite3_bind_text(valid, 1, text->s, (int)text->n, SQLITE_TRANSIENT);
  must(sqlite3_step(valid) == SQLITE_ROW && sqlite3_column_int(valid, 0));
  sqlite3_reset(valid);
}

/* Accepted JSON becomes BSON that the driver inserts, and another round trip changes nothing. */
static void check_json(const uint8_t *data, size_t size) {
  msg_str text = MSG_STR_INIT, back = MSG_STR_INIT;
  bson_t first = BSON_INITIALIZER, second = BSON_INITIALIZER;
  bson_iter_t it;
  msg_err err = MSG_ERR_INIT;
  msg_str_appendn(&text, data, size);
  int rc = msg_mongo_json_append(&first, "v", text.s, NULL, &err);
  if (rc == MSG_OK) {
    must(bson_validate(
        &first, BSON_VALIDATE_UTF8 | BSON_VALIDATE_UTF8_ALLOW_NULL | BSON_VALIDATE_EMPTY_KEYS,
        NULL));
    must(bson_iter_init_find(&it, &first, "v"));
    msg_mongo_json_value(&back, &it);
    must_be_json(&back);
    must(msg_mongo_json_append(&second, "v", back.s, NULL, NULL) == MSG_OK);
    must(bson_equal(&first, &second));
  } else {
    must(rc == MSG_INVALID && err.text[0]);
  }
  bson_destroy(&first);
  bson_destroy(&second);
  msg_str_clear(&text);
  msg_str_clear(&back);
}

/* Every BSON value reads as JSON, and every document with an ObjectId reads as a message. */
static void check_bson(const uint8_t *data, size_t size) {
  static const char ID[] = "\x07_id\0twelve bytes";
  uint32_t length = BSON_UINT32_TO_LE((uint32_t)(sizeof length + sizeof ID + size));
  msg_str raw = MSG_STR_INIT;
  bson_t doc;
  bson_iter_t it;
  msg_message m;
  msg_str_appendn(&raw, &length, sizeof length);
  msg_str_appendn(&raw, ID, sizeof ID - 1);
  msg_str_appendn(&raw, data, size);
  must(bson_init_static(&doc, (const uint8_t *)raw.s, raw.n + 1) && bson_iter_init(&it, &doc));
  while (bson_iter_next(&it)) {
    msg_str text = MSG_STR_INIT;
    msg_mongo_json_value(&text, &it);
    must_be_json(&text);
    msg_str_clear(&text);
  }
  must(msg_mongo_message(&doc, 0, false, &m, NULL) == MSG_OK);
  msg_message_clear(&m);
  msg_str_clear(&raw);
}

static void check_real(const uint8_t *data, size_t size) {
  bytes b = {data, size};
  double sent;
  bytes_take(&b, &sent, sizeof sent);
  double got = msg_real_parse(msg_real_format(sent).s, NULL);
  must(isnan(sent) || (got == sent && !signbit(got) == !signbit(sent)));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
  check_json(data, size);
  check_bson(data, size);
  check_real(data, size);
  return 0;
}
