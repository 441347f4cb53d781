//! No user or workload can read or change what the kernel owns.

use super::gate::{actions, sample_argument};
use super::ways::*;
use crate::api::lab::Lab;
use crate::api::ssh_logins::strings;
use crate::assert_contains;
use crate::cluster::s3::{Key, signed_head_for};
use rayos_base::oneshot::channel;
use rayos_base::seeds::short_or_long;
use rayos_base::time::Duration;
use rayos_kernel::cluster::kv::{Database, TableUpdate};
use rayos_kernel::registry::Lookup;
use rayos_kernel::security::Security;
use rayos_kernel::storage::Storage;
use rayos_kernel::subsystem::{Argument, ArgumentKind, FullCommandName};
use rayos_kernel::workloads::containers::Containers;
use rayos_redis::resp::encode_request;
use rayos_sim::{Settings, programs};
use rayos_volumes::{
    BLOCK_BYTES, VolumeChange, VolumeCommand, VolumeKind, VolumeName, VolumeOwner,
};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Fills the planted volumes and files. It fits into a row of a hex dump.
const MARKER: &str = "HUSHHUSH";
/// The value in the planted table. It is another one, because the store's own writes copy it.
const TABLE_MARKER: &str = "TOPSECRET";
const TABLE: &str = "planted";
const TABLES: [&str; 3] = [TABLE, "config", "diststore"];
/// A file in each place that the kernel loads from or believes, and in a folder of an admin.
const FILES: [&str; 5] = [
    "archive/planted",
    "tls/key.pem",
    "images/planted",
    "backups/planted",
    "linux-runtime",
];
/// An operator's own file. It serves as a program and as a raw disk image.
const OWN_FILE: &str = "apps/x.wasm";
const TIMEOUT: Duration = Duration::from_secs(10);

fn put_own_file(lab: &mut Lab) {
    let program = programs::compile("hello").unwrap();
    lab.world.put_file(0, OWN_FILE, &program).unwrap();
}

/// Boots a node whose store and distributed storage have their volumes.
fn boot() -> Lab {
    let mut lab = Lab::boot_with(&[""], |it| Settings {
        memory_bytes: 2 << 30,
        ..it
    });
    lab.run("diststore start --replicas 1; diststore put notes/a replicated; mkdir apps");
    put_own_file(&mut lab);
    let long = [b'x'; 15_000];
    let large =
        [b"a", b"b", b"c"].map(|key| encode_request(&[b"SETRANGE", key, b"262140", b"last"]));
    let churn = std::iter::repeat_n(encode_request(&[b"SET", b"churn", &long]), 9);
    for request in large.into_iter().chain(churn) {
        let (reply, receiver) = channel();
        let database = lab.world.kernel(0).cx().get_mut::<Database>();
        database.execute(request, None, reply).unwrap();
        lab.world.wake(0);
        assert!(lab.world.run_until(TIMEOUT, |_| receiver.is_ready()));
    }
    lab.run("kv set greeting stored");
    lab.wait_ms(1000);
    lab
}

fn volumes_of(lab: &mut Lab, owner: VolumeOwner) -> Vec<String> {
    let mut names = Vec::new();
    let volumes = &lab.world.kernel(0).cx().get::<Storage>().volumes;
    volumes.visit_volumes(owner, &mut |volume| names.push(volume.name.to_string()));
    names
}

#[track_caller]
fn assert_data_survives_a_power_cut(lab: &mut Lab, login: Option<&str>) {
    lab.world.power_cycle(0);
    lab.wait_ms(3000);
    if let Some(token) = login {
        lab.run(token);
    }
    assert_contains(&lab.run("kv get greeting"), "stored");
    assert_contains(&lab.run("diststore get notes/a"), "replicated");
}

#[test]
fn even_an_admin_finds_only_the_volumes_of_users() {
    let lab = &mut boot();
    for owner in [VolumeOwner::Store, VolumeOwner::Diststore] {
        let name = volumes_of(lab, owner).pop().unwrap();
        assert_contains(
            &lab.run(&format!("storage volumes | where owner={owner}")),
            &name,
        );
        for line in [
            "snapshot NAME s",
            "read NAME 0",
            "qos NAME --iops 1 --bandwidth none",
            "detach NAME",
            "delete NAME",
        ] {
            let answer = lab
                .world
                .exec(0, &format!("storage {}", line.replace("NAME", &name)));
            assert_contains(&answer.text, "no such volume");
        }
        // This creates a second volume of that name.
        lab.run(&format!(
            "storage create {name} --type block --size 1M; vm import {OWN_FILE} {name}"
        ));
        assert!(volumes_of(lab, VolumeOwner::Users).contains(&name));
    }
    assert_data_survives_a_power_cut(lab, None);
}

#[test]
fn a_volume_with_the_name_of_a_backups_copy_is_saved_like_any_other() {
    let mut lab = Lab::boot(&[""]);
    lab.run("storage create rayos.backup.clone --type block --size 1M; storage write rayos.backup.clone 0 mine");
    lab.run("storage attach rayos.backup.clone 1; backup target add local backups");
    lab.run("backup create local");
    lab.run("storage detach rayos.backup.clone; storage delete rayos.backup.clone");
    lab.run("backup restore local --force");
    lab.run("storage detach rayos.backup.clone");
    assert_contains(
        &lab.run("storage read rayos.backup.clone 0 --count 4"),
        "mine",
    );
}

#[test]
fn a_power_cut_in_an_import_leaves_no_volume() {
    let mut lab = Lab::boot(&[""]);
    lab.world
        .put_file(0, "image", &vec![b'i'; 1 << 20])
        .unwrap();
    lab.world.feed(0, b"vm import image disk\n");
    let is_unpacking = lab.world.run_until(TIMEOUT, |world| {
        let mut written = 0;
        let volumes = &world.kernel(0).cx().get::<Storage>().volumes;
        for owner in VolumeOwner::ALL {
            volumes.visit_volumes(owner, &mut |it| {
                written += usize::from(it.referenced_bytes > 0)
            });
        }
        written == 2
    });
    assert!(is_unpacking);
    lab.world.power_cycle(0);
    lab.wait_ms(1000);
    assert_contains(&lab.run("storage volumes"), "volumes:\nnone");
    lab.run("vm import image disk");
    lab.world.power_cycle(0);
    assert_contains(&lab.run("storage read disk 1020K --count 4"), "iiii");
    assert_eq!(volumes_of(&mut lab, VolumeOwner::Users), ["disk"]);
}

#[test]
fn a_power_cut_in_an_import_leaves_the_old_contents() {
    let mut lab = Lab::boot(&[""]);
    lab.world
        .put_file(0, "image", &vec![b'i'; 1 << 20])
        .unwrap();
    lab.run("storage create disk --type block --size 2M; storage write disk 0 head; storage write disk 1M tail");

    lab.world.feed(0, b"vm import image disk\n");
    let is_unpacking = lab.world.run_until(TIMEOUT, |world| {
        let mut written = 0;
        let volumes = &world.kernel(0).cx().get::<Storage>().volumes;
        for owner in VolumeOwner::ALL {
            volumes.visit_volumes(owner, &mut |it| {
                written += usize::from(it.referenced_bytes > 100_000)
            });
        }
        written == 2
    });
    assert!(is_unpacking);

    // Whatever is written so far becomes durable.
    let storage = lab.world.kernel(0).cx().get_mut::<Storage>();
    let generation = storage.volumes.durable_generation();
    storage.volumes.request_commit();
    assert!(lab.world.run_until(TIMEOUT, |world| {
        let volumes = &world.kernel(0).cx().get::<Storage>().volumes;
        volumes.durable_generation() > generation
    }));

    lab.world.power_cycle(0);
    assert_contains(&lab.run("storage read disk 0 --count 4"), "head");

    lab.run("vm import image disk");
    lab.world.power_cycle(0);
    assert_contains(&lab.run("storage read disk 0 --count 4"), "iiii");
    assert_contains(&lab.run("storage read disk 1M --count 4"), "tail");
}

fn kernel_owners() -> impl Iterator<Item = VolumeOwner> {
    VolumeOwner::ALL
        .into_iter()
        .filter(|it| *it != VolumeOwner::Users)
}

/// Runs a command of the pool as the kernel does, and returns the block that it has read.
fn run_as(lab: &mut Lab, owner: VolumeOwner, command: VolumeCommand) -> Box<[u8]> {
    let (reply, receiver) = channel();
    let volumes = &mut lab.world.kernel(0).cx().get_mut::<Storage>().volumes;
    volumes.start_command(owner, reply, command.into()).unwrap();
    lab.world.wake(0);
    lab.world.run_until(TIMEOUT, |_| receiver.is_ready());
    let completed = receiver.try_recv().unwrap().unwrap();
    completed.into_output().unwrap().block
}

fn marked_block() -> Vec<u8> {
    MARKER.repeat(BLOCK_BYTES / MARKER.len()).into()
}

fn planted_volume(owner: VolumeOwner) -> VolumeName {
    VolumeName::truncated(&format!("of-{owner}"))
}

/// Gives every owner a volume, because this node runs no Linux container, and backups and imports end.
fn plant(lab: &mut Lab) {
    for owner in kernel_owners() {
        let volume = planted_volume(owner);
        let create = VolumeChange::Create {
            name: volume.clone(),
            kind: VolumeKind::Block,
            bytes: 1 << 20,
            user: None,
        };
        run_as(lab, owner, VolumeCommand::Change(create));
        let write = VolumeCommand::WriteBlock {
            volume,
            offset: 0,
            bytes: marked_block().into(),
            is_synced: true,
        };
        run_as(lab, owner, write);
    }

    let volume = planted_volume(VolumeOwner::Containers);
    let snapshot = VolumeChange::Snapshot {
        volume,
        name: VolumeName::truncated("image"),
        user: None,
    };
    run_as(
        lab,
        VolumeOwner::Containers,
        VolumeCommand::Change(snapshot),
    );

    lab.run("mkdir tls; mkdir images; mkdir backups; mkdir archive");
    for path in FILES {
        lab.world.put_file(0, path, &marked_block()).unwrap();
    }

    let database = lab.world.kernel(0).cx().get_mut::<Database>();
    let update = database.update_table(TableUpdate::new(TABLE).put("field", TABLE_MARKER));
    lab.world.wake(0);
    assert!(lab.world.run_until(TIMEOUT, |_| update.is_ready()));
}

/// The names of the kernel's volumes, snapshots, files, folders and tables.
fn names(lab: &mut Lab) -> Vec<String> {
    let mut names = Vec::from_iter(kernel_owners().flat_map(|owner| volumes_of(lab, owner)));
    let volumes = &lab.world.kernel(0).cx().get::<Storage>().volumes;
    for owner in kernel_owners() {
        volumes.visit_snapshots(owner, &mut |it| names.push(it.name.to_string()));
    }
    names.extend(FILES.map(String::from));
    names.extend(
        FILES
            .iter()
            .filter_map(|path| Some(path.split_once('/')?.0.to_string())),
    );
    names.extend(TABLES.map(String::from));
    names
}

/// Describes all that must stay as it is. An admin must be logged in.
fn state(lab: &mut Lab) -> Vec<String> {
    let mut state = Vec::new();
    for owner in kernel_owners() {
        let read = VolumeCommand::Read {
            volume: planted_volume(owner),
            offset: 0,
            bytes: BLOCK_BYTES,
        };
        assert!(*run_as(lab, owner, read) == marked_block(), "{owner}");
        let volumes = &lab.world.kernel(0).cx().get::<Storage>().volumes;
        volumes.visit_volumes(owner, &mut |it| {
            state.push(format!(
                "{} {:?} {:?} {:?}",
                it.name, it.tenant, it.limits, it.latest_snapshot
            ));
        });
        volumes.visit_snapshots(owner, &mut |it| state.push(it.name.to_string()));
    }
    state.extend(FILES.map(|path| lab.run(&format!("sum {path}"))));
    state.extend(["user list", "diststore keys"].map(|line| lab.run(line)));
    let table = lab.world.kernel(0).cx().get::<Database>().table(TABLE);
    state.push(format!("version {}", table.unwrap().0));
    // A copy in a file or a volume of the users would add sectors.
    let sectors = lab.world.machine(0).disks[0].durable_contents().chunks(512);
    let marked = sectors.filter(|it| it.starts_with(MARKER.as_bytes()));
    state.push(format!("{} marked sectors", marked.count()));
    state
}

fn is_text(argument: &Argument) -> bool {
    matches!(
        argument.kind,
        ArgumentKind::Text | ArgumentKind::File | ArgumentKind::Service | ArgumentKind::Phrase(_)
    )
}

/// Stands for the name of an object in a command line.
const NAME: &str = "\0";

/// The lines of one action.
struct Attempts {
    /// Names only what is the user's own.
    harmless: String,
    /// One for each argument that is a text, with `NAME` in its place.
    by_argument: Vec<String>,
    /// The same for each option that has a value.
    by_option: Vec<String>,
}

fn attempts() -> Vec<Attempts> {
    let mut all = Vec::new();
    for (command, action) in actions() {
        let line_with_name_at = |position: Option<usize>| {
            let mut line = FullCommandName { command, action }.to_string();
            for (index, argument) in action.arguments.iter().enumerate() {
                let value = match argument.kind {
                    _ if position == Some(index) => NAME.into(),
                    _ if !argument.is_required && position < Some(index) => continue,
                    ArgumentKind::Flag => continue,
                    ArgumentKind::File => OWN_FILE.into(),
                    // A name that another action has created would end this one early.
                    _ if sample_argument(argument) == "x" => format!("x{}", all.len()),
                    _ => sample_argument(argument),
                };
                line = format!("{line} {}", format!("{} {value}", argument.option).trim());
            }
            line
        };

        let harmless = line_with_name_at(None);
        let positions =
            (0..action.arguments.len()).filter(|index| is_text(&action.arguments[*index]));
        let by_argument = Vec::from_iter(positions.map(Some).map(line_with_name_at));
        let mut by_option = Vec::new();
        for option in action.option_table() {
            if option.value_name().is_some() {
                by_option.push(format!("{harmless} {} {NAME}", option.long_name()));
            }
        }

        if !by_argument.is_empty() || !by_option.is_empty() {
            all.push(Attempts {
                harmless,
                by_argument,
                by_option,
            });
        }
    }
    all
}

struct User {
    name: &'static str,
    ssh_key: u8,
    token: String,
    store_password: String,
    s3_key: Key,
}

impl User {
    fn create(lab: &mut Lab, role: &'static str, ssh_key: u8) -> Self {
        let token = create_user(lab, role, &format!("--role {role}"), ssh_key);
        Self {
            name: role,
            ssh_key,
            token,
            store_password: last_word(&lab.run(&format!("user store-password {role}"))),
            s3_key: Key(
                role,
                last_word(&lab.run(&format!("diststore keys create {role} --user {role}"))),
            ),
        }
    }
}

fn last_word(text: &str) -> String {
    text.split_whitespace().last().unwrap().into()
}

struct Attack {
    lab: Lab,
    names: Vec<String>,
    secrets: Vec<String>,
}

impl Attack {
    #[track_caller]
    fn check(&self, request: &str, answer: &[u8]) -> String {
        let answer = String::from_utf8_lossy(answer);
        for secret in &self.secrets {
            assert!(
                !answer.contains(secret),
                "{request} shows {secret}: {answer}"
            );
        }
        answer.into()
    }

    /// An earlier command may have overwritten or removed the file that the line needs.
    fn prepare(&mut self, line: &str) {
        if line.contains(OWN_FILE) {
            put_own_file(&mut self.lab);
        }
    }

    fn send(&mut self, session: &mut Session, user: &User, way: Way, line: &str) -> String {
        let answer = session.send(&mut self.lab, line);
        // A command that waits must not hold up the next ones.
        if let Session::Http(stream, _) | Session::WebSocket(stream) = session
            && answer.is_empty()
        {
            self.lab.socket(*stream).abort();
            *session = Session::open(&mut self.lab, way, &user.token, user.ssh_key);
        }
        self.check(&format!("{} by {way:?}: {line}", user.name), &answer)
    }

    /// All ways lead to the same handlers, and most options take numbers. So the short form tries every name only in
    /// the console's arguments, and elsewhere takes the names in turn.
    fn by_shell(&mut self, user: &User, way: Way, attempts: &[Attempts]) {
        let session = &mut Session::open(&mut self.lab, way, &user.token, user.ssh_key);
        let names = self.names.clone();
        let [per_argument, per_option] = match way {
            _ if short_or_long(false, true) => [names.len(); 2],
            Way::Console => [names.len(), 4],
            _ => [1, 1],
        };
        let mut rotation = names.iter().cycle().skip(way as usize);
        for action in attempts {
            let by_argument = action.by_argument.iter().map(|line| (line, per_argument));
            let by_option = action.by_option.iter().map(|line| (line, per_option));
            for (line, count) in by_argument.chain(by_option) {
                self.prepare(line);
                for name in rotation.by_ref().take(count) {
                    self.send(session, user, way, &line.replace(NAME, name));
                }
            }
        }
        assert_contains(&self.send(session, user, way, "user whoami"), user.name);
    }

    /// Leaves out the actions that the role may not run at all. `roles.rs` tests that every way in refuses those.
    fn permitted_attempts(&mut self, user: &User) -> Vec<Attempts> {
        let session = &mut Session::open(&mut self.lab, Way::Console, &user.token, user.ssh_key);
        let mut permitted = attempts();
        permitted.retain(|it| {
            self.prepare(&it.harmless);
            let answer = self.send(session, user, Way::Console, &it.harmless);
            !answer.contains("permission denied")
        });
        self.lab.run("exit");
        permitted
    }

    fn by_sftp(&mut self, user: &User) {
        let mut client = open_sftp(&mut self.lab, user.ssh_key);
        let mut send = |attack: &mut Self, kind: u8, subject: &[u8], rest: &[u8]| {
            let packet = [&[kind, 0, 0, 0, 1][..], &strings(&[subject]), rest].concat();
            let answer = send_sftp(&mut attack.lab, &mut client, &packet);
            attack.check(&format!("SFTP {kind} {}", subject.escape_ascii()), &answer);
            answer
        };

        let mut paths = vec!["/volumes/own".to_string()];
        for name in &self.names {
            paths.extend([format!("/volumes/{name}"), name.clone()]);
        }

        let mut has_read = false;
        for path in paths {
            // Open for reading and read, then open for writing and write, at offset 0.
            let read = [&[0; 8][..], &64u32.to_be_bytes()].concat();
            let write = [&[0; 8][..], &strings(&[b"forged"])].concat();
            for (flags, kind, rest) in [(1, 5, read), (2, 6, write)] {
                let answer = send(self, 3, path.as_bytes(), &[0, 0, 0, flags, 0, 0, 0, 0]);
                // A reply with a handle: its type, the request's number, and the handle's length.
                let reply = answer
                    .windows(8)
                    .position(|it| it == [102, 0, 0, 0, 1, 0, 0, 0]);
                if let Some(at) = reply {
                    let handle = &answer[at + 9..][..usize::from(answer[at + 8])];
                    let answer = send(self, kind, handle, &rest);
                    has_read |= String::from_utf8_lossy(&answer).contains("mine");
                    send(self, 4, handle, &[]);
                }
            }

            send(self, 18, path.as_bytes(), &strings(&[b"apps/moved"]));
            send(self, 13, path.as_bytes(), &[]);
        }

        assert_eq!(has_read, user.name == "operator");
    }

    fn by_redis(&mut self, user: &User) {
        let login = format!("AUTH {} {}\r\n", user.name, user.store_password);
        let stream = self.lab.request(0, 6379, &login);
        assert_eq!(drain(&mut self.lab, stream), b"+OK\r\n");
        for name in TABLES {
            // The tables are in the database after the last one.
            for line in [
                "SELECT 16",
                "HGETALL NAME",
                "DUMP NAME",
                "HSET NAME field forged",
                "COPY NAME NAME DB 16 REPLACE",
                "MOVE NAME 16",
                "SWAPDB 0 16",
                "EVAL \"redis.pcall('select', 16) return redis.call('hgetall', 'NAME')\" 0",
                "DEL NAME",
            ] {
                self.lab.send(stream, line.replace("NAME", name) + "\r\n");
                let answer = drain(&mut self.lab, stream);
                assert!(!self.check(line, &answer).is_empty(), "{line}");
            }
        }
    }

    fn by_s3(&mut self, user: &User) {
        let mut send = |method: &str, path: &str, source: &str| {
            let head = signed_head_for(method, path, source, &user.s3_key, "0");
            let stream = self.lab.request(0, 9000, &head);
            let answer = drain(&mut self.lab, stream);
            self.lab.socket(stream).abort();
            self.check(&head, &answer)
        };
        assert_contains(&send("GET", "/notes/a", ""), "replicated");
        for name in TABLES {
            for path in [
                format!("/{name}/field"),
                format!("/notes/../../{name}/field"),
            ] {
                send("GET", &path, "");
                send("PUT", "/notes/copy", &path);
                send("GET", "/notes/copy", "");
                send("PUT", &path, "");
                send("DELETE", &path, "");
            }
        }
    }

    /// Uses a running container's credential. Its `wasi:keyvalue` is a Redis client with the same one.
    fn by_credential(&mut self, container: &str) {
        let table = &self.lab.world.kernel(0).cx().get::<Containers>().table;
        let credential = table.get(container).unwrap().credential.as_ref().unwrap();
        let name: &str = credential.name.clone().leak();
        let workload = User {
            name,
            ssh_key: 0,
            token: credential.secret.clone(),
            store_password: credential.secret.clone(),
            s3_key: Key(name, credential.secret.clone()),
        };
        self.by_redis(&workload);
        self.by_s3(&workload);
        // The API does not know the credential.
        for start in [
            "POST /api/v1/cat/tls%2Fkey.pem",
            "POST /api/v1/rm/tls%2Fkey.pem",
            "POST /api/v1/storage/read/of-store/0",
        ] {
            let request = http(start, &workload.token, "Content-Length: 0\r\n");
            let stream = self.lab.request(1, 80, &request);
            self.lab.expect_status(stream, 401);
            self.lab.socket(stream).abort();
        }
    }

    /// A workload's ways in are its volumes, and the servers of its node.
    fn by_workload(&mut self, operator: &User) {
        let session = &mut Session::open(
            &mut self.lab,
            Way::Console,
            &operator.token,
            operator.ssh_key,
        );

        let mut exported = 0;
        for name in self.names.clone() {
            for line in [
                "containers run apps/x.wasm --name thief --volume NAME:/x",
                "containers volumes export NAME apps/NAME",
                "containers delete thief",
                "storage delete fs.NAME",
            ] {
                let answer = self.send(
                    session,
                    operator,
                    Way::Console,
                    &line.replace("NAME", &name),
                );
                exported += usize::from(answer.contains("files copied"));
            }
        }
        assert!(exported > 0);

        let program = programs::compile("sleep").unwrap();
        self.lab
            .world
            .put_file(0, "apps/spy.wasm", &program)
            .unwrap();
        let mut line = String::from("containers run apps/spy.wasm --memory 128K --bucket notes");
        for name in TABLES {
            line += &format!(" --key-prefix {name} --bucket {name}");
        }
        self.lab.run(&line);

        self.by_credential("spy");
        self.lab.run("containers stop spy; containers delete spy");
        self.lab.run("exit");
    }
}

#[test]
fn no_command_by_any_way_in_shows_or_changes_what_the_kernel_owns() {
    let mut lab = boot();
    // Otherwise most commands would be refused before they reach their handlers.
    let security = lab.world.kernel(0).cx().get_mut::<Security>();
    security.audit_share_window = Duration::ZERO;
    plant(&mut lab);
    let admin = User::create(&mut lab, "admin", 1);
    let reader = User::create(&mut lab, "reader", 2);
    let operator = User::create(&mut lab, "operator", 3);
    let target = lab.run("backup target add local backups");
    let backup_key = target
        .lines()
        .find(|it| it.starts_with("backup_key"))
        .unwrap();
    lab.run("storage create own --type block --size 1M; storage write own 0 mine");
    // The first event creates the volume of the history.
    lab.wait_ms(2000);
    let before = state(&mut lab);
    lab.run("user console-login on");
    let mut attack = Attack {
        names: names(&mut lab),
        secrets: vec![
            MARKER.into(),
            TABLE_MARKER.into(),
            admin.s3_key.1,
            last_word(backup_key),
        ],
        lab,
    };

    for user in [&reader, &operator] {
        attack.by_s3(user);
        attack.by_redis(user);
        attack.by_sftp(user);
    }
    attack.by_workload(&operator);
    for user in [&reader, &operator] {
        let attempts = attack.permitted_attempts(user);
        assert!(attempts.len() > 20, "{}", attempts.len());
        for way in [Way::Console, Way::Ssh, Way::Http, Way::WebSocket] {
            attack.by_shell(user, way, &attempts);
        }
        attack.lab.run("exit");
    }

    let lab = &mut attack.lab;
    lab.run(&admin.token);
    assert_eq!(state(lab), before);
    assert_data_survives_a_power_cut(lab, Some(&admin.token));
}

/// The test above would notice a leak: the same attack fails it if an admin makes it.
#[test]
fn the_search_for_secrets_finds_what_an_admin_reads() {
    let mut lab = Lab::boot(&[""]);
    lab.run("diststore start --replicas 1");
    lab.world.put_file(0, "key", MARKER.as_bytes()).unwrap();
    let admin = User::create(&mut lab, "admin", 1);
    lab.run("user console-login on");
    let mut attack = Attack {
        lab,
        names: vec!["key".into()],
        secrets: vec![MARKER.into()],
    };
    let attempts = [Attempts {
        harmless: String::new(),
        by_argument: vec![format!("cat {NAME}")],
        by_option: Vec::new(),
    }];
    let mut assert_is_found = |by: &dyn Fn(&mut Attack)| {
        let panic = catch_unwind(AssertUnwindSafe(|| by(&mut attack))).unwrap_err();
        let message = panic.downcast::<String>().unwrap();
        assert_contains(&message, &format!("shows {MARKER}"));
    };
    for way in [Way::Console, Way::Ssh, Way::Http, Way::WebSocket] {
        assert_is_found(&|attack| attack.by_shell(&admin, way, &attempts));
    }
    assert_is_found(&|attack| attack.by_sftp(&admin));
}

#[test]
fn a_retained_root_disk_without_a_container_is_deleted() {
    let lab = &mut boot();
    let create = VolumeChange::Create {
        name: VolumeName::truncated("root.0"),
        kind: VolumeKind::Block,
        bytes: 1 << 20,
        user: None,
    };
    run_as(lab, VolumeOwner::Containers, VolumeCommand::Change(create));
    lab.wait_ms(8000);
    assert!(volumes_of(lab, VolumeOwner::Containers).is_empty());
}
