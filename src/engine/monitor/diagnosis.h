/* diagnosis.h - says why the jobs of a topic wait, and what to do about it. */
#ifndef MSG_ENGINE_MONITOR_DIAGNOSIS_H
#define MSG_ENGINE_MONITOR_DIAGNOSIS_H

#include "store/store.h"

#define MSG_JAVA_IGNORES_PAUSE "Java nodes ignore a pause, and go on running its jobs"

typedef struct msg_diagnosis {
  const char *topic, *cause;
  const char *explanation; /* This is one sentence with its full stop. */
  const char *advice;      /* It may end with an SQL statement. It is NULL if no action is due. */
  bool stalled;            /* Its jobs will not run until somebody acts, so it is a warning. */
} msg_diagnosis;

/* Receives a borrowed diagnosis. A non-zero return stops the listing. */
typedef int (*msg_diagnosis_fn)(void *arg, const msg_diagnosis *diagnosis);

/** Diagnose each topic that has a backlog (evidence.h), or only `topic` unless that is NULL. */
int msg_diagnose(msg_session *session, const char *topic, msg_diagnosis_fn fn, void *arg,
                 msg_err *err);
/** Append the advice for a topic that the policy of this name pauses. */
void msg_advise_resuming(msg_str *advice, const char *policy);

#endif
