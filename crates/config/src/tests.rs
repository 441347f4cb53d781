//! Tests of the file format and of the replica.

use crate::*;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Default, Serialize, Deserialize)]
struct Server {
    port: u16,
    #[serde(default)]
    rules: Vec<String>,
}

impl Resource for Server {
    const KIND: Kind = Kind::named("server").overridable();
}

#[derive(Serialize, Deserialize)]
struct Password {
    value: String,
}

impl Resource for Password {
    const KIND: Kind = Kind::named("password").secret();
}

/// A resource with a flattened group, whose empty lists are not stored.
#[derive(Default, Serialize, Deserialize)]
struct App {
    #[serde(flatten)]
    groups: AppGroups,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct AppGroups {
    network: AppNetwork,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct AppNetwork {
    aliases: Vec<String>,
    ports: Vec<u16>,
}

impl Resource for App {
    const KIND: Kind = Kind::named("app");

    fn remove_defaults(json: &mut serde_json::Value) {
        let network = json["network"].as_object_mut().unwrap();
        network.retain(|_, list| !list.as_array().unwrap().is_empty());
    }
}

const SCHEMAS: &[Schema] = &[
    Schema::of::<Server>(),
    Schema::of::<Password>(),
    Schema::of::<App>(),
];
const HEAP_BYTES: usize = 1 << 20;

fn server(port: u16, rules: &[&str]) -> Server {
    Server {
        port,
        rules: rules.iter().map(|it| it.to_string()).collect(),
    }
}

#[test]
fn an_export_reads_back_without_its_secrets() {
    let mut config = Configuration::new(1);
    let mut blank = Configuration::new(1);
    config.put("a.b \"c\"", &server(1, &["\\ \n \x7f \x1b é ]"]));
    config.put(
        "db",
        &Password {
            value: "hunter2".into(),
        },
    );
    let text = export(&config, SCHEMAS);
    assert!(!text.contains("hunter2"));
    let file = ConfigFile::parse(&text, SCHEMAS, HEAP_BYTES).unwrap();
    file.apply_to(&mut blank);
    let [missing] = &blank.changes_to(&config)[..] else {
        panic!("{text}")
    };
    assert!(file.missing_secrets(&blank).eq([&missing.key]));
}

#[test]
fn errors_name_their_line() {
    let deep = format!("a = {}", "[".repeat(100));
    for (body, expected) in [
        (
            "[server.a]\nrules = []\nport = 70000",
            "line 4: server.a: invalid value",
        ),
        (
            "[server.a]\nport = 1\nrules = [\n'a',\n2,\n]",
            "line 6: server.a: invalid type",
        ),
        (
            "\n[server.a]\nrules = []",
            "line 3: server.a: missing field `port`",
        ),
        (
            "[server.a]\nport = 1\nrule = []",
            "line 4: unknown key \"rule\"",
        ),
        (
            "[app.a]\nnetwork.aliases = []\nnetwork.ports = 80",
            "line 4: app.a: invalid type",
        ),
        (
            "[app.a]\nnetwork.port = []",
            "line 3: unknown key \"port\"; expected one of aliases, ports",
        ),
        (
            "[sever.a]",
            "line 2: unknown kind \"sever\"; did you mean \"server\"?",
        ),
        ("[server.a]\nport = 1\nport = 2", "line 4: duplicate key"),
        ("[password.a]\nvalue = 'x'", "line 2: password.a is secret"),
        (
            "[node.2.password.a]",
            "line 2: password belongs to the cluster",
        ),
        ("[node.0.server.a]", "line 2: invalid node"),
        (&deep, "line 2: nested too deeply"),
        (&"[[a]]\n".repeat(1000), "not enough free memory"),
    ] {
        let text = format!("version = 1\n{body}\n");
        let error = ConfigFile::parse(&text, SCHEMAS, HEAP_BYTES).err().unwrap();
        assert!(error.text.starts_with(expected), "{body}: {}", error.text);
    }

    assert!(ConfigFile::parse("", SCHEMAS, HEAP_BYTES).is_err());
}

#[test]
fn a_default_may_be_written_but_is_not_stored() {
    let text = "version = 1\n[app.a]\nnetwork.aliases = []\nnetwork.ports = [80, 81]\n";
    let file = ConfigFile::parse(text, SCHEMAS, HEAP_BYTES).unwrap();
    let mut config = Configuration::new(1);
    file.apply_to(&mut config);
    assert_eq!(
        export(&config, SCHEMAS),
        "version = 1\n\n[app.a]\nnetwork.ports = [\n  80,\n  81,\n]\n"
    );

    let mut rewritten = config.clone();
    rewritten.put("a", &config.get::<App>("a").unwrap());
    assert!(rewritten == config);

    let error = config.error::<App>("a", "too many").at("ports");
    assert_eq!(file.locate(&error).text, "line 4: app.a: too many");
}

#[test]
fn a_diff_shows_only_the_lines_that_change() {
    let mut old = Configuration::new(1);
    let mut new = Configuration::new(1);
    old.put("a", &server(1, &["x", "y", "z"]));
    new.put("a", &server(1, &["x", "w", "z"]));
    assert_eq!(
        diff(&old.changes_to(&new), SCHEMAS),
        "  [server.a]\n  rules = [\n-   \"y\",\n+   \"w\",\n  ]\n"
    );
}

#[derive(Default)]
struct Table(BTreeMap<String, Vec<u8>>);

impl Table {
    fn publish(&mut self, replica: &ConfigReplica) {
        let PendingRevision { info, changes, .. } = &replica.pending()[0];
        for (field, value) in replica.propose(info, changes, true).writes {
            match value {
                Some(value) => self.0.insert(field, value),
                None => self.0.remove(&field),
            };
        }
    }

    fn deliver(&self, replica: &mut ConfigReplica) -> Vec<ResourceKey> {
        replica.rebase(
            replica.read_table(
                self.0
                    .iter()
                    .map(|(field, value)| (field.as_bytes(), &value[..])),
            ),
        )
    }
}

fn set_port(replica: &mut ConfigReplica, port: u16) {
    let mut draft = replica.current().clone();
    draft.put("a", &server(port, &[]));
    let info = RevisionInfo {
        id: port.into(),
        ..RevisionInfo::default()
    };
    replica.push_pending(PendingRevision {
        info,
        changes: replica.current().changes_to(&draft),
        is_atomic: false,
    });
}

fn port(config: &Configuration) -> u16 {
    config.get::<Server>("a").unwrap().port
}

#[test]
fn a_pending_change_never_overwrites_a_newer_one() {
    let mut table = Table::default();
    let [mut one, mut two] = [1, 2].map(|it| ConfigReplica::new(it, SCHEMAS.into()));
    set_port(&mut one, 1);
    set_port(&mut two, 2);
    table.publish(&one);
    assert_eq!((table.deliver(&mut two).len(), port(two.current())), (1, 1));
    set_port(&mut two, 3);
    table.publish(&two);
    // The first node has lost power before it learned that its revision was committed.
    let mut one = one.decode(&one.encode()).unwrap();
    assert_eq!((table.deliver(&mut one).len(), port(one.current())), (0, 3));
}

#[test]
fn history_and_pending_revisions_are_bounded() {
    let mut table = Table::default();
    let mut replica = ConfigReplica::new(1, SCHEMAS.into());
    (1..=1000).for_each(|port| set_port(&mut replica, port));
    assert!(replica.pending().len() < 500);
    while !replica.pending().is_empty() {
        table.publish(&replica);
        assert!(table.deliver(&mut replica).is_empty());
    }
    let oldest = replica.revision() - CONFIG_REVISIONS_MAX as u64;
    assert_eq!(port(&replica.at_revision(oldest).unwrap()), 900);
    assert!(replica.at_revision(oldest - 1).is_none());
}

#[test]
fn large_revisions_of_a_user_push_out_only_that_users() {
    let mut table = Table::default();
    let mut replica = ConfigReplica::new(1, SCHEMAS.into());
    let rule = "x".repeat(200 << 10);
    for port in 1..=6 {
        let (name, author, rule) = match port {
            ..=2 => ("a", "serial", ""),
            _ => ("b", "user-al", rule.as_str()),
        };
        let mut draft = replica.current().clone();
        draft.put(name, &server(port, &[rule]));
        let info = RevisionInfo {
            id: port.into(),
            author: author.into(),
            ..RevisionInfo::default()
        };
        replica.push_pending(PendingRevision {
            info,
            changes: replica.current().changes_to(&draft),
            is_atomic: false,
        });
        table.publish(&replica);
        table.deliver(&mut replica);
    }
    assert_eq!(port(&replica.at_revision(1).unwrap()), 1);
    assert_eq!(replica.missing_after(1), 3);
}

#[test]
fn a_row_is_decoded_once_until_it_changes() {
    let mut decodings = 0;
    let mut cached_port = |config: &Configuration| {
        let row = config.row(&config.key(Server::KIND, "a")).unwrap();
        let server = row.cached(|json| {
            decodings += 1;
            serde_json::from_str::<Server>(json).ok()
        });
        server.unwrap().port
    };
    let mut table = Table::default();
    let mut replica = ConfigReplica::new(1, SCHEMAS.into());

    for port in [1, 2] {
        set_port(&mut replica, port);
        assert_eq!(cached_port(replica.current()), port);

        table.publish(&replica);
        table.deliver(&mut replica);
        let mut draft = replica.current().clone();
        draft.put("a", &server(port, &[]));
        draft.put("b", &server(9, &[]));
        assert_eq!(cached_port(&draft), port);
    }
    assert_eq!(decodings, 2);
}

#[test]
fn an_index_is_built_again_only_after_its_kind_has_changed() {
    let mut builds = 0;
    let mut count = |config: &Configuration| {
        *config.cached_index(Server::KIND, |it| {
            builds += 1;
            it.rows(Server::KIND).count()
        })
    };
    let mut config = Configuration::new(1);
    config.put("a", &server(1, &[]));
    assert_eq!(count(&config), 1);

    let mut draft = config.clone();
    draft.set_owner(&config.key(Server::KIND, "a"), "alice");
    assert_eq!(count(&draft), 1);
    draft.put("b", &server(2, &[]));
    assert_eq!(count(&draft), 2);
    assert_eq!(count(&config), 1);

    draft.retain(|_| false);
    assert_eq!(count(&draft), 0);
    assert_eq!(builds, 3);
}
