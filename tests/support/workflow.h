/* workflow.h - one scenario with history, sets, keys, lapsed leases and time zones for any store.
 * The scripts test these features in depth, but only C tests run under the sanitizers. */
#ifndef MSG_TESTS_WORKFLOW_H
#define MSG_TESTS_WORKFLOW_H

/** Runs the scenario by SQL from several threads. `target` must have an empty queue. */
void workflow_run(const char *target, const char *layout);

#endif
