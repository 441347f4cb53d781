//! Every command, by every way in, with every role.
//!
//! The expectations follow `docs/guide/users.md`. They give an operator whole commands with exceptions, while the kernel
//! lists single actions, so a new action of such a command fails here until somebody has decided who may run it.

use super::gate::{actions, sample};
use super::ways::*;
use crate::api::lab::Lab;
use crate::api::ssh_logins::strings;
use rayos_base::time::Duration;
use rayos_kernel::registry::{Lookup, REGISTRY};
use rayos_kernel::security::Security;
use rayos_kernel::subsystem::*;

const LIMITS: &str = "--key-prefix web/ --bucket pics";
const READER: &str = "kv get, kv list, kv watch, diststore get, diststore list, containers logs, containers secrets, cron logs, \
    project logs, schedule logs, schedule crashes, threat status, threat events, threat baselines, config history, cluster timeline, \
    trace spans, trace show";
const OPERATOR: &str = "containers, schedule, project, vm, network, lb, mesh, kv, dtxn, diststore, storage, monitor, dhcp, ls, \
    df, net ping, net dns, net fetch, cluster ping, cron";
/// Includes the actions whose sample names a file outside `apps/`.
const NOT_OPERATOR: &str = "containers secrets create, schedule apply, schedule policy, vm import, \
    vm display, vm restore, network connect, network disconnect, network nat add, network nat remove, network mirror, \
    network capture, kv restore, diststore start, diststore keys, diststore keys create, diststore keys delete, \
    diststore rebalance, diststore drain, diststore undrain, storage format, storage accept-loss, storage join, \
    storage degraded, storage system delete, storage unlock, storage seal, monitor receiver add, \
    monitor receiver remove, monitor test, monitor heartbeat, containers volumes import, \
    containers volumes export, containers registry set, mesh serve, project shared add, project shared remove, \
    project shared grant, project shared revoke";

/// Lines whose arguments decide, with the users other than the admin who may run them.
const LINES: &[(&str, &str)] = &[
    ("cat apps/a", "operator"),
    ("cat apps/../tls/key.pem", ""),
    ("schedule apply -", "operator"),
    ("schedule apply /projects/a/compose.yaml", "operator"),
    ("containers secrets create a /projects/a/b", ""),
    ("cat -", ""),
    ("containers volumes import a apps/a", "operator"),
    ("cat apps2/a", ""),
    ("cp apps/a apps/b", "operator"),
    ("cp tls/key.pem apps/a", ""),
    ("mv apps/a rayos.cfg", ""),
    ("containers secrets create a apps/a", "operator"),
    ("containers secrets create apps tls/key.pem", ""),
    ("vm create a kernel=apps/a", "operator"),
    ("vm create a kernel=apps/a initrd=tls/key.pem", ""),
    ("schedule vm a kernel=apps/a initrd=tls/key.pem", ""),
    ("vm create a --kernel apps/a", "operator"),
    ("vm create a --kernel apps/a --initrd=tls/key.pem", ""),
    ("vm create a --image http://a/b", "operator"),
    ("vm create a --image tls/key.pem", ""),
    ("vm create a --image apps/a --user-data tls/key.pem", ""),
    ("services vm a --kernel tls/key.pem", ""),
    ("vm create --kernel tls/key.pem a", ""),
    ("schedule set web --secret db", "operator"),
    ("cluster remove 3", ""),
    ("cluster admit a", ""),
    ("cluster code", ""),
    ("cluster rescue", ""),
    ("kv get web/a", "operator, limited, reader"),
    ("kv set web/a 1", "operator, limited"),
    ("kv list web/*", "operator, limited, reader"),
    ("kv list web*", "operator, reader"),
    ("diststore put pics/a 1", "operator, limited"),
    ("diststore list pics", "operator, reader"),
    ("schedule scale web 2", "operator"),
    ("project stop web", "operator"),
    ("containers secrets delete web", "operator"),
    ("schedule run web --name web --key-prefix web/", "operator"),
];

fn has(list: &str, name: &str) -> bool {
    list.split(", ").any(|it| it == name)
}

fn cases(user: &str) -> Vec<(String, bool)> {
    // `watch` is a prefix of other commands, not one that is authorised itself.
    let all = actions()
        .filter(|it| it.0.name != "watch")
        .map(|(command, action)| {
            let name = FullCommandName { command, action }.to_string();
            let is_operated =
                (has(OPERATOR, command.name) || has(OPERATOR, &name)) && !has(NOT_OPERATOR, &name);
            let is_allowed = match user {
                "admin" => true,
                "operator" => is_operated || has(READER, &name),
                "reader" => has(READER, &name),
                _ => false,
            };
            (
                sample(command, action),
                is_allowed || action.access == READ_ONLY,
            )
        });
    let lines = LINES
        .iter()
        .map(|it| (it.0.into(), user == "admin" || has(it.1, user)));
    all.chain(lines).collect()
}

/// Boots a node that records the decision on each command, but runs none: an admin's would wreck the node.
fn boot(user: &str) -> (Lab, String) {
    let mut lab = Lab::boot(&["debug=1"]);
    create_user(&mut lab, "root", "--role admin", 1);
    let role = user.replace("limited", &format!("operator {LIMITS}"));
    let token = create_user(&mut lab, user, &format!("--role {role}"), 2);
    lab.run("storage create data --type object --size 1M");
    lab.run("user console-login on");
    // All commands by all ways come close to a user's share of the audit trail.
    let security = lab.world.kernel(0).cx().get_mut::<Security>();
    security.audit_share_window = Duration::ZERO;
    lab.world
        .kernel(0)
        .cx()
        .add_subsystem(Box::<Veto>::default());
    (lab, token)
}

/// A last subsystem. It sees only the commands that all others have allowed.
#[derive(Default)]
struct Veto(Vec<String>);

impl Registered for Veto {
    const INDEX: usize = REGISTRY.len();
}

impl Subsystem for Veto {
    fn authorize(
        &mut self,
        _: &mut KernelContext,
        request: &CommandRequest<'_>,
    ) -> Result<(), Failure> {
        self.0.push(request.subject.to_string());
        Err("not run".into())
    }
}

fn denials(lab: &mut Lab) -> u64 {
    let cx = lab.world.kernel(0).cx();
    cx.get::<Security>().operations_denied(&cx.handlers)
}

/// Returns whether the request was allowed, or `None` if it never came to a decision.
fn decision(lab: &mut Lab, user: &str, request: impl FnOnce(&mut Lab)) -> Option<bool> {
    let before = denials(lab);
    request(lab);
    let allowed = std::mem::take(&mut lab.world.kernel(0).cx().get_mut::<Veto>().0);
    match (&allowed[..], denials(lab) - before) {
        ([subject], 0) if *subject == format!("user-{user}") => Some(true),
        ([], 1) => Some(false),
        _ => None,
    }
}

#[test]
fn every_command_by_every_way_in_with_every_role() {
    let mut wrong = Vec::new();
    for user in ["admin", "operator", "limited", "reader"] {
        let (mut lab, token) = boot(user);
        for way in [Way::Console, Way::Ssh, Way::Http, Way::WebSocket] {
            let mut session = Session::open(&mut lab, way, &token, 2);
            for (line, expected) in cases(user) {
                let found = decision(&mut lab, user, |lab| _ = session.send(lab, &line));
                if found != Some(expected) {
                    wrong.push(format!("{user} by {way:?}: {line}: {found:?}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn sftp_and_the_other_routes_follow_the_roles() {
    // Open for reading, open for writing, remove, make directory and rename, with what follows the path.
    let operations: [(u8, &[u8]); 5] = [
        (3, &[0, 0, 0, 1, 0, 0, 0, 0]),
        (3, &[0, 0, 0, 26, 0, 0, 0, 0]),
        (13, &[]),
        (14, &[0; 4]),
        (18, b"\0\0\0\x01b"),
    ];

    let paths = [
        ("apps/a", 5, "admin, operator"),
        ("apps/../tls/key.pem", 5, "admin"),
        ("/projects/shop/a", 4, "admin, operator"),
        ("/volumes/data/a", 4, "admin, operator"),
    ];

    let routes = [
        ("PUT /images/web", "admin, operator"),
        ("PUT /secrets/web", "admin, operator"),
        ("GET /v2/db/manifests/latest", "admin, operator"),
        ("GET /projects/shop/a", "admin, operator"),
        ("PUT /projects/shop/a", "admin, operator"),
        ("GET /metrics", "admin, operator, limited, reader"),
        ("GET /live", "admin, operator, limited, reader"),
    ];

    for user in ["admin", "operator", "limited", "reader"] {
        let (mut lab, token) = boot(user);
        let mut client = open_sftp(&mut lab, 2);
        for (path, count, users) in paths {
            for (kind, rest) in &operations[..count] {
                let packet =
                    [&[*kind, 0, 0, 0, 1][..], &strings(&[path.as_bytes()]), rest].concat();
                let found = decision(&mut lab, user, |lab| {
                    _ = send_sftp(lab, &mut client, &packet)
                });
                assert_eq!(found, Some(has(users, user)), "{user}: {kind} {path}");
            }
        }

        for (route, users) in routes {
            let request = http(route, &token, "Content-Length: 1\r\n") + "x";
            let found = decision(&mut lab, user, |lab| _ = lab.request(0, 80, &request));
            assert_eq!(found, Some(has(users, user)), "{user}: {route}");
        }
    }
}

#[test]
fn a_limited_user_lists_only_the_containers_of_their_projects() {
    let lab = &mut Lab::boot_with(&[""], |it| rayos_sim::Settings {
        memory_bytes: 256 << 20,
        ..it
    });
    let program = rayos_sim::programs::compile("sleep").unwrap();
    lab.world.put_file(0, "a.wasm", &program).unwrap();
    for project in ["shop", "blog"] {
        lab.run(&format!(
            "schedule run a.wasm --name {project}-web --project {project} --memory 128K"
        ));
    }
    lab.world.run_for(Duration::from_secs(5));
    let ready = lab.run("schedule containers | where state=ready");
    crate::assert_contains(&ready, "ready");
    crate::assert_contains(&lab.run("cluster containers"), "blog-web");
    let token = create_user(lab, "alice", "--role reader --project shop", 1);
    let request = http(
        "POST /api/v1/cluster/containers",
        &token,
        "Content-Length: 0\r\n",
    );
    let stream = lab.request(0, 80, &request);
    let shown = String::from_utf8(drain(lab, stream)).unwrap();
    assert!(
        shown.contains("shop-web") && !shown.contains("blog"),
        "{shown}"
    );
}
