#include "store/mongo/eval/plain_order.h"

#define CMP(a, b) ((a) < (b) ? -1 : (a) > (b))

int msg_mongo_rank(const bson_iter_t *it) {
  switch (it ? bson_iter_type(it) : BSON_TYPE_EOD) {
  case BSON_TYPE_EOD:
  case BSON_TYPE_UNDEFINED: return 0;
  case BSON_TYPE_NULL: return 1;
  case BSON_TYPE_INT32:
  case BSON_TYPE_INT64:
  case BSON_TYPE_DOUBLE:
  case BSON_TYPE_DECIMAL128: return 2;
  case BSON_TYPE_UTF8:
  case BSON_TYPE_SYMBOL: return 3;
  case BSON_TYPE_DOCUMENT: return 4;
  case BSON_TYPE_ARRAY: return 5;
  case BSON_TYPE_BINARY: return 6;
  case BSON_TYPE_OID: return 7;
  case BSON_TYPE_BOOL: return 8;
  case BSON_TYPE_DATE_TIME: return 9;
  case BSON_TYPE_TIMESTAMP: return 10;
  default: return 11;
  }
}

static int by_bytes(const void *a, size_t an, const void *b, size_t bn) {
  int c = memcmp(a, b, an < bn ? an : bn);
  return c ? c : CMP(an, bn);
}

static int by_number(const bson_iter_t *a, const bson_iter_t *b) {
  if (BSON_ITER_HOLDS_DOUBLE(a) || BSON_ITER_HOLDS_DOUBLE(b))
    return CMP(bson_iter_as_double(a), bson_iter_as_double(b));
  return CMP(bson_iter_as_int64(a), bson_iter_as_int64(b));
}

static int by_text(const bson_iter_t *a, const bson_iter_t *b) {
  uint32_t an, bn;
  const char *at = bson_iter_utf8(a, &an), *bt = bson_iter_utf8(b, &bn);
  return by_bytes(at, an, bt, bn);
}

static int by_binary(const bson_iter_t *a, const bson_iter_t *b) {
  bson_subtype_t as, bs;
  uint32_t an, bn;
  const uint8_t *at, *bt;
  bson_iter_binary(a, &as, &an, &at);
  bson_iter_binary(b, &bs, &bn, &bt);
  return an != bn ? CMP(an, bn) : as != bs ? CMP(as, bs) : by_bytes(at, an, bt, bn);
}

/* Field by field: rank, then name, then value. */
static int by_fields(const bson_iter_t *a, const bson_iter_t *b, bool named) {
  bson_iter_t at, bt;
  bson_iter_recurse(a, &at);
  bson_iter_recurse(b, &bt);
  for (;;) {
    bool more_a = bson_iter_next(&at), more_b = bson_iter_next(&bt);
    if (!more_a || !more_b)
      return CMP(more_a, more_b);
    int c = named ? CMP(msg_mongo_rank(&at), msg_mongo_rank(&bt)) : 0;
    if (c == 0 && named)
      c = strcmp(bson_iter_key(&at), bson_iter_key(&bt));
    if (c == 0)
      c = msg_mongo_order(&at, &bt);
    if (c)
      return c;
  }
}

int msg_mongo_order(const bson_iter_t *a, const bson_iter_t *b) {
  int rank = msg_mongo_rank(a), other = msg_mongo_rank(b);
  if (rank != other)
    return CMP(rank, other);
  switch (rank) {
  case 2: return by_number(a, b);
  case 3: return by_text(a, b);
  case 4: return by_fields(a, b, true);
  case 5: return by_fields(a, b, false);
  case 6: return by_binary(a, b);
  case 7: return bson_oid_compare(bson_iter_oid(a), bson_iter_oid(b));
  case 8: return CMP(bson_iter_bool(a), bson_iter_bool(b));
  case 9: return CMP(bson_iter_date_time(a), bson_iter_date_time(b));
  default: return 0;
  }
}
