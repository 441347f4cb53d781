//! Scripts on whole nodes. Tabs stand for the spaces in a script, because spaces separate a line's arguments.

use super::accounts::{create_limited_user, expect};
use super::faults::{cluster_with, database, redis, send, wait};
use crate::api::lab::Lab;
use crate::assert_contains;
use rayos_base::prng::Prng;
use rayos_base::seeds::{seeds, short_or_long};
use rayos_base::time::Duration;

/// Statements whose effects depend on time, chance, addresses, the order of tables or the collector.
const STATEMENTS: &[&str] = &[
    "t[math.random(50)] = math.random()",
    "t[tostring({})], t[call('time')[2]] = collectgarbage('count'), 0 / 0",
    "t[{}], t[function() end] = math.sin(#t), call('publish', 'c', 1)",
    "for k, v in pairs(t) do call('rpush', 'list', tostring(k), tostring(v)) end",
    "call('sadd', 'set', math.random(9), math.random(99), #t)",
    "t.popped, t.key = call('spop', 'set'), call('randomkey')",
    "call('xadd', 'stream', 'maxlen', 9, '*', 't', cmsgpack.pack(t))",
    "call('set', math.random(9), select(2, pcall(cjson.encode, t)), 'px', math.random(2000))",
    "call('set', 'keys', table.concat(call('keys', '*')))",
    "for i = 1, 5000 do t[i % 7] = i .. math.random(9) end",
    "if math.random(9) == 1 then error('stop') end",
];
/// The reply to a script comes from the replica of the node that was asked.
const DIGEST: &str = "local d = '' for _, key in ipairs(call('keys', '*')) do d = redis.sha1hex(d .. key .. call('dump', key)) end return d";

fn word(source: &str) -> String {
    format!("local t, call = {{}}, redis.call {source}").replace(' ', "\t")
}

#[test]
fn replicas_that_ran_random_scripts_have_equal_digests_for_any_seed() {
    for seed in seeds(0..short_or_long(1, 3)) {
        let world = &mut super::large_store::cluster(3, 256, "");
        let mut prng = Prng::new(seed);
        let loaded = redis(world, 0, &format!("SCRIPT LOAD {}", word(DIGEST)));
        let mut executed = 0;
        for round in 0..60 {
            let statements =
                [(); 8].map(|()| STATEMENTS[prng.below(STATEMENTS.len() as u64) as usize]);
            let line = format!("EVAL {} 0", word(&statements.join("; ")));
            executed += usize::from(redis(world, round % 3, &line) == "$-1");
            assert_contains(
                &redis(world, 0, &format!("SCRIPT EXISTS {}", &loaded[5..])),
                ":1",
            );
            if round % 20 == 19 {
                let leader = (0..3).find(|node| database(world, *node).is_leader());
                world.power_cycle(leader.unwrap());
                wait(world, 3);
            }
        }
        let digests =
            [0, 1, 2].map(|node| redis(world, node, &format!("EVALSHA {} 0", &loaded[5..])));
        assert!(
            executed > 40 && digests[0].starts_with("$40"),
            "{executed} {digests:?}"
        );
        assert!(digests.iter().all(|it| *it == digests[0]), "{digests:?}");
    }
}

#[test]
fn nodes_keep_running_during_an_endless_script_and_nobody_sees_it_half_done() {
    // The two keys are in different halves of the slots.
    for (is_split, key) in [(false, "a"), (true, "a"), (true, "b")] {
        let world = &mut cluster_with(3, |_, _| {});
        if is_split {
            world.exec_ok(0, "shard split 0");
            wait(world, 5);
        }
        let script = word("for i = 1, 1e9 do call('set', KEYS[1], i) end");
        let reply = send(world, 1, &format!("EVAL {script} 1 {key}"));
        let mut reads = Vec::new();
        // The condition is checked between the ticks of the nodes.
        world.run_until(Duration::from_secs(10), |world| {
            if reads.len() < 300 {
                reads.push(send(world, reads.len() % 3, &format!("GET {key}")));
            }
            reply.is_ready()
        });
        assert!(reads.len() > 100, "{}", reads.len());
        wait(world, 1);
        let text = |reply: Vec<u8>| String::from_utf8(reply).unwrap();
        assert_contains(&text(reply.try_recv().unwrap().unwrap()), "too much work");
        let last = redis(world, 0, &format!("GET {key}"));
        for read in reads {
            let value = text(read.try_recv().unwrap().unwrap());
            assert!(["$-1", &last].contains(&value.trim_end()), "{value}");
        }
    }
}

#[test]
fn a_write_does_not_wait_for_a_crowd_of_endless_scripts() {
    let world = &mut cluster_with(1, |_, _| {});
    let line = |number| {
        format!(
            "EVAL {}--{number} 0",
            word("call('incr', 'n') while true do end")
        )
    };
    assert_contains(&redis(world, 0, &line(0)), "too much work");
    let crowd = [1, 2, 3, 4, 5].map(|number| send(world, 0, &line(number)));
    assert_eq!(redis(world, 0, "INCR n"), ":2");
    let is_done = |_: &mut _| crowd.iter().all(|it| it.is_ready());
    assert!(world.run_until(Duration::from_secs(10), is_done));
    assert_eq!(redis(world, 0, "INCR n"), ":8");
}

#[test]
fn a_users_endless_scripts_wait_for_their_turn_and_can_be_killed_while_others_work() {
    let lab = &mut Lab::boot(&[""]);
    let ann = create_limited_user(lab, "ann");
    let bob = create_limited_user(lab, "bob");
    let crowd = [(); 12].map(|()| expect(lab, 6379, &ann, "+OK"));
    let [other, killer] = [&bob, &ann].map(|login| expect(lab, 6379, login, "+OK"));

    let script =
        |number| format!("EVAL \"redis.call('incr', 'ann:n') while true do end --{number}\" 0\r\n");
    let ask = |lab: &mut Lab, client, request: &str| {
        lab.send(client, request);
        for _ in 0..500 {
            lab.wait_ms(10);
            if lab.socket(client).can_recv() {
                break;
            }
        }
        String::from_utf8(lab.receive(client)).unwrap()
    };

    assert_contains(&ask(lab, killer, &script(99)), "too much work");

    for (number, client) in crowd.into_iter().enumerate() {
        lab.send(client, script(number));
    }
    // Scripts take almost no simulated time, so all these requests arrive together.
    lab.send(other, "SCRIPT KILL\r\nEVAL 'return 1' 0\r\n");
    assert_eq!(ask(lab, killer, "FUNCTION KILL\r\n"), "+OK\r\n");
    let expected = "-NOTBUSY No scripts in execution right now.\r\n:1\r\n";
    assert_eq!(ask(lab, other, ""), expected);
    assert_eq!(redis(&mut lab.world, 0, "SET admin 1"), "+OK");

    let replies = crowd.map(|client| ask(lab, client, ""));
    let count = |text| replies.iter().filter(|it| it.contains(text)).count();
    assert!(count("Script killed") >= 6, "{replies:?}");
    let executed = format!(":{}", 1 + count("too much work"));
    assert_eq!(redis(&mut lab.world, 0, "INCRBY ann:n 0"), executed);
    assert_contains(&ask(lab, killer, "SCRIPT KILL\r\n"), "-NOTBUSY");
}
