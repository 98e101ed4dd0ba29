package sqlitemsg

import (
	"database/sql/driver"
	"encoding/json"
	"fmt"
	"time"
)

// Message is a job, a request or an event. A text that the message lacks is empty.
type Message struct {
	ID, Topic, Sender string
	// Value is nil, an int64, a float64, a string or a []byte.
	Value any
	// Msg and Map are the send's options of those names. Map is a JSON object.
	Msg, Map string
	// Extra is a JSON object with the class_name and the fields of a Java subclass, and BSON types.
	Extra string
	// Attempts is 1 in a job's first delivery.
	Attempts int
	// EventID and EventTopic name the event from which a durable subscription has made the job.
	EventID, EventTopic string
}

// messageParameters and messageColumns have the order that newMessage reads.
const (
	messageParameters = ":id, :topic, :sender, :value, :msg, :map, :attempts, :event_id, :event_topic, :extra"
	messageColumns    = "id, topic, sender, value, msg, map, 1, NULL, NULL, extra"
)

func newMessage(row []driver.Value) Message {
	text := func(i int) string {
		s, _ := row[i].(string)
		return s
	}
	value := row[3]
	if blob, ok := value.([]byte); ok && blob == nil { // go-sqlite3 passes NULL to a function in this form.
		value = nil
	}
	attempts, _ := row[6].(int64)
	return Message{
		ID: text(0), Topic: text(1), Sender: text(2), Value: value, Msg: text(4), Map: text(5),
		Attempts: int(attempts), EventID: text(7), EventTopic: text(8), Extra: text(9),
	}
}

// Text returns the value as text, which is empty for NULL.
func (m Message) Text() string {
	switch value := m.Value.(type) {
	case nil:
		return ""
	case []byte:
		return string(value)
	default:
		return fmt.Sprint(value)
	}
}

// JSON parses the value as json.Unmarshal does.
func (m Message) JSON(into any) error {
	return json.Unmarshal([]byte(m.Text()), into)
}

// sqlValue converts a handler's result as database/sql converts an argument, and any other result to JSON.
func sqlValue(result any) (any, error) {
	switch special := result.(type) {
	case json.RawMessage:
		return string(special), nil
	case error:
		return nil, fmt.Errorf("the handler returned an error as its result: %w", special)
	}
	value, err := driver.DefaultParameterConverter.ConvertValue(result)
	if moment, ok := value.(time.Time); ok {
		return moment.Format(time.RFC3339Nano), nil
	}
	if _, convertsItself := result.(driver.Valuer); err == nil || convertsItself {
		return value, err
	}
	text, err := json.Marshal(result)
	return string(text), err
}
