/* serve.h - one wait for requests of every kind: jobs, broadcasts and direct messages. */
#ifndef MSG_ENGINE_WORKER_SERVE_H
#define MSG_ENGINE_WORKER_SERVE_H

#include "engine/node/node.h"

/** As msg_node_claim, but msg_node_await may put up to `broadcasts` into the empty *out instead.
 *  A caller alternates `jobs_first`, so that neither kind starves the other. Answers to the node
 *  are left in the store: call msg_node_forget at the end, so that awaits look for them again. */
int msg_serve_receive(msg_node *node, msg_call *call, const char *pattern, size_t count,
                      size_t broadcasts, int64_t lease_ms, int64_t wait_ms,
                      const msg_claim_options *options, bool jobs_first, msg_list *out,
                      msg_err *err);

#endif
