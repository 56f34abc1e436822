//! `flotilla quota` and `flotilla connection top`, as an operator types them.

use serde_json::{Value, json};

use crate::shell::Shell;

#[test]
fn quotas_are_set_listed_and_removed() {
    let sh = Shell::start(1);
    let listed = || serde_json::from_str::<Value>(&sh.out("flotilla quota ls -o json")).expect("JSON");
    let set = "flotilla quota set --for-user ann --default-client-id";
    sh.says(&format!("{set} producer_byte_rate=2MiB/s"), "set producer_byte_rate=2 MiB for user 'ann', the default");
    sh.out(&format!("{set} controller_mutation_rate=0.5"));
    let expected = json!([{
        "entity": { "user": "ann", "client-id": null },
        "quotas": { "producer_byte_rate": 2_097_152.0, "controller_mutation_rate": 0.5 },
    }]);
    assert_eq!(listed(), expected);
    sh.says("flotilla quota ls | tr -s ' '", "client id producer_byte_rate 2 MiB\n");

    for (words, why) in [
        ("producer_byte_rate=1", "--for-user"),
        ("--for-user ann producer_byte_rate=0", "from 1 to"),
        ("--for-user ann producer_byte_rate=fast", "a size"),
        ("--for-user ann controller_mutation_rate=NaN", "not NaN"),
        ("--for-user ann max-channels=1 max-channels=2", "more than once"),
        ("--for-user ann max-channels=-1", "quota rm"),
        ("--for-user ann producer-byte-rate=1K", "use producer_byte_rate"),
        ("--for-user ann max-queues=1", "not a valid quota for user 'ann'"),
        ("--for-user ann --ip ::1 connection_creation_rate=1", "must apply to exactly one of"),
        ("--vhost gone max-queues=1", "no virtual host 'gone'"),
    ] {
        sh.rejects(&format!("flotilla quota set {words}"), why);
    }
    sh.says("flotilla quota rm --for-user ann", "warning: there is no such quota");
    assert_eq!(listed(), expected);

    let rm = "flotilla quota rm --for-user ann --default-client-id";
    sh.says(&format!("{rm} producer_byte_rate"), "removed producer_byte_rate for");
    sh.says(rm, "removed controller_mutation_rate for");
    assert_eq!(listed(), json!([]));

    for entity in ["--vhost /", "--topic-prefix logs."] {
        sh.says(&format!("flotilla quota set {entity} max-disk-bytes=5GiB"), "set max-disk-bytes=5 GiB for");
        sh.says("flotilla quota ls | tr -s ' '", "max-disk-bytes 5 GiB (");
        sh.says(&format!("flotilla quota rm {entity}"), "removed max-disk-bytes for");
        assert_eq!(listed(), json!([]));
    }
    sh.says("flotilla connection top", "USER  CONNECTIONS  IN/S  OUT/S  THROTTLED\n\nFROM");
}
