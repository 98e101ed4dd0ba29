/* system.h - what each system provides for the portable files of src/base. */
#ifndef MSG_BASE_PLATFORM_SYSTEM_H
#define MSG_BASE_PLATFORM_SYSTEM_H

#include <stdint.h>

#include "base/process.h"

/** Write two names without a colon, or "-" for one that is unknown. Processes that agree on both
 *  see the same process ids and start times. */
void msg_system_pid_scope(char boot[40], char ns[24]);
/** Look up a process. If it is MSG_ALIVE, *start is its start time in any unit. */
enum msg_liveness msg_system_process(int pid, uint64_t *start);
/** Tell whether msg_system_process shows this process the same process ids and start times as it
 *  shows the others of its scope. If not, only msg_process_exists can be trusted. */
bool msg_system_process_is_reliable(void);
/** Write the names of this machine and this program, if they are known, into zeroed buffers. */
void msg_system_names(char host[256], char program[256]);
/** Fill `out` with at most 256 random bytes. Returns false if the system gives none. */
bool msg_system_random(void *out, unsigned n);

#endif
