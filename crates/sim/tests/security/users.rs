//! Users in whole kernels: revocation, expiry, the console login and the audit trail.

use super::ways::*;
use crate::api::lab::{Lab, Stream};
use crate::api::ssh_logins::{fingerprint, log_in};
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_kernel::security::users::SecretHash;
use rayos_sim::{Settings, World};

#[track_caller]
fn expect_post(lab: &mut Lab, token: &str, path: &str, status: u16) {
    let request = http(
        &format!("POST /api/v1/{path}"),
        token,
        "Content-Length: 0\r\n",
    );
    let stream = lab.request(0, 80, &request);
    lab.expect_status(stream, status);
}

#[track_caller]
fn expect_error(lab: &mut Lab, line: &str, part: &str) {
    let answer = lab.world.exec(0, line);
    assert!(!answer.has_succeeded, "{line}: {}", answer.text);
    assert_contains(&answer.text, part);
}

fn is_open(lab: &mut Lab, stream: Stream) -> bool {
    drain(lab, stream);
    lab.socket(stream).may_recv()
}

#[test]
fn a_change_on_another_node_ends_exactly_the_sessions_that_it_concerns() {
    let settings = [1, 2]
        .map(|node| format!("node={node} cluster-key=a-key-0123456789abcdef0123456789abcdef"));
    let mut lab = Lab::boot(&[&settings[0], &settings[1]]);
    lab.run("raft create");
    lab.wait_ms(8000);

    let root = create_user(&mut lab, "root", "--role admin", 1);
    lab.run("user console-login on");
    lab.wait_ms(500);
    lab.world.exec_ok(1, &root);

    let changes = [
        ("user create other", true, true),
        ("user token delete al ID", true, false),
        ("user key remove al KEY", false, true),
        ("user set al --role reader", false, false),
        ("user set al --project web", false, false),
        ("user delete al; user create al --role admin", false, false),
    ];
    for (change, keeps_key, keeps_token) in changes {
        lab.run(&root);
        let token = create_user(&mut lab, "al", "--role operator", 2);
        lab.run("exit");
        lab.run(&token);

        let by_key = [log_in(&mut lab, 2, 1).stream, open_sftp(&mut lab, 2).stream];
        let by_token = [
            open_terminal(&mut lab, &token),
            lab.request(0, 80, &http("GET /live", &token, "")),
        ];

        let id = String::from(SecretHash::of(token.as_bytes()));
        let key = fingerprint(2);
        lab.world
            .exec_ok(1, &change.replace("ID", &id[..8]).replace("KEY", &key));
        lab.wait_ms(500);

        assert_eq!(
            by_key.map(|it| is_open(&mut lab, it)),
            [keeps_key; 2],
            "{change}"
        );
        assert_eq!(
            by_token.map(|it| is_open(&mut lab, it)),
            [keeps_token; 2],
            "{change}"
        );
        assert_eq!(
            lab.world.exec(0, "exit").has_succeeded,
            keeps_token,
            "{change}"
        );

        lab.world.exec_ok(1, "user delete al");
    }
}

#[test]
fn a_token_expires_with_its_sessions_and_needs_a_clock() {
    let mut lab = Lab::boot(&[""]);
    let permanent = create_user(&mut lab, "al", "", 1);
    let [short, long] = ["3s", "1d"].map(|it| create_token(&mut lab, "al", it));
    let terminal = open_terminal(&mut lab, &short);
    lab.wait_ms(4000);
    assert!(!is_open(&mut lab, terminal));
    expect_post(&mut lab, &short, "version", 401);
    expect_post(&mut lab, &long, "version", 200);
    let file = lab.run("config export");
    let mut lab = Lab::boot_with(&[""], |it| Settings { rtc: None, ..it });
    lab.world.put_file(0, "c.toml", file.as_bytes()).unwrap();
    lab.run("config apply c.toml");
    expect_post(&mut lab, &long, "version", 401);
    expect_post(&mut lab, &permanent, "version", 200);
    expect_error(&mut lab, "user token create al", "the time is unknown");
}

#[test]
fn capabilities_and_rules_name_users_and_a_successor_inherits_nothing() {
    let mut lab = Lab::boot(&[""]);
    let token = create_user(&mut lab, "al", "", 1);
    lab.run("cap grant user-al ADMIN 1h; cap standing user-al AUDIT");
    expect_post(&mut lab, &token, "cap/standing/api/none", 200);
    lab.run("security rule add at 1 deny user-al * command:version");
    expect_post(&mut lab, &token, "version", 403);
    lab.run("user delete al");
    for name in ["bo", "al"] {
        let token = create_user(&mut lab, name, "", 1);
        expect_post(&mut lab, &token, "cap/standing/api/all", 403);
        expect_post(&mut lab, &token, "audit/tail", 403);
        assert_contains(&lab.run("audit filter subject=user-al"), "api none");
        lab.run(&format!("user delete {name}"));
    }
    assert_contains(&lab.run("config history"), "user-al");
    lab.run("audit verify");
}

#[test]
fn an_operator_works_but_reaches_no_file_of_the_system() {
    let mut lab = Lab::boot(&["node=1 founders=1 cluster-key=0123456789abcdef0123456789abcdef"]);
    create_user(&mut lab, "root", "--role admin", 1);
    let token = create_user(&mut lab, "op", "--role operator", 2);

    lab.world
        .put_file(0, "a.wasm", &rayos_sim::programs::compile("hello").unwrap())
        .unwrap();
    let sleeper = rayos_sim::programs::compile("sleep").unwrap();
    lab.world.put_file(0, "sleep.wasm", &sleeper).unwrap();
    for name in ["one", "two", "three", "four", "open"] {
        lab.run(&format!("mkdir {name}; put {name}/hidden text"));
    }
    lab.run("schedule run sleep.wasm --name served --node 1 --memory 128K -v open:/x");
    lab.wait_ms(1000);

    lab.run("user console-login on");
    lab.run(&token);

    // The gate lets this pass, because a program may be anywhere.
    expect_error(&mut lab, "containers pull one/hidden", "permission denied");
    lab.run("containers create a.wasm -m 128K -v one:/x");
    lab.run("containers run a --name b -m 128K --restart no -v two:/x");
    lab.run("storage create fs.three --type block --size 1G");

    lab.run("schedule set served --env A=1");
    let config = lab.world.kernel(0).cx().config.current();
    assert!(
        !config
            .iter()
            .any(|(_, json)| json.contains("open:/x:noimport"))
    );

    lab.run("schedule set served --volume four:/x");
    lab.wait_ms(15_000);

    // The containers' configuration remembers what they may import.
    lab.world.power_cycle(0);
    lab.wait_ms(1000);
    lab.run(&token);
    lab.run("containers exec a");

    for name in ["one", "two", "three", "four", "open"] {
        let files = lab.run(&format!("containers volumes show {name}"));
        assert_eq!(files.contains("hidden"), name == "open", "{name}");
    }

    expect_error(&mut lab, "net fetch http://10.77.0.1/ -o x", "DISK_W");
}

#[test]
fn the_console_login_keeps_an_admin_and_survives_a_power_cut_and_an_export() {
    let mut lab = Lab::boot(&[""]);
    lab.run("user create root --role admin; user token create root");
    expect_error(&mut lab, "user console-login on", "needs an admin");
    let token = create_token(&mut lab, "root", "never");
    lab.run("user console-login on");
    lab.world.power_cycle(0);
    expect_error(&mut lab, "poweroff", "login required");
    let failed_at = lab.world.now();
    assert_contains(&lab.run(&token), "logged in as user-root");
    assert!(lab.world.now().since(failed_at) > Duration::from_millis(900));
    for line in [
        "user delete root",
        "user set root --role operator",
        "cap standing user-root AUDIT",
        "security rule add at 1 deny user-* * *",
    ] {
        expect_error(&mut lab, line, "needs an admin");
    }
    let file = lab.run("config export");
    assert!(!(lab.run("audit tail --count 100; log") + &file).contains(&token));
    let mut blank = Lab::boot(&[""]);
    blank.world.put_file(0, "c.toml", file.as_bytes()).unwrap();
    blank.run("config apply c.toml");
    expect_error(&mut blank, "version", "login required");
    blank.run(&token);
    blank.run("user console-login off; exit");
    blank.run("version");
}

#[test]
fn a_terminal_shows_neither_the_token_nor_the_previous_history() {
    let mut world = World::with_command_line("");
    let mut type_line = |line: &str| {
        world.feed(0, format!("{line}\r").as_bytes());
        world.run_for(Duration::from_secs(2));
        String::from_utf8_lossy(&world.serial(0).take_output()).into_owned()
    };
    let shown = type_line("user create root --role admin; user token create root --expires never");
    let token = shown
        .split_whitespace()
        .find(|word| word.len() == 32 && word.bytes().all(|it| it.is_ascii_hexdigit()))
        .unwrap();
    assert!(type_line("user console-login on").ends_with("token: "));
    assert!(!type_line("guess\t").contains("guess"));
    let shown = type_line(&format!("{token}x\x7f")) + &type_line("history");
    assert_contains(&shown, "logged in as user-root");
    assert!(
        !shown.contains(token) && !shown.contains("console-login"),
        "{shown}"
    );
    assert!(type_line("exit").ends_with("token: "));
}

#[test]
fn a_revoked_credential_stays_revoked_in_a_rollback_and_an_older_file() {
    let mut lab = Lab::boot(&[""]);
    let revoked = create_user(&mut lab, "al", "", 1);
    let kept = create_token(&mut lab, "al", "never");
    lab.run("user store-password al");
    let file = lab.run("config export");
    lab.world.put_file(0, "old.toml", file.as_bytes()).unwrap();
    let hash = String::from(SecretHash::of(revoked.as_bytes()));
    let key = fingerprint(1);

    lab.run(&format!("user token delete al {}", &hash[..8]));
    let warning = format!("still revoked: token {} of al", &hash[..8]);
    assert_contains(&lab.run("config rollback"), &warning);
    lab.run(&format!(
        "user key remove al {key}; user store-password al --revoke"
    ));
    let answer = lab.run("config apply old.toml");
    assert_contains(
        &answer,
        &format!("SSH key {key} of al, store password of al"),
    );
    expect_post(&mut lab, &revoked, "version", 401);
    expect_post(&mut lab, &kept, "version", 200);
    assert!(!lab.run("config export").contains(&key));

    // Adding a key by its command reinstates it.
    lab.run(&format!("user key add al {key}"));
    lab.run("config apply old.toml");
    assert_contains(&lab.run("config export"), &key);

    // A deleted user comes back without credentials. Without any token, the API would answer 403.
    create_user(&mut lab, "other", "", 2);
    lab.run("user delete al; config rollback");
    assert_contains(&lab.run("user list"), "al");
    expect_post(&mut lab, &kept, "version", 401);
}

#[test]
fn undoing_a_file_that_removed_a_user_lets_them_in_again_and_says_so() {
    let mut lab = Lab::boot(&[""]);
    let file = lab.run("config export");
    lab.world
        .put_file(0, "empty.toml", file.as_bytes())
        .unwrap();
    let token = create_user(&mut lab, "al", "", 1);
    lab.run("config apply empty.toml");
    assert_contains(&lab.run("config rollback"), "valid again: token");
    expect_post(&mut lab, &token, "version", 200);
}

#[test]
fn going_back_to_before_a_rotation_keeps_the_new_credentials() {
    let mut lab = Lab::boot(&[""]);
    let old = create_user(&mut lab, "al", "", 1);
    let file = lab.run("config export");
    lab.world.put_file(0, "old.toml", file.as_bytes()).unwrap();
    let new = create_token(&mut lab, "al", "never");
    let hash = String::from(SecretHash::of(old.as_bytes()));
    lab.run(&format!("user token delete al {}", &hash[..8]));
    lab.run(&format!("user key add al {}", fingerprint(2)));
    lab.run(&format!("user key remove al {}", fingerprint(1)));

    lab.run("config apply old.toml");
    expect_post(&mut lab, &old, "version", 401);
    expect_post(&mut lab, &new, "version", 200);
    assert_contains(&lab.run("config export"), &fingerprint(2));
}

#[test]
fn a_limit_to_a_project_does_not_cover_a_container_of_a_node() {
    let mut lab = Lab::boot(&[""]);
    let program = rayos_sim::programs::compile("sleep").unwrap();
    lab.world.put_file(0, "a.wasm", &program).unwrap();
    lab.run("containers run a.wasm --name shop-web -m 128K; schedule options shop-web");
    create_user(&mut lab, "root", "--role admin", 1);
    let token = create_user(&mut lab, "al", "--role operator --project shop", 2);
    lab.run("user console-login on");
    lab.run(&token);
    for action in ["options", "logs", "restart", "delete"] {
        expect_error(
            &mut lab,
            &format!("schedule {action} shop-web"),
            "permission denied",
        );
    }
}
