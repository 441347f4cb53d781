//! Tests of a user's share of commands, sessions and the audit trail.

use super::ways::*;
use crate::api::lab::Lab;
use crate::api::ssh_logins::log_in;
use crate::assert_contains;
use rayos_audit::TrailEvent;
use rayos_base::job::JobOptions;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_kernel::registry::Lookup;
use rayos_kernel::security::Security;
use rayos_sim::{DiskMode, Settings};

const REFUSAL: &str = "quota exceeded";

struct User {
    token: String,
    ssh_key: u8,
}

struct Site {
    lab: Lab,
    greedy: User,
    other: User,
    admin: User,
}

impl User {
    fn create(lab: &mut Lab, name: &str, role: &str, ssh_key: u8) -> Self {
        let token = create_user(lab, name, &format!("--role {role}"), ssh_key);
        Self { token, ssh_key }
    }

    /// Returns what a command answers soon. It goes on running unless it came by SSH.
    fn run(&self, lab: &mut Lab, way: Way, line: &str) -> String {
        let mut session = Session::open(lab, way, &self.token, self.ssh_key);
        String::from_utf8_lossy(&session.send(lab, line)).into()
    }
}

impl Site {
    fn boot() -> Self {
        let mut lab = Lab::boot_with(&[""], |it| Settings {
            memory_bytes: 256 << 20,
            ..it
        });
        Self {
            greedy: User::create(&mut lab, "greedy", "operator", 1),
            other: User::create(&mut lab, "other", "operator", 2),
            admin: User::create(&mut lab, "root", "admin", 3),
            lab,
        }
    }
}

/// The use of a limit.
fn used(lab: &mut Lab, limit: &str) -> u64 {
    let usages = lab.world.kernel(0).cx().usages();
    usages.iter().find(|it| it.name == limit).unwrap().peak()
}

#[test]
fn a_users_commands_fill_no_table() {
    let Site {
        mut lab,
        greedy,
        other,
        admin,
    } = Site::boot();
    let lab = &mut lab;
    lab.run("mkdir apps; put apps/a text; storage create data --type block --size 1M; storage write data 0 text");

    // The host accepts no connection, answers no ping, and the disk is silent.
    lab.world.machine(0).disks[0].set_mode(DiskMode::Silent);
    for (limit, line) in [
        ("PINGS_MAX", "net ping 10.77.0.9 --count 100"),
        ("HTTP_FETCHES_MAX", "net fetch http://10.77.0.9/"),
        ("FILE_COMMANDS_MAX", "put apps/a more"),
        ("VOLUME_COMMANDS_MAX", "storage write data 0 more"),
    ] {
        let mut client = log_in(lab, greedy.ssh_key, 0);
        for channel in 0..6 {
            client.open(lab, channel, b"exec", &[line.as_bytes()]);
        }
        assert_eq!(used(lab, limit), 5, "{limit}");

        let refusal = greedy.run(lab, Way::Http, line);
        assert_contains(&refusal, "HTTP/1.1 503 ");
        assert_contains(&refusal, REFUSAL);
        assert_contains(&greedy.run(lab, Way::Http, "uptime"), "200 OK");

        let sessions = [&other, &admin].map(|user| {
            let mut client = log_in(lab, user.ssh_key, 0);
            client.open(lab, 0, b"exec", &[line.as_bytes()]);
            client.stream
        });
        assert_eq!(used(lab, limit), 7, "{limit}");

        for stream in sessions.into_iter().chain([client.stream]) {
            lab.socket(stream).abort();
        }
        lab.wait_ms(50);
    }
}

#[test]
fn a_job_counts_towards_the_share_after_its_command_was_interrupted() {
    let Site {
        mut lab,
        greedy,
        other,
        ..
    } = Site::boot();
    let lab = &mut lab;
    // While all workers are busy, new jobs stay in the queue.
    for _ in 0..8 {
        let options = JobOptions::normal(Duration::from_secs(60));
        lab.world.kernel(0).cx().start_job(options, || ()).unwrap();
    }
    let request = http("PUT /images/a", &greedy.token, "Content-Length: 1\r\n") + "x";
    for _ in 0..5 {
        let stream = lab.request(0, 80, &request);
        lab.socket(stream).abort();
        lab.wait_ms(20);
    }
    let refused = lab.request(0, 80, &request);
    lab.expect_status(refused, 503);
    assert_contains(&other.run(lab, Way::Http, "ls"), "200 OK");
}

#[test]
fn uploads_of_users_leave_workers_for_the_next_user_and_the_admin() {
    let Site {
        mut lab,
        greedy,
        other,
        admin,
    } = Site::boot();
    let lab = &mut lab;
    let upload = |user: &User| http("PUT /secrets/a", &user.token, "Content-Length: 1\r\n");
    for _ in 0..3 {
        lab.request(0, 80, &upload(&greedy));
    }
    greedy.run(lab, Way::Http, "net ping 10.77.0.9 --count 100");
    let stream = lab.request(0, 80, &(upload(&other) + "x"));
    lab.expect_status(stream, 200);
    for _ in 0..2 {
        lab.request(0, 80, &upload(&other));
    }
    let stream = lab.request(0, 80, &(upload(&admin) + "x"));
    lab.expect_status(stream, 200);
}

#[test]
fn terminals_of_users_leave_some_for_the_next_user_and_the_admin() {
    let Site {
        mut lab,
        greedy,
        other,
        admin,
    } = Site::boot();
    for (user, count) in [(greedy, 5), (other, 1), (admin, 2)] {
        for _ in 0..count {
            open_terminal(&mut lab, &user.token);
        }
        let refused = request_terminal(&mut lab, &user.token);
        lab.expect_status(refused, 503);
    }
}

#[test]
fn a_users_transactions_in_the_shell_and_by_redis_have_one_share() {
    let Site {
        mut lab,
        greedy,
        other,
        admin,
    } = Site::boot();
    let lab = &mut lab;
    let answer = lab.run("user store-password greedy");
    let password = answer.split_whitespace().last().unwrap();
    assert_contains(&greedy.run(lab, Way::Http, "dtxn begin"), "200 OK");
    let requests = format!("AUTH greedy {password}\r\n") + &"DTXN BEGIN\r\n".repeat(128);
    let stream = lab.request(0, 6379, &requests);
    let replies = String::from_utf8(drain(lab, stream)).unwrap();
    assert_eq!(replies.matches("\n:").count(), 83, "{replies}");
    assert_contains(
        &greedy.run(lab, Way::Http, "dtxn begin"),
        "too many transactions",
    );
    for user in [other, admin] {
        assert_contains(&user.run(lab, Way::Http, "dtxn begin"), "200 OK");
    }
}

fn security(lab: &mut Lab) -> &mut Security {
    lab.world.kernel(0).cx().get_mut()
}

#[test]
fn a_user_who_floods_the_audit_trail_is_refused_and_adds_nothing() {
    let Site {
        mut lab,
        greedy,
        other,
        admin,
    } = Site::boot();
    let lab = &mut lab;
    let subject = Subject::parse("user-greedy").unwrap();
    let entries = |lab: &mut Lab| {
        let chain = security(lab).audit.chain();
        chain
            .iter()
            .filter(|it| it.entry.subject == subject)
            .count()
    };

    let mut ssh = Session::open(lab, Way::Ssh, &greedy.token, greedy.ssh_key);

    // Most of the flood is planted, which is faster.
    let now = lab.world.kernel(0).cx().now();
    for _ in 0..5380 {
        security(lab)
            .audit
            .append(now, TrailEvent::line_entered(subject, "df"));
    }

    assert_contains(&greedy.run(lab, Way::Http, "df"), "200 OK");
    for _ in 0..4 {
        ssh.send(lab, "df");
    }

    let before = entries(lab);
    assert_contains(&String::from_utf8_lossy(&ssh.send(lab, "df")), REFUSAL);
    for line in ["df", "reboot"] {
        assert_contains(&greedy.run(lab, Way::Http, line), "HTTP/1.1 503 ");
    }
    assert_contains(&greedy.run(lab, Way::Http, "uptime"), "200 OK");

    let login = log_in(lab, greedy.ssh_key, 0).stream;
    drain(lab, login);
    assert!(!lab.socket(login).may_recv());
    assert_eq!(entries(lab), before);

    assert_contains(
        &lab.run("status problems"),
        "no share left of the audit trail",
    );
    assert_contains(&lab.run("audit filter --verb shut-out"), "user-greedy");

    for user in [other, admin] {
        assert_contains(&user.run(lab, Way::Http, "df"), "200 OK");
    }

    security(lab).audit_share_window = Duration::from_millis(500);
    assert_contains(&greedy.run(lab, Way::Http, "df"), "200 OK");
}

#[test]
fn an_admin_can_roll_back_after_a_user_has_flooded_the_history() {
    let Site {
        mut lab,
        greedy,
        other,
        ..
    } = Site::boot();
    let lab = &mut lab;
    let status = lab.run("config status");
    let revision = status
        .lines()
        .find_map(|it| it.strip_prefix("revision"))
        .unwrap()
        .trim();
    lab.run("firewall add deny tcp from any to any port 2323");
    assert_contains(&other.run(lab, Way::Http, "lb create kept 8081"), "200 OK");
    let mut session = Session::open(lab, Way::Http, &greedy.token, greedy.ssh_key);
    for line in ["lb create flood 8082", "lb delete flood"].repeat(55) {
        assert_contains(&String::from_utf8_lossy(&session.send(lab, line)), "200 OK");
    }
    assert_contains(&lab.run("config history"), "user-other");
    assert_contains(&lab.run("config export"), "port 2323");
    let answer = lab.run(&format!("config rollback {revision}"));
    assert_contains(&answer, "later revisions have left the history");
    assert!(!lab.run("config export").contains("port 2323"));
}
