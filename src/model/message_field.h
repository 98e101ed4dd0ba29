/* message_field.h - the fields of a message, with the values that SQL shows for them. */
#ifndef MSG_MODEL_MESSAGE_FIELD_H
#define MSG_MODEL_MESSAGE_FIELD_H

#include "model/message.h"

/* In the column order of msg_messages. */
enum msg_field {
  MSG_FIELD_ID,
  MSG_FIELD_TOPIC,
  MSG_FIELD_VALUE,
  MSG_FIELD_MSG,
  MSG_FIELD_MAP,
  MSG_FIELD_ADDITIONAL,
  MSG_FIELD_SENDER,
  MSG_FIELD_SENDER_HOST,
  MSG_FIELD_RECIPIENTS,
  MSG_FIELD_IN_ANSWER_TO,
  MSG_FIELD_PROCESSED_BY,
  MSG_FIELD_EXCLUSIVE,
  MSG_FIELD_PRIORITY,
  MSG_FIELD_TIMESTAMP,
  MSG_FIELD_TTL,
  MSG_FIELD_TIMING_OUT,
  MSG_FIELD_DELETE_AT,
  MSG_FIELD_DELETE_AFTER_PROCESSING,
  MSG_FIELD_DELETE_AFTER_PROCESSING_TIME,
  MSG_FIELD_DELIVER_AT,
  MSG_FIELD_KEY,
  MSG_FIELD_GROUP,
  MSG_FIELD_STATE,
  MSG_FIELD_ATTEMPTS,
  MSG_FIELD_REASON,
  MSG_FIELD_OWNER,
  MSG_FIELD_TOKEN,
  MSG_FIELD_SINCE,
  MSG_FIELD_UNTIL,
  MSG_FIELD_SEQ,
  MSG_FIELD_COUNT,
  /* These two are parts of the key of a subscription's job. No filter or plan names them. */
  MSG_FIELD_EVENT_ID,
  MSG_FIELD_EVENT_TOPIC,
  MSG_FIELD_EXTRA /* A message has all of this only if its filter leaves no field unused. */
};

/* A set of fields has one bit for each. */
#define MSG_FIELD_BIT(name) (1U << MSG_FIELD_##name)
#define MSG_FIELDS_ALL      (MSG_FIELD_BIT(COUNT) - 1)
/* This bit stands for the members of a message that are no field, such as part_of. */
#define MSG_FIELDS_OTHER MSG_FIELD_BIT(COUNT)
#define MSG_FIELDS_PAYLOAD                                                                         \
  (MSG_FIELD_BIT(MSG) | MSG_FIELD_BIT(VALUE) | MSG_FIELD_BIT(MAP) | MSG_FIELD_BIT(ADDITIONAL))

/** Returns a value that borrows from `m`. It is NULL for id, in_answer_to and recipients, whose
 *  text would have to be allocated. The text of event_id has no terminator. */
msg_value msg_message_field(const msg_message *m, enum msg_field f);

#endif
