/* request.h - asking and waiting for answers, for msg_call and both forms of msg_request. */
#ifndef MSG_EXT_FUNCTIONS_REQUEST_H
#define MSG_EXT_FUNCTIONS_REQUEST_H

#include "ext/transaction/calls.h"

/** Send options->m through `o`, and append up to `wanted` answers. An exclusive request becomes a
 *  call. Errors: MSG_TIMEOUT if no answer came. */
int msg_request_ask(msg_connection *c, msg_opened *o, msg_options *options, int64_t timeout_ms,
                    size_t wanted, msg_list *answers, msg_err *err);
/** Send options->m, which is a call, and append its answer. Errors: MSG_NO_ANSWER. */
int msg_request_call(msg_connection *c, msg_opened *o, msg_options *options, msg_list *answers,
                     msg_err *err);
/** Make the answer's value the function's result. Errors: MSG_REMOTE if it reports a failure. */
int msg_result_answer(sqlite3_context *ctx, const msg_message *answer, msg_err *err);

#endif
