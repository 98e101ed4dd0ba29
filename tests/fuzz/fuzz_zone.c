/* A zone file is refused, or its offsets are in range and its ticks advance without a gap. */
#include "base/mem.h"
#include "fuzz/bytes.h"
#include "model/cron.h"
#include "model/options.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_at(const msg_zone *zone, int64_t at_ms) {
  static const char *const SCHEDULES[] = {"30 2 * * *", "*/20 * * * *"};
  int64_t until_ms, again_ms, offset_ms = msg_zone_offset_ms(zone, at_ms, &until_ms);
  must(until_ms > at_ms && llabs(offset_ms) <= MSG_ZONE_OFFSET_MAX_MS);
  if (until_ms < MSG_TIME_MAX_MS)
    must(msg_zone_offset_ms(zone, until_ms - 1, &again_ms) == offset_ms && again_ms == until_ms);
  for (size_t i = 0; i < sizeof SCHEDULES / sizeof SCHEDULES[0]; i++) {
    msg_cron cron;
    must(msg_cron_parse(SCHEDULES[i], &cron, NULL) == MSG_OK);
    int64_t next_ms = msg_cron_next(&cron, zone, 0, at_ms);
    must(next_ms > at_ms);
    if (next_ms == MSG_NEVER)
      must(at_ms > MSG_TIME_MAX_MS - 4 * MSG_ZONE_OFFSET_MAX_MS);
    else
      must(msg_cron_next(&cron, zone, 0, next_ms - 1) == next_ms);
  }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
  msg_zone *zone = NULL;
  int rc = msg_zone_parse(data, size, &zone);
  must(rc == MSG_OK ? zone != NULL : rc == MSG_INVALID && !zone);
  if (rc != MSG_OK)
    return 0;
  int64_t change_ms = 0;
  for (int i = 0; i < 8 && change_ms < MSG_TIME_MAX_MS; i++) {
    check_at(zone, change_ms > 0 ? change_ms - 1 : 0);
    check_at(zone, change_ms);
    msg_zone_offset_ms(zone, change_ms, &change_ms);
  }
  check_at(zone, MSG_TIME_MAX_MS - 1);
  msg_free(zone);
  return 0;
}
