/* hash.h - the 64-bit FNV-1a hash. It is not cryptographic. */
#ifndef MSG_BASE_HASH_H
#define MSG_BASE_HASH_H

#include <stddef.h>
#include <stdint.h>

#define MSG_HASH_INIT UINT64_C(14695981039346656037)

/** Continues `hash` over `size` bytes. Start with MSG_HASH_INIT. Processes of different versions
 *  rank competing consumers by this hash, so its values must not change. */
uint64_t msg_hash_bytes(uint64_t hash, const void *data, size_t size);
/** Continues `hash` over a text, without its terminator. */
uint64_t msg_hash_text(uint64_t hash, const char *text);

#endif
