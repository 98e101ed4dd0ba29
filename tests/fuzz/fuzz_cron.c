/* A schedule is either refused with a reason, or its ticks advance and none is skipped. */
#include "fuzz/bytes.h"
#include "model/cron.h"
#include "model/options.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
  bytes b = {data, size};
  int64_t after_ms = bytes_u8(&b) * (MSG_TIME_MAX_MS / UINT8_MAX);
  char *text = calloc(1, b.n + 1);
  must(text != NULL);
  memcpy(text, b.at, b.n);
  msg_cron cron;
  msg_err err = MSG_ERR_INIT;
  if (msg_cron_parse(text, &cron, &err) == MSG_OK) {
    must(!strchr(text, '\n')); /* A stored schedule keeps the text on one line. */
    must(cron.zone[0] != '/' && !strstr(cron.zone, ".."));
    int64_t next_ms = msg_cron_next(&cron, NULL, 0, after_ms);
    must(next_ms > after_ms);
    if (next_ms == MSG_NEVER)
      must(after_ms > MSG_TIME_MAX_MS - MSG_DURATION_MAX_MS);
    else
      must(msg_cron_next(&cron, NULL, 0, after_ms + (next_ms - after_ms) / 2) == next_ms);
  } else {
    must(err.rc == MSG_INVALID && err.text[0]);
  }
  free(text);
  return 0;
}
