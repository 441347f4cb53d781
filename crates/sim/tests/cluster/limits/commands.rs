//! Tests the work and memory limits of commands.

use super::{QUOTA, Store, TOO_MUCH_WORK, encode, numbered, transaction};
use rayos_redis::commands::{COMMAND_GROUPS, KeySpec};

fn slow_pattern() -> String {
    format!("*[{}]", "b".repeat(250))
}

#[test]
fn no_command_multiplies_its_arguments_by_the_size_of_a_value() {
    const COUNT: usize = 2000;
    let long = "a".repeat(200_000);
    let values = [
        format!("SET k {long}"),
        format!("HSET k k {long}"),
        format!("RPUSH k {long}"),
        format!("SADD k {long}"),
        format!("ZADD k 1 {long}"),
        format!("XADD k 1 k {long}\nXGROUP CREATE k k 0"),
    ];

    let keys = " k".repeat(COUNT);
    let max = i64::MAX;
    let arguments = [
        keys.clone(),
        format!("k {keys}"),
        format!("{COUNT} {keys}"),
        format!("k {COUNT} {keys}"),
        format!("k {max}"),
        format!("k -{max}"),
        format!("k {max} k"),
        format!("k -{max} {max}"),
        format!("k k 0 {max}"),
        "k -10000".into(),
    ];

    let values = values.map(|value| encode(&value));
    let mut refused = Vec::new();
    for command in COMMAND_GROUPS.iter().flat_map(|group| group.commands) {
        let values = &values[..if matches!(command.keys, KeySpec::None) {
            1
        } else {
            values.len()
        }];
        for arguments in arguments.iter().filter(|it| {
            command
                .check_arity(1 + it.split_ascii_whitespace().count())
                .is_ok()
        }) {
            let request = encode(&format!("{} {arguments}", command.name));
            for value in values {
                let mut store = Store::new();
                store.exchange(0, value);

                let version = store.state.key_version(0, b"k", 0);
                if store.exchange(0, &request).starts_with(TOO_MUCH_WORK) {
                    assert_eq!(store.state.key_version(0, b"k", 0), version);
                    refused.push(command.name);
                }

                let peak = store.heap.take_peak_bytes();
                assert!(
                    peak < QUOTA * 3 / 2,
                    "{} {arguments:.30}: {peak}",
                    command.name
                );
            }
        }
    }

    refused.dedup();
    assert_eq!(
        refused.join(" "),
        "sunion sinter sdiff sintercard sunionstore sinterstore sdiffstore \
         zunion zinter zdiff zintercard zunionstore zinterstore zdiffstore"
    );
}

#[test]
fn a_transaction_cannot_repeat_expensive_commands_without_limit() {
    let long = "1".repeat(900_000);
    let pattern = slow_pattern();
    for (setup, lines) in [
        (format!("SET {long} 1"), format!("KEYS {pattern}")),
        (
            format!("SADD k {long}"),
            format!("SSCAN k 0 MATCH {pattern}"),
        ),
        (format!("SADD k {long}"), "SUNIONSTORE d k".into()),
        (format!("ZADD k 1 {long}"), "ZRANGESTORE d k 0 -1".into()),
        (format!("SET k {long}"), "INCRBYFLOAT k 1".into()),
        (format!("SET k {long}"), "BITCOUNT k".into()),
        (format!("SET k {long}"), "BITOP NOT d k".into()),
        (format!("SADD k {long}"), "SORT k ALPHA STORE d".into()),
        (
            format!("GEOADD k {}", numbered("1 1 # ", 1000)),
            "GEORADIUS k 1 1 1 km COUNT 1".into(),
        ),
        (format!("SET k {long}"), "MGET k k k k k".into()),
        (
            format!("SADD k {}", numbered("# ", 1000)),
            "SRANDMEMBER k -10000".into(),
        ),
        (
            format!("XADD k 1 f {long}"),
            "XREAD STREAMS k k k 0 0 x".into(),
        ),
        (String::new(), "SETRANGE k 1000000 x\nFLUSHALL".into()),
    ] {
        let mut store = Store::new();
        store.ask(0, &setup);
        let replies = store.ask(0, &transaction(&lines, 400));
        assert!(replies.contains(TOO_MUCH_WORK), "{lines:.30}");
    }
}

#[test]
fn a_pipeline_of_expensive_commands_is_cut_and_completes() {
    let mut store = Store::new();
    store.ask(0, &format!("SADD k {}", "a".repeat(900_000)));
    let entries = store.log.len();
    let replies = store.ask(0, &"SUNIONSTORE d k\nINCR n\n".repeat(100));
    assert!(!replies.contains('-') && replies.ends_with(":100\r\n"));
    assert!(store.log.len() >= entries + 10);
    store.assert_replica_agrees();
}

#[test]
fn linear_commands_work_on_values_that_fill_the_store() {
    let mut store = Store::new();
    let lines = format!(
        "SADD s {}\nSUNIONSTORE d s s\nSINTERCARD 2 s d\nZINTERCARD 2 s d",
        numbered("# ", 55_000)
    );
    assert_eq!(store.ask(0, &lines), ":55000\r\n".repeat(4));
    assert!(store.ask(0, "SMEMBERS d").starts_with("*55000\r\n"));
}

#[test]
fn a_sorted_set_is_in_order_after_changes_in_bulk() {
    let mut store = Store::new();
    let shuffled = (0..30_000).map(|it| it * 7919 % 30_000);
    let added: String = shuffled
        .clone()
        .map(|it| format!(" {} {it:05}", it / 4))
        .collect();
    let removed: String = shuffled
        .filter(|it| it % 2 == 1)
        .map(|it| format!(" {it:05}"))
        .collect();
    assert_eq!(
        store.ask(0, &format!("ZADD z{added}\nZREM z{removed}")),
        ":30000\r\n:15000\r\n"
    );
    let left: String = (0..15_000).map(|it| format!(" {:05}", 2 * it)).collect();
    assert!(store.ask(0, "ZRANGE z 0 -1").as_bytes() == encode(&left));
}

#[test]
fn data_cannot_outgrow_its_quota() {
    let long = "a".repeat(900_000);
    let fill = numbered("SETRANGE k# 1000000 x\n", 6);
    for lines in [
        format!("{fill}MSET {}", numbered("# 1 ", 70_000)),
        numbered("SET # 1\n", 15) + &numbered(&format!("RENAME # #{long}\n"), 15),
        numbered(
            &format!("RPUSH #{}\nLTRIM # 0 0\n", " a".repeat(33_000)),
            12,
        ),
        format!("ZADD z {}\n", numbered("# # ", 8200))
            + &numbered("ZRANGESTORE # z 0 -1\nZREMRANGEBYRANK # 1 -1\n", 30),
        numbered("XADD s * f #\n", 2000)
            + &numbered(
                "XGROUP CREATE s # 0\nXREADGROUP GROUP # c STREAMS s >\n",
                40,
            ),
        format!("{fill}FLUSHALL\n").repeat(10),
    ] {
        let mut store = Store::new();
        store.ask(0, &lines);
        let used = store.heap.used_bytes();
        assert!(used <= QUOTA + QUOTA / 8, "{lines:.30}: {used}");
    }
}

#[test]
fn a_snapshot_of_one_large_value_takes_no_more_memory_than_its_size() {
    let mut store = Store::new();
    store.ask(
        0,
        &format!("RPUSH list {}\n", "a".repeat(100_000)).repeat(50),
    );
    store.heap.set_free_bytes(5_500_000);
    store.state.begin_snapshot();
    let chunks = std::iter::from_fn(|| store.state.next_snapshot_chunk(1 << 16));
    assert!(
        store
            .heap
            .track_allocations(|| chunks.collect::<Vec<_>>())
            .concat()
            .len()
            > 5_000_000
    );
}
