//! Shows Avro and Protobuf messages as JSON.
