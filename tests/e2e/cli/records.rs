//! `topic produce` and `topic consume`: input as people save it, kcat's options beside kcat itself, groups.

use harness::http;
use harness::program::Program;

use crate::shell::Shell;

#[test]
fn input_is_read_as_it_was_meant() {
    let sh = Shell::start(1);
    sh.out("flotilla topic create t -p 1 -c max.message.bytes=1kB");
    let last = |count: u32| sh.out(&format!("flotilla topic consume t -e --last {count} -Z -K = -D ' '"));
    for encoding in ["UTF-8", "UTF-16LE", "UTF-16BE"] {
        sh.out(&format!(
            r"printf '\xef\xbb\xbfa\tĊ\r\n\r\nb\t{encoding}\r\n \r\n' | iconv -f UTF-8 -t {encoding} > saved"
        ));
        sh.says(r"flotilla topic produce t saved -K '\t'", "2 records written to t\nskipped 2 blank lines");
        assert_eq!(last(2), format!("a=Ċ b={encoding} "));
    }
    sh.says(r"printf 'a:1\n\nb' | flotilla topic produce t -K : --keep-blank", "2 of 3 lines had no key");
    assert_eq!(last(3), "a=1 NULL= NULL=b ");
    sh.out("echo | flotilla topic produce t -k gone -Z");
    assert_eq!(last(1), "gone=NULL ");

    sh.out(r"printf '\xff\xfe\r\n\n\0\n' > binary");
    sh.out("flotilla topic produce t binary --raw; flotilla topic consume t -e -o -3 | cmp - binary");
    sh.out("flotilla topic produce t binary --whole; flotilla topic consume t -e -o -1 -f %s | cmp - binary");
    let json: serde_json::Value = sh.out("flotilla topic consume t -e -o -1 -o json").parse().expect("JSON");
    assert_eq!([&json["value"], &json["value_encoding"]], ["//4NCgoACg==", "base64"]);

    sh.rejects("flotilla topic produce t 'hi there'", "echo 'hi there' | flotilla topic produce t");
    sh.rejects(r"printf 'a\rb\r' | flotilla topic produce t", r"use -D '\r'");
    sh.rejects("flotilla topic produce t -p 4", "has no partition 4");
    sh.says("seq 500 | flotilla topic produce t", "500 records");
    // The broker rejects the first size, the command the second.
    for size in [990, 2_000] {
        let produce = format!(r"printf '{size}\n%0{size}d\nthird\n' 0 | flotilla topic produce t");
        sh.rejects(&produce, "line 2 is too large for topic t, whose max.message.bytes is 1000");
        assert_eq!(last(1), format!("NULL={size} "));
    }

    let pipe = Program::start(&mut sh.command("(echo early; cat) | flotilla topic produce t /dev/stdin"));
    sh.awaits("flotilla topic consume t -e --last 1", "early");
    pipe.finish();
    sh.cluster.stop();
}

#[test]
fn the_offsets_that_produce_prints_are_those_of_its_lines() {
    let sh = Shell::start(1);
    sh.out("flotilla topic create t -p 3; echo earlier | flotilla topic produce t -p 1");
    let printed = sh.out("seq 20 | sed 's/.*/&:&/' | flotilla topic produce t -K : --offsets");
    let stored = sh.out(r"flotilla topic consume t -e -f '%s %p %o\n' | grep -v earlier | sort -n");
    assert_eq!(printed, stored + "20 records written to t\n");
    sh.says("echo last | flotilla topic produce t -p 2 --offsets -o json", r#"{"line":1,"partition":2,"offset":"#);
    assert_eq!(sh.out("seq 4 | flotilla topic produce t --offsets | cut -d ' ' -f 2"), "0\n1\n2\n0\nrecords\n");
    sh.cluster.stop();
}

#[test]
fn a_tombstone_reaches_every_partition_of_a_compacted_topic() {
    let sh = Shell::start(1);
    sh.out("flotilla topic create t -p 3 -c cleanup.policy=compact; flotilla topic create plain -p 3");
    // Java's partitioner gives the key `abc` partition 0 of 3.
    sh.out("echo abc:old | flotilla topic produce t -K : -p 2");
    let said = "4 records written to t\nwrote 1 tombstone to each of the 3 partitions";
    sh.says(r"printf 'abc:\nabc:new\n' | flotilla topic produce t -K : -Z", said);
    sh.says("echo abc: | flotilla topic produce t -K : -Z -p 1", "1 record written");
    let stored = sh.out(r"flotilla topic consume t -e -Z -f '%p %o %s\n' | sort");
    assert_eq!(stored, "0 0 NULL\n0 1 new\n1 0 NULL\n1 1 NULL\n2 0 old\n2 1 NULL\n");

    let said = "1 record written to plain\nwarning: topic plain is not compacted";
    sh.says("echo abc: | flotilla topic produce plain -K : -Z", said);
    sh.cluster.stop();
}

#[test]
fn kcats_options_do_what_they_do_in_kcat() {
    let sh = Shell::start(1);
    let (input, options) = (r"printf 'a\t1;;b\t;;plain;;'", r"-D ';;' -K '\x09' -k fixed -Z -H x=1 -H y");
    sh.out(&format!("{input} | flotilla topic produce t -p 0 {options}"));
    sh.out(&format!("{input} | kcat -b $FLOTILLA_BOOTSTRAP -P -t t -p 0 {options}"));
    let written = sh.out("flotilla topic consume t -e -f '%k %S %h;'");
    assert_eq!(written, "a 1 x=1,y=NULL;b -1 x=1,y=NULL;fixed 5 x=1,y=NULL;".repeat(2));
    for options in [r"-o beginning -c 6 -f '%t %p %o %T %k %K %s %S %R %h %%\x41\r\n'", r"-o -2 -c 2 -Z -K '\t' -D ,"] {
        let kcat = sh.out(&format!("kcat -b $FLOTILLA_BOOTSTRAP -C -t t -p 0 {options} | od -c"));
        assert_eq!(sh.out(&format!("flotilla topic consume t {options} | od -c")), kcat);
    }
    assert_eq!(sh.out("flotilla topic consume t -s 2 --until 4 -f %o"), "23");
    assert_eq!(sh.out("flotilla topic consume t -s 1h -e -f %o"), "012345");
    assert_eq!(sh.out("flotilla topic consume t -o end -e; flotilla topic consume t -o e@1700000000000"), "");
    sh.rejects("flotilla topic consume t -e -f %q", "unknown placeholder %q");
    sh.rejects("flotilla topic ls -o beginning", "possible values: table, json");
    sh.cluster.stop();
}

#[test]
fn a_group_commits_what_is_printed_and_shares_with_other_clients() {
    let sh = Shell::start(1);
    sh.out("flotilla cluster config set group.initial.rebalance.delay.ms=0");
    sh.out("flotilla topic create t -p 2; seq 5 | flotilla topic produce t -p 0");
    assert_eq!(sh.out("flotilla topic consume t -G mine -n 2"), "1\n2\n");
    sh.rejects("flotilla topic consume t -G mine -e > /dev/full", "No space left");
    assert_eq!(sh.out("flotilla topic consume t -G mine -e"), "3\n4\n5\n");
    sh.says("flotilla group describe mine", "0 members, lag 0");

    let never_commits =
        "exec kcat -q -b $FLOTILLA_BOOTSTRAP -X heartbeat.interval.ms=100 -X enable.auto.offset.store=false -G stuck t";
    let kcat = Program::start(&mut sh.command(never_commits));
    sh.awaits("flotilla group describe stuck", "1 member, lag 5");
    let admin = sh.cluster.nodes[0].admin.trim_start_matches("http://").parse().expect("an address");
    let (_, metrics) = http::ask(admin, "/metrics");
    assert!(metrics.contains("lag_records{group=\"stuck\",topic=\"t\",partition=\"0\"} 5\n"), "{metrics}");
    for verb in ["reset stuck -t t --to 0 --dry-run", "delete stuck"] {
        sh.rejects(&format!("flotilla group {verb}"), "stuck has 1 member (rdkafka at /127.0.0.1): stop it first");
    }

    let ours = Program::start(&mut sh.command("exec flotilla topic consume t -G stuck"));
    sh.awaits("flotilla group describe stuck | grep -o 'flotilla-\\|rdkafka-' | sort", "flotilla-\nrdkafka-\n");
    sh.rejects("flotilla group rm stuck", "stuck has 2 members");
    drop((ours, kcat));
    sh.cluster.stop();
}
