//! Operators who take all that they can of the exchange partition and of SFTP.

use super::ways::{create_user, drain, open_sftp, send_sftp};
use crate::api::lab::Lab;
use crate::api::ssh_logins::{Client, strings};
use crate::assert_contains;
use rayos_base::digest::sha256;
use rayos_kernel::workloads::containers::Containers;
use rayos_sim::programs;

const REFUSAL: &str = "quota exceeded";
/// The start of a reply with a handle to request 1.
const HANDLE_REPLY: [u8; 5] = [102, 0, 0, 0, 1];

/// Makes large, smaller and tiny files until each size is refused. The user must be logged in.
fn fill(lab: &mut Lab, name: &str) {
    for source in ["large", "small", "tiny"] {
        let refusal = (0..).find_map(|number| {
            let line = format!("cp apps/{source} apps/{name}-{source}{number}");
            Some(lab.world.exec(0, &line)).filter(|it| !it.has_succeeded)
        });
        assert_contains(&refusal.unwrap().text, REFUSAL);
    }
}

fn switch_user(lab: &mut Lab, token: &str) {
    lab.run("exit");
    lab.run(token);
}

#[test]
fn operators_cannot_fill_the_exchange_partition() {
    let lab = &mut Lab::boot(&[""]);
    let admin = create_user(lab, "root", "--role admin", 1);
    let ann = create_user(lab, "ann", "--role operator", 2);
    let bob = create_user(lab, "bob", "--role operator", 3);
    lab.run("mkdir apps; put apps/tiny text");
    let program = programs::compile("hello").unwrap();
    for (path, bytes) in [
        ("apps/large", vec![1; 400 << 10]),
        ("apps/small", vec![2; 20 << 10]),
        ("apps/x.wasm", program),
    ] {
        lab.world.put_file(0, path, &bytes).unwrap();
    }
    lab.run("user console-login on");
    lab.run(&ann);
    fill(lab, "ann");
    for line in ["mkdir apps/more", "containers pull apps/x.wasm"] {
        assert_contains(&lab.world.exec(0, line).text, REFUSAL);
    }

    // Ann gets back what somebody else removes.
    switch_user(lab, &bob);
    lab.run("containers pull apps/x.wasm; rm apps/ann-large0; rm apps/ann-large1");
    switch_user(lab, &ann);
    lab.run("cp apps/large apps/first");
    lab.run("rm apps/first; cp apps/large apps/second");
    switch_user(lab, &bob);
    lab.run("cp apps/large apps/bob");
    fill(lab, "bob");

    // A reboot forgets whose the files are, but not the reserve.
    lab.world.power_cycle(0);
    lab.wait_ms(1000);
    lab.run(&ann);
    fill(lab, "again");
    switch_user(lab, &admin);
    lab.run("cp apps/large update; cp apps/large backup");
}

#[test]
fn the_programs_of_an_operator_leave_the_reserve_of_other_nodes() {
    let key = "a-cluster-key-0123456789abcdef0123";
    let lines = [1, 2].map(|node| format!("node={node} founders=2 cluster-key={key}"));
    let lab = &mut Lab::boot(&lines.each_ref().map(String::as_str));
    let admin = create_user(lab, "root", "--role admin", 1);
    let operator = create_user(lab, "ann", "--role operator", 2);
    lab.world.put_file(1, "full", &vec![0; 7 << 20]).unwrap();
    lab.run("user console-login on");
    let mut digests = Vec::new();
    for (token, name) in [(&operator, "hello"), (&admin, "sleep")] {
        let program = programs::compile(name).unwrap();
        let path = format!("{name}.wasm");
        lab.world.put_file(0, &path, &program).unwrap();
        digests.push(sha256(&[&program]));
        lab.run(token);
        lab.run(&format!("containers pull {path}"));
        lab.run("exit");
    }
    lab.wait_ms(5000);
    let stored = Containers::stored_programs(lab.world.kernel(1).cx());
    assert_eq!(stored, digests[1..]);
}

fn has_handle(answer: &[u8]) -> bool {
    answer
        .windows(HANDLE_REPLY.len())
        .any(|it| it == HANDLE_REPLY)
}

/// Starts a session that creates a file and leaves it open. Returns whether that has succeeded so far.
fn open_file(lab: &mut Lab, key: u8, path: &str) -> (Client, bool) {
    let mut client = open_sftp(lab, key);
    let flags = [0, 0, 0, 26, 0, 0, 0, 0];
    let packet = [&[3, 0, 0, 0, 1][..], &strings(&[path.as_bytes()]), &flags].concat();
    let is_open = has_handle(&send_sftp(lab, &mut client, &packet));
    (client, is_open)
}

#[test]
fn operators_cannot_hold_all_open_files_of_sftp() {
    let lab = &mut Lab::boot(&[""]);
    for (name, key) in [("ann", 1), ("bob", 2), ("cat", 3)] {
        create_user(lab, name, "--role operator", key);
    }
    create_user(lab, "root", "--role admin", 4);
    lab.run("mkdir apps");
    let (first, is_open) = open_file(lab, 1, "apps/first");
    assert!(is_open);
    let (mut second, is_open) = open_file(lab, 1, "apps/second");
    assert!(!is_open);
    let (other, is_open) = open_file(lab, 2, "apps/bob");
    assert!(is_open);
    let (late, is_open) = open_file(lab, 3, "apps/cat");
    assert!(!is_open);
    let (admin, is_open) = open_file(lab, 4, "update");
    assert!(is_open);
    lab.run("put note text");

    // The transfer that has waited goes on.
    for client in [late, first, other, admin] {
        lab.socket(client.stream).abort();
    }
    lab.wait_ms(500);
    let answer = drain(lab, second.stream);
    assert!(has_handle(&second.decrypt(&answer)));
}
