//! Runs `tests/scenarios/differential`, which compares Flotilla's AMQP frames with those of a real RabbitMQ server.

use crate::script_passes;

#[test]
#[ignore = "test-long: needs rabbitmq"]
fn amqp_differs_from_rabbitmq_only_as_the_manual_says() {
    script_passes("tests/scenarios/differential/run");
}
