//! Projects that are loaded from files in memory.

mod needs_compose_corpus;

use crate::model::{Project, Service};
use crate::{ComposeErrors, ComposeInput, NeededFiles, check_support, load};

fn load_with(
    text: &str,
    name: &str,
    file: impl Fn(&str) -> Option<Vec<u8>>,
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

fn load_files(text: &str, files: &[(&str, &str)]) -> (Project, ComposeErrors) {
    load_with(text, "shop", |path| {
        files.iter().find(|it| it.0 == path).map(|it| it.1.into())
    })
}

fn services(text: &str, files: &[(&str, &str)]) -> Vec<Service> {
    let (project, errors) = load_files(text, files);
    assert!(errors.is_empty(), "{errors:?}");
    project.services
}

fn errors(text: &str, files: &[(&str, &str)]) -> String {
    let (mut project, mut errors) = load_files(text, files);
    check_support(&mut project, &mut errors);
    errors.messages().join("\n")
}

fn environment(service: &Service) -> Vec<String> {
    let variables = service.environment.iter();
    variables
        .map(|(name, it)| format!("{name}={}", it.value))
        .collect()
}

#[test]
fn variables_are_interpolated() {
    for (template, expected) in [
        ("$A-${A}$U", "a-a"),
        ("$$A $1 $", "$A $1 $"),
        ("${E-x}${E:-y}${U-z}", "yz"),
        ("${E+x}${E:+y}${U+z}", "x"),
        ("${U:-${U:-{$A}}}", "{a}"),
        ("${A:-${U?unused}}${E?}", "a"),
        ("$COMPOSE_PROJECT_NAME", "shop"),
    ] {
        let text = format!("services: {{a: {{image: '{template}'}}}}");
        let service = services(&text, &[(".env", "A=a\nE=")]).remove(0);
        assert_eq!(service.image.unwrap().value, expected);
    }
}

#[test]
fn later_sources_of_the_environment_override_earlier_ones() {
    let text = "services:
  a:
    image: a
    environment: [A=own, G, UNSET]
    env_file: [one, {path: two, format: raw}, {path: absent, required: false}]";
    let one = "A=1\r\n# note\nexport B = b#c # note\nC='$B\n' # note\nD=\"$B\\n\\$B\\\"\"\nE=1";
    let files = [(".env", "G=g\nH=h"), ("one", one), ("two", "E='$B'")];
    assert_eq!(
        environment(&services(text, &files)[0]),
        ["A=own", "B=b#c", "C=$B\n", "D=b#c\n$B\"", "E='$B'", "G=g"]
    );
}

#[test]
fn short_and_long_syntaxes_mean_the_same() {
    let parse = |keys: &str| {
        let text = format!("services: {{a: {{image: a, {keys}}}, b: {{image: b}}}}");
        format!("{:?}", services(&text, &[]))
    };

    for (short, long) in [
        (
            "ports: ['[::1]:1-2:3/udp']",
            "ports: [{host_ip: '::1', published: 1-2, target: 3, protocol: udp}]",
        ),
        ("ports: ['1-2:3-4']", "ports: ['1:3', '2:4']"),
        (
            "volumes: ['./a/:/b/:ro,z']",
            "volumes: [{type: bind, source: a, target: /b, read_only: true}]",
        ),
        ("volumes: [/b]", "volumes: [{type: volume, target: /b}]"),
        (
            "secrets: [s]",
            "secrets: [{source: s, target: /run/secrets/s}]",
        ),
        ("configs: [c]", "configs: [{source: c, target: /c}]"),
        (
            "depends_on: [b]",
            "depends_on: {b: {condition: service_started}, c: {required: false}}",
        ),
        (
            "ulimits: {nproc: 1}",
            "ulimits: {nproc: {soft: 1, hard: 1}}",
        ),
        ("extra_hosts: ['a:[::1]']", "extra_hosts: {a: '::1'}"),
        (
            "mem_limit: 1.5g",
            "deploy: {resources: {limits: {memory: 1536MB}}}",
        ),
        (
            "mem_reservation: 1g",
            "deploy: {resources: {reservations: {memory: 1024M}}}",
        ),
        ("stop_grace_period: 1.5m", "stop_grace_period: 1m30s"),
        (r#"command: a\ b "c\"" ''"#, r#"command: [a b, 'c"', '']"#),
    ] {
        assert_eq!(parse(short), parse(long));
        assert_ne!(parse(short), parse(""));
    }
}

#[test]
fn a_service_extends_one_in_another_directory() {
    let text = "services:
  a: {extends: {file: lib/base.yml, service: b}, environment: [A=own], volumes: ['new:/data']}";
    let base = "services:
  b: {extends: c, env_file: env}
  c: {image: c, volumes: ['old:/data', './x:/x']}";
    let files = [("lib/base.yml", base), ("lib/env", "A=1\nB=2")];
    let service = &services(text, &files)[0];
    assert_eq!(environment(service), ["A=own", "B=2"]);
    let mounts = service
        .volumes
        .iter()
        .map(|it| format!("{} {:?}", it.line, it.value.source));
    assert_eq!(
        Vec::from_iter(mounts),
        [r#"2 Bind("lib/x")"#, r#"2 Volume("new")"#]
    );
}

#[test]
fn only_active_profiles_count() {
    let text = "services:
  a: {image: a, profiles: [x]}
  b: {image: b, profiles: [y], env_file: absent}";
    assert!(services(text, &[]).is_empty());
    assert_eq!(
        services(text, &[(".env", "COMPOSE_PROFILES=z, x")]).len(),
        1
    );
}

#[test]
fn all_errors_are_reported_with_their_lines() {
    let cases = [
        ("build: .", "build is not supported; push"),
        ("gpus: all", "gpus is not"),
        ("network_mode: host", "a service has either"),
        ("volumes: ['/proc:/s']", "a mount of the host's system"),
        ("user: ${U:?who}", "set U in .env: who"),
        ("hostname: ${", "invalid variable"),
        ("mem_limit: much", "expected a size"),
        ("command: a && b", "no shell"),
        ("depends_on: [b]", "depends_on names b"),
        ("networks: [n]", "unknown network n"),
        ("env_file: env", "env: line 2: the closing quote"),
        ("extends: a", "extends leads to a cycle"),
    ];
    let keys = cases.map(|it| it.0).join("\n  ");
    let text = format!("services:\n a:\n  {keys}\n  labels: {{a: b}}");
    let found = errors(&text, &[("env", "\nA='")]);
    assert_eq!(found.lines().count(), cases.len(), "{found}");
    for (line, (_, start)) in (3..).zip(cases) {
        assert!(found.contains(&format!("line {line}: {start}")), "{found}");
    }
}

#[test]
fn no_file_outside_the_directory_is_read() {
    for path in ["/key", "../key", "a/../../key", "~/key"] {
        let text = format!("services: {{a: {{secrets: [s]}}}}\nsecrets: {{s: {{file: {path}}}}}");
        assert!(errors(&text, &[]).contains("is outside"), "{path}");
    }
}

#[test]
fn the_system_of_the_host_is_not_mounted() {
    let errors_of = |path: &str| {
        errors(
            &format!("services: {{a: {{image: a, volumes: ['{path}:/a']}}}}"),
            &[],
        )
    };
    for path in ["/", "/dev/dri", "/a/../proc", "/run/udev", "/tmp/a.sock"] {
        assert!(errors_of(path).contains("the host's system"), "{path}");
    }
    for path in ["/development", "./dev", "/etc/pihole/"] {
        assert_eq!(errors_of(path), "");
    }
}

#[test]
fn a_feature_of_rayos_is_not_a_key() {
    for (keys, error) in [
        (
            "handler: cgi",
            "unknown key handler; use the label rayos.handler",
        ),
        ("pod: p", "unknown key pod; use network_mode: service:NAME"),
        (
            "livenessProbe: {periodSeconds: 1}",
            "use the label rayos.liveness",
        ),
        (
            "deploy: {placement: spread}",
            "use the label rayos.placement",
        ),
        ("healthcheck: {test: tcp}", "use the label rayos.health"),
        ("secrets: [s]", "use the label rayos.secret"),
        ("secrets: [t]", "unknown secret t; declare it"),
        ("volumes: [v:/v]", "unknown volume v; declare it"),
        ("colour: red", "unknown key colour"),
    ] {
        let text =
            format!("services: {{a: {{image: a, {keys}}}}}\nsecrets: {{s: {{external: true}}}}");
        assert!(errors(&text, &[]).contains(error), "{keys}");
    }
}

#[test]
fn a_value_without_quotes_may_be_a_number_or_a_boolean() {
    let text = "services: {a: {image: a, environment: {A: 022, B: '022', C: True, D: $N, E: !!str 1.0, F: 1.10}}}";
    let service = &services(text, &[(".env", "N=022")])[0];
    assert_eq!(
        environment(service),
        ["A=18", "B=022", "C=true", "D=022", "E=1.0", "F=1.1"]
    );
}

#[test]
fn expansion_is_bounded() {
    let doubling = format!("A=a\n{}", "A=$A$A\n".repeat(64));
    assert!(errors("", &[(".env", &doubling)]).contains("expands to more"));
    let nested = format!("name: {}{}", "${A:-".repeat(9999), "}".repeat(9999));
    assert!(errors(&nested, &[]).contains("invalid variable"));
    assert!(errors("services: {a: {ports: [1-65535]}}", &[]).contains("too many ports"));
    let text = format!("services: {{a: {{env_file: {:?}}}}}", Vec::from_iter(0..99));
    assert!(errors(&text, &[]).contains("too many files"));
}
