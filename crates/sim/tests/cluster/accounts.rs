//! Store passwords and S3 keys of users and containers.

use super::faults::redis;
use super::s3::{Key, boot, signed_head, signed_head_for};
use crate::api::lab::{Lab, Stream};
use crate::assert_contains;
use rayos_kernel::registry::Lookup;
use rayos_kernel::workloads::containers::Containers;
use rayos_sim::{Settings, programs};

/// Runs a command on another node than the one that clients use, and returns the last word of its answer.
fn change(lab: &mut Lab, line: &str) -> String {
    let answer = lab.world.exec_ok(1, line);
    lab.wait_ms(300);
    answer.split_whitespace().last().unwrap().into()
}

#[track_caller]
pub(super) fn expect(lab: &mut Lab, port: u16, request: &str, expected: &str) -> Stream {
    let stream = lab.request(0, port, request);
    lab.wait_ms(300);
    assert_contains(&String::from_utf8_lossy(&lab.receive(stream)), expected);
    stream
}

#[track_caller]
fn expect_s3(lab: &mut Lab, key: &Key, method: &str, path: &str, expected: &str) {
    expect(
        lab,
        9000,
        &signed_head_for(method, path, "", key, "0"),
        expected,
    );
}

#[test]
fn a_store_password_follows_its_user_on_all_nodes_and_open_connections() {
    let lab = &mut boot();
    change(lab, "user create ann --role operator --key-prefix a:");
    let password = change(lab, "user store-password ann");
    assert!(!lab.run("config export").contains(&password));
    let login = format!("AUTH ann {password}\r\n");
    expect(lab, 6379, "GET a:1\r\n", "-NOAUTH");
    let request = format!("{login}INCR a:1\r\nGET b\r\nBLPOP a:2 0\r\n");
    let blocked = expect(lab, 6379, &request, "+OK\r\n:1\r\n-NOPERM");
    change(lab, "user create bob");
    change(lab, "user store-password bob");
    assert!(lab.socket(blocked).may_recv());
    change(lab, "user set ann --role reader");
    assert!(!lab.socket(blocked).may_recv());

    (0..3).for_each(|node| lab.world.power_cycle(node));
    lab.wait_ms(3000);
    let request = format!("{login}GET a:1\r\nINCR a:1\r\nSUBSCRIBE a:\r\n");
    let subscriber = expect(lab, 6379, &request, "+OK\r\n$1\r\n1\r\n-NOPERM");
    change(lab, "user store-password ann --revoke");
    assert!(!lab.socket(subscriber).may_recv());
    expect(lab, 6379, &login, "-WRONGPASS");
}

/// Creates an operator who is limited to the keys that start with their name, and returns the command to log in.
pub(super) fn create_limited_user(lab: &mut Lab, name: &str) -> String {
    lab.run(&format!(
        "user create {name} --role operator --key-prefix {name}:"
    ));
    let answer = lab.run(&format!("user store-password {name}"));
    lab.wait_ms(300);
    let password = answer.split_whitespace().last().unwrap();
    format!("AUTH {name} {password}\r\n")
}

#[test]
fn a_user_and_a_container_that_take_all_they_can_leave_room_for_others() {
    for is_split in [false, true] {
        let lab = &mut Lab::boot_with(&["store-memory=2M"], |it| Settings {
            memory_bytes: 512 << 20,
            ..it
        });
        let ann = create_limited_user(lab, "ann");
        let bob = create_limited_user(lab, "bob");
        let program = programs::compile("sleep").unwrap();
        lab.world.put_file(0, "sleep.wasm", &program).unwrap();
        lab.run("schedule run sleep.wasm --name shop --memory 512K --key-prefix shop:");
        if is_split {
            lab.run("shard split 0");
        }
        lab.wait_ms(3000);
        let table = &lab.world.kernel(0).cx().get::<Containers>().table;
        let shop = table
            .find_scheduled("shop-1")
            .unwrap()
            .credential
            .as_ref()
            .unwrap();
        let shop = format!("AUTH {} {}\r\n", shop.name, shop.secret);

        for (login, name) in [(&ann, "ann"), (&shop, "shop")] {
            let writes = (0..60).map(|key| format!("SETRANGE {name}:{key} 40000 x\r\n"));
            let request = login.clone() + &String::from_iter(writes);
            expect(lab, 6379, &request, "-OOM");
        }
        let request = format!("{bob}SETRANGE bob:1 79999 x\r\n");
        expect(lab, 6379, &request, "+OK\r\n:80000");
        assert_eq!(redis(&mut lab.world, 0, "SETRANGE a 399999 x"), ":400000");
        lab.run("user create carl");
        let problems = lab.run("status problems");
        assert_contains(&problems, "key prefix ann: has no share left");
        assert!(!problems.contains("bob:"), "{problems}");

        lab.world.power_cycle(0);
        lab.wait_ms(3000);
        let write = "SETRANGE ann:0 99999 x\r\n";
        expect(lab, 6379, &format!("{ann}{write}"), "-OOM");
        let keys = String::from_iter((0..60).map(|key| format!(" ann:{key}")));
        expect(lab, 6379, &format!("{ann}DEL{keys}\r\n{write}"), ":100000");
    }
}

#[test]
fn an_s3_key_has_the_rights_of_its_user() {
    let lab = &mut boot();
    lab.run("diststore put hidden/first text");
    change(lab, "user create ann --role operator --bucket notes");
    let key = &Key(
        "laptop",
        change(lab, "diststore keys create laptop --user ann"),
    );
    assert!(!lab.run("config export").contains(&key.1));

    expect_s3(lab, key, "GET", "/", "<Buckets><Bucket><Name>notes");
    for path in ["/hidden", "/hidden/first", "//hidden/first"] {
        expect_s3(lab, key, "GET", path, "AccessDenied");
    }

    for (bucket, expected) in [("notes", "200 OK"), ("%68idden", "AccessDenied")] {
        expect(
            lab,
            9000,
            &signed_head_for("PUT", "/notes/a", &format!("/{bucket}/first"), key, "0"),
            expected,
        );
    }

    let upload = lab.request(0, 9000, &signed_head("PUT", key, "1"));
    assert!(lab.socket(upload).may_recv());
    change(lab, "user set ann --role reader");
    assert!(!lab.socket(upload).may_recv());

    expect_s3(lab, key, "DELETE", "/notes/a", "AccessDenied");
    expect_s3(lab, key, "GET", "/notes/a", "200 OK");

    change(lab, "user delete ann");
    change(lab, "user create ann");
    expect_s3(lab, key, "GET", "/notes/a", "InvalidAccessKeyId");
}

#[test]
fn a_container_s_credential_is_limited_hidden_and_ends_with_it() {
    let lab = &mut boot();
    for name in ["web", "dial"] {
        let program = programs::compile(name).unwrap();
        lab.world
            .put_file(0, &format!("{name}.wasm"), &program)
            .unwrap();
    }

    lab.run(
        "schedule run web.wasm --memory 512K --expose 80 --node 1 --key-prefix a: --bucket notes",
    );
    lab.wait_ms(2000);

    let table = &lab.world.kernel(0).cx().get::<Containers>().table;
    let credential = table
        .find_scheduled("web-1")
        .unwrap()
        .credential
        .as_ref()
        .unwrap();
    let key = &Key(credential.name.clone().leak(), credential.secret.clone());
    for line in ["config export", "containers show web-1"] {
        assert!(!lab.run(line).contains(&key.1));
    }

    let request = format!("AUTH {} {}\r\nINCR a:1\r\nGET b\r\n", key.0, key.1);
    let client = expect(lab, 6379, &request, "+OK\r\n:1\r\n-NOPERM");

    change(lab, "user create ann");
    expect_s3(lab, key, "PUT", "/notes/a", "200 OK");
    expect_s3(lab, key, "PUT", "/other", "AccessDenied");

    for (name, target, is_reached) in [
        ("a", "s3 9000", true),
        ("b", "s3 6379", false),
        ("c", "store 6379", false),
    ] {
        lab.run(&format!(
            "containers run dial.wasm --memory 512K --name {name} --bucket notes --restart no -- {target}"
        ));
        lab.wait_ms(300);
        let output = lab.run(&format!("containers logs {name}"));
        assert_eq!(!output.trim().is_empty(), is_reached, "{target}: {output}");
    }

    change(lab, "schedule delete web");
    lab.wait_ms(2000);
    assert!(!lab.socket(client).may_recv());
    expect_s3(lab, key, "GET", "/notes/a", "InvalidAccessKeyId");
}
