/* process.h - who this process is, and whether another one still runs. */
#ifndef MSG_BASE_PROCESS_H
#define MSG_BASE_PROCESS_H

#include "base/err.h"

#define MSG_PROCESS_ID_MAX 96

/** Identity of this process: "<boot id>:<pid namespace>:<pid>:<start time>". Static, fixed at first
 *  call, new after fork. Source: /proc/sys/kernel/random/boot_id, /proc/self/ns/pid, getpid(),
 *  /proc/<pid>/stat field 22. Where /proc is missing, boot and namespace are "-" and start is 0;
 *  where it shows another pid namespace, or a time namespace shifts its times, start is 0. Other
 *  systems put their own values into the four parts (platform/system.h). ":supervised" follows if
 *  the variable MSG_SUPERVISED_PID names this process. Thread: any. */
const char *msg_process_self(void);

enum msg_liveness { MSG_ALIVE, MSG_DEAD, MSG_UNKNOWN };

/** Is the process behind an identity running? MSG_UNKNOWN when boot id or pid namespace differ from
 *  ours, or the text is malformed: then only the lease counts. It is also MSG_UNKNOWN if the pid
 *  exists but its start time cannot be compared, as under hidepid. A zombie is dead, unless it is
 *  supervised: its parent then settles its jobs before it waits for it.
 *  Thread: any. Blocks: one /proc read, and two more unless the process is alive. */
enum msg_liveness msg_process_liveness(const char *identity);
/** Tells whether this pid namespace has a process with that number. */
bool msg_process_exists(int pid);

/** Host name (1..64 bytes: lower case, every byte outside [a-z0-9-.] becomes '-'), program name
 *  likewise (1..32 bytes, so that an automatic sender id fits MSG_NODE_MAX). Static. */
const char *msg_process_host(void);
const char *msg_process_program(void);
/** getpid(), without asking for unistd everywhere. */
int msg_process_pid(void);
/** Environment variable, or NULL. On Windows it is UTF-8, and an empty one is NULL. */
const char *msg_process_env(const char *name);
/** Random bytes from the kernel; good enough to keep ids apart where it gives none. No secrets. */
void msg_process_random(void *out, unsigned n);

#endif
