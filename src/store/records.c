#include "store/records.h"

atomic_uint msg_records_generation;
