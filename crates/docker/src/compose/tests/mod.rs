//! Tests of the requests for Compose files.

mod comparison;
mod interop;
mod needs_compose_corpus;

use super::*;
use crate::containers::ContainerConfig;
use crate::mounts::MountRequests;
use rayos_compose::model::MountSource;
use rayos_compose::{ComposeInput, NeededFiles, load, project_path};
use serde_json::json;

const EVERY_KEY: &str = include_str!("every-key.yaml");
/// The files beside `EVERY_KEY`.
const FILES: [(&str, &str); 2] = [(".env", "TOKEN=022"), ("variables", "FROM_FILE=1\nOTHER=2")];

fn load_with(
    text: &str,
    name: &str,
    file: &dyn Fn(&str) -> Option<Vec<u8>>,
) -> (Project, ComposeErrors) {
    let mut input = ComposeInput::new(text, Some(name.into()));
    loop {
        match load(&input) {
            Ok(loaded) => return loaded,
            Err(NeededFiles(paths)) => input
                .files
                .extend(paths.iter().map(|it| (it.clone(), file(it)))),
        }
    }
}

fn requests(text: &str) -> Result<ComposeRequests, String> {
    let file = |path: &str| FILES.iter().find(|it| it.0 == path).map(|it| it.1.into());
    let (project, errors) = load_with(text, "shop", &file);
    translate(project, errors, "/projects/shop").map_err(|it| it.messages().join("\n"))
}

fn service(text: &str, name: &str) -> ServiceRequest {
    let mut services = requests(text).unwrap().services.into_iter();
    services.find(|it| it.name == name).unwrap()
}

fn with_keys(keys: &str) -> String {
    format!("services: {{a: {{image: a, {keys}}}, b: {{image: b}}}}\nvolumes: {{v: }}")
}

fn body_of(keys: &str) -> Value {
    service(&with_keys(keys), "a").create_body(1, "a", &|_| None)
}

#[test]
fn every_field_that_compose_can_express_is_filled_in() {
    let body = service(EVERY_KEY, "web").create_body(1, "a", &|_| None);
    let mut spec = ContainerConfig::parse(&body, &Value::Null).unwrap().spec;
    let security = &mut spec.security;
    for name in security
        .added_capabilities
        .iter_mut()
        .chain(&mut security.dropped_capabilities)
    {
        *name = name.replace("CAP_", "");
    }

    // The handler of create adds these from the body's labels, mounts, ports and networks.
    let from_handler = "--depends-on --docker-socket --expose --fstab --internal --join --lan --lan-ip --localtime \
        --loopback-port --mac-address --modules --pod --port --project --shared --tmpfs --volume";
    let only_in_shell =
        "--exclusive --ip --log-age --network --network-alias --project-network --stdin-once";
    let mut expected = Vec::from_iter(from_handler.split(' ').chain(only_in_shell.split(' ')));
    expected.sort_unstable();
    assert_eq!(spec.differences_from_example(), expected);
}

#[test]
fn objects_have_the_names_that_docker_gives_them() {
    let all = requests(EVERY_KEY).unwrap();
    let names = |objects: &[NamedRequest]| {
        Vec::from_iter(
            objects
                .iter()
                .map(|it| format!("{} {}", it.name, it.body.is_some())),
        )
    };
    assert_eq!(
        names(&all.volumes),
        ["shop_data true", "other true", "outer false"]
    );
    assert_eq!(
        names(&all.networks)[..2],
        ["shop_default true", "shop_front true"]
    );

    let containers = Vec::from_iter(all.services.iter().map(|it| it.container_name(it.replicas)));
    assert_eq!(
        containers.join(" "),
        "shop-db-2 migration shop-web-1 shop-alone-1 shop-values-1 shop-files-1 shop-side-1 shop-networks-2"
    );
}

#[test]
fn only_secrets_and_configs_without_a_file_are_copied() {
    let files = service(EVERY_KEY, "files").files;
    let shown = files.iter().map(|it| {
        let content = String::from_utf8_lossy(&it.content);
        format!("{} {:o} {}:{} {content}", it.path, it.mode, it.uid, it.gid)
    });
    assert_eq!(
        Vec::from_iter(shown),
        [
            "/etc/token 440 5:0 022",
            "/text 400 0:7 hello",
            "/b.txt 444 0:0 hello"
        ]
    );
}

#[test]
fn the_hash_changes_with_all_but_the_number() {
    let hash = |keys: &str, content: &str, number, id: &str| {
        let keys = format!("configs: [c], volumes_from: [b], links: [b], {keys}");
        let text = format!(
            "{}\nconfigs: {{c: {{content: {content}}}}}",
            with_keys(&keys)
        );
        let body = service(&text, "a").create_body(number, "a", &|_| Some(id.into()));
        body["Labels"][HASH_LABEL].clone()
    };

    let first = hash("", "x", 1, "id");
    assert_eq!(first, hash("scale: 2", "x", 2, "id"));
    assert_ne!(first, hash("user: u", "x", 1, "id"));
    assert_ne!(first, hash("", "y", 1, "id"));
    assert_ne!(first, hash("", "x", 1, "other"));
}

#[test]
fn placement_becomes_labels() {
    let labels = |keys: &str| {
        let body = body_of(&format!("deploy: {{{keys}}}"));
        json!(["node", "placement", "group"].map(|it| &body["Labels"][format!("rayos.{it}")]))
    };
    assert_eq!(labels("replicas: 2"), json!([null, null, null]));
    assert_eq!(
        labels("placement: {constraints: [node.id == 2]}"),
        json!(["2", null, null])
    );
    assert_eq!(
        labels("replicas: 2, placement: {max_replicas_per_node: 1}"),
        json!([null, "anti-affinity", "shop-a"])
    );
}

#[test]
fn updates_and_jobs_are_read() {
    let keys = "deploy: {update_config: {order: start-first, failure_action: rollback, delay: 2s, monitor: 1s}}, \
        cron: {schedule: '0 3 * * *', exec: b}";
    let request = service(&with_keys(keys), "a");
    let expected = UpdateConfig {
        starts_first: true,
        on_failure: FailureAction::Rollback,
        delay: Duration::from_secs(2),
    };
    assert_eq!(request.update, expected);
    assert_eq!(request.job.unwrap().exec.unwrap(), "b");
}

#[test]
fn the_errors_of_the_api_name_their_lines() {
    let cases = [
        ("working_dir: srv", "invalid --workdir"),
        ("cap_add: [KILL, FLY]", "invalid --cap-add"),
        ("labels: [rayos.colour=red]", "unknown label rayos.colour"),
        ("ports: ['10.0.0.1::80']", "a port on one address"),
        ("tmpfs: '/a:big'", "invalid --tmpfs"),
        ("volumes: ['./a:a']", "invalid mount path"),
        ("restart: sometimes", "invalid --restart"),
        ("devices: [/dev/dri]", "the device /dev/dri is not"),
        (
            "deploy: {placement: {constraints: [node.role == manager]}}",
            "this constraint",
        ),
        ("healthcheck: {interval: 1ms}", "Interval in Healthcheck"),
    ];
    let keys = cases.map(|it| it.0).join("\n  ");
    let found = requests(&format!("services:\n a:\n  {keys}\n  image: a")).unwrap_err();
    assert_eq!(found.lines().count(), cases.len(), "{found}");
    for (line, (_, start)) in (3..).zip(cases) {
        assert!(found.contains(&format!("line {line}: {start}")), "{found}");
    }
}

#[test]
fn what_would_fail_halfway_is_refused() {
    for (keys, error) in [
        ("depends_on: [a]", "depends_on leads to a cycle"),
        ("container_name: c, scale: 2", "several replicas"),
        (
            "container_name: shop-b-1",
            "two containers are named shop-b-1",
        ),
        ("container_name: a/b", "invalid name"),
        ("scale: 128", "too many containers"),
        ("scale: 2, ports: ['81:80']", "cannot share a host port"),
        ("volumes: [v:/a], tmpfs: /a", "Duplicate mount point"),
        (
            "volumes: [v:/a], labels: [rayos.node=1]",
            "cannot be pinned",
        ),
        (
            "network_mode: 'service:b', ports: [80]",
            "shares the network",
        ),
        ("deploy: {update_config: {order: any}}", "invalid order"),
        ("cron: {schedule: '* * * * *', exec: c}", "names no service"),
    ] {
        let found = requests(&with_keys(keys)).unwrap_err();
        assert!(found.contains(error), "{keys}: {found}");
    }

    let text = format!(
        "{}\nnetworks: {{default: {{driver: weave}}}}",
        with_keys("")
    );
    assert!(
        requests(&text)
            .unwrap_err()
            .starts_with("line 3: this network driver")
    );
}

#[test]
fn a_small_file_cannot_make_large_requests() {
    let error = |text: &str| requests(text).unwrap_err();
    let long = "x".repeat(140 << 10);
    assert!(error(&with_keys(&format!("command: {long}"))).contains("too long values"));

    let uses = String::from_iter((0..9).map(|it| format!("{{source: c, target: /{it}}},")));
    let service = with_keys(&format!("configs: [{uses}]"));
    assert!(
        error(&format!("{service}\nconfigs: {{c: {{content: {long}}}}}"))
            .contains("split the project")
    );

    let text = "services: {a: {image: a, links: [b]}, b: {image: b, scale: 99}}";
    assert!(error(text).contains("too many linked containers"));
}

#[test]
fn each_step_translates_one_service_and_keeps_it_as_text() {
    let file = |count: usize| {
        let services =
            (0..count).map(|it| format!("  s{it}: {{image: x, ports: ['1000-1127']}}\n"));
        format!("services:\n{}", String::from_iter(services))
    };
    let (mut project, errors) = load_with(&file(60), "shop", &|_| None);
    let mut translation = Translation::new(&mut project, errors, "/projects/shop").unwrap();
    for count in 1..=60 {
        assert!(translation.step());
        assert_eq!(translation.requests.services.len(), count);
    }
    assert!(!translation.step());

    let services = translation.finish().unwrap().services;
    let bytes: usize = services.iter().map(|it| it.template.as_str().len()).sum();
    assert!(bytes <= PROJECT_BYTES_MAX);
    let error = requests(&file(80)).unwrap_err();
    assert!(error.contains("split the project"), "{error}");
}

#[test]
fn control_characters_count_as_their_escapes() {
    let all = String::from_iter((0..=255).map(char::from));
    let value = json!({ &all: [&all, 1, null, [], {}], "b": true });
    assert_eq!(json::text_bytes(&value), value.to_string().len());

    let variables = format!("A={}", "\x01".repeat(100_000));
    let labels = format!("labels: {{a: {}}}", "$A".repeat(18));
    let volume = "services: {a: {image: a, volumes: ['v:/v']}}\nvolumes";
    for (text, expected) in [
        (with_keys(&labels), "too long values"),
        (format!("{volume}: {{v: {{{labels}}}}}"), "too long labels"),
        (
            format!("{}\nnetworks: {{default: {{{labels}}}}}", with_keys("")),
            "definition is longer",
        ),
    ] {
        let file = |_: &str| Some(variables.clone().into());
        let (project, errors) = load_with(&text, "shop", &file);
        let errors = translate(project, errors, "/projects/shop").unwrap_err();
        let messages = errors.messages().join("\n");
        assert!(messages.contains(expected), "{messages}");
    }
}

#[test]
fn an_explicit_name_overrides_the_file_and_its_variables() {
    let text = "name: immich\nservices: {a: {image: $COMPOSE_PROJECT_NAME}}";
    for variables in ["", "COMPOSE_PROJECT_NAME=photos"] {
        let mut input = ComposeInput::new(text, Some("shop".into()));
        input.name = Some("drill");
        input.files.insert(".env".into(), Some(variables.into()));
        let (project, errors) = load(&input).unwrap();
        let requests = translate(project, errors, "/projects/drill").unwrap();
        assert_eq!(requests.services[0].container_name(1), "drill-a-1");
        assert_eq!(requests.services[0].image, "drill");
    }
}

#[test]
fn a_new_container_inherits_anonymous_volumes() {
    let mut body = body_of("volumes: [/own, v:/named], tmpfs: /covered");
    let old = ["own", "named", "image", "covered", "dropped"].map(
        |it| json!({ "Type": "volume", "Name": it, "Destination": format!("/{it}"), "RW": true }),
    );
    inherit_volumes(
        &mut body,
        &json!(old),
        &["/image/", "/named", "/covered"].map(String::from),
    );

    let mounts = MountRequests::parse(&body).unwrap().mounts;
    assert_eq!(
        Vec::from_iter(mounts.iter().map(|it| &it.source)),
        ["own", "shop_v", "image"]
    );
}

/// Returns the places in the project's directory where the API looks for the first bind mount, in order.
fn places(body: &Value) -> Vec<String> {
    let requests = MountRequests::parse(body).unwrap();
    let mount = &requests.mounts[0].mount;
    let MountSource::Bind(source) = &mount.source else {
        panic!("not a bind mount");
    };
    let spellings = requests.spellings(mount);
    Vec::from_iter(spellings.iter().chain([source]).map(|it| project_path(it)))
}

#[test]
fn both_clients_find_the_data_outside_of_the_folder() {
    let in_home = |name: &str| ["", "home", "al", name].join("/");
    let absolute = format!("_root{}", in_home("x"));
    let from_docker = json!({
        "Labels": { "com.docker.compose.project.working_dir": in_home("shop") },
        "HostConfig": { "Binds": [in_home("x") + ":/x"] },
    });
    assert_eq!(places(&from_docker), ["_home/x", "_parent/x", &absolute]);

    for (source, place) in [("../x", "_parent/x"), ("~/x", "_home/x")] {
        let mut body = body_of(&format!("volumes: ['{source}:/x']"));
        assert_eq!(places(&body), [place]);

        let old = |source: &str| json!([{ "Type": "bind", "Source": source, "Destination": "/x" }]);
        inherit_volumes(&mut body, &old(&in_home("y")), &[]);
        assert_eq!(places(&body), [place]);
        inherit_volumes(&mut body, &old(&in_home("x")), &[]);
        assert_eq!(places(&body), [place, &absolute]);
    }
}
