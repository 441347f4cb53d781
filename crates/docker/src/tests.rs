//! Tests of requests, as the real clients spell them.

use crate::system::is_dial_stdio;
use crate::time::{parse_time, rfc3339};
use crate::*;

fn route(line: &str) -> Result<Route, u16> {
    let head = format!("{line} HTTP/1.1\r\n\r\n");
    let (_, request) = Request::parse(head.as_bytes()).unwrap().unwrap();
    request.route().map_err(|error| error.status.code())
}

#[test]
fn names_may_have_slashes_and_versions_are_checked() {
    let image = Route::Image(ImageRoute::Inspect("a.io/json/b:1".into()));
    assert_eq!(route("GET /v1.24/images/a.io/json%2Fb:1/json"), Ok(image));
    let container = Route::Container(ContainerRoute::Inspect("web".into()));
    assert_eq!(route("GET /containers//web/json"), Ok(container));
    assert_eq!(route("GET /v1.48/info"), Err(400));
    assert_eq!(route("GET /v1.9/info"), Err(400));
    assert_eq!(route("GET /containers/web/start"), Err(404));
    assert_eq!(route("POST /build?t=a"), Err(501));
    assert_eq!(
        route("GET /containers/buildx_buildkit_default/json"),
        Err(501)
    );
    assert_eq!(route("POST /swarm/leave"), Err(503));
}

#[test]
fn heads_and_json_are_bounded() {
    let endless = format!("GET /{}", "a".repeat(HEAD_BYTES_MAX));
    assert!(Request::parse(endless.as_bytes()).is_err());
    for costly in ["{},".repeat(600), "0,".repeat(5000)] {
        assert!(json::parse(format!("[{costly}0]").as_bytes()).is_err());
        assert!(json::parse(format!(r#"["\"{costly}"]"#).as_bytes()).is_ok());
    }
}

#[test]
fn filters_have_two_forms_and_need_all_labels() {
    for text in [
        r#"{"label":["a=1","b"]}"#,
        r#"{"label":{"a=1":true,"b":true}}"#,
    ] {
        let filters = Filters::parse(text, &["label"]).unwrap();
        assert!(filters.matches_labels(|_| Some("1")));
        assert!(!filters.matches_labels(|_| Some("2")));
        assert!(!filters.matches_labels(|key| (key == "a").then_some("1")));
        assert!(Filters::parse(text, &["name"]).is_err());
    }
}

#[test]
fn a_name_filter_is_a_regular_expression_or_is_refused() {
    let matches = |pattern: &str| {
        let filters = Filters::parse(&format!(r#"{{"name":["{pattern}"]}}"#), &["name"]).ok()?;
        Some(filters.matches_pattern("name", "/shop-web-1"))
    };
    assert_eq!(
        ["web", "^/?shop.*1$", "db|we+b"].map(matches),
        [Some(true); 3]
    );
    assert_eq!(["^web", "web$", "shopx+"].map(matches), [Some(false); 3]);
    assert_eq!(["(web)", "web-[0-9]", r"\\d"].map(matches), [None; 3]);
}

#[test]
fn long_filters_are_plain_text_and_take_a_step_for_each_object() {
    let parse = |name: &str, values: &[String]| {
        Filters::parse(&format!(r#"{{"{name}":{values:?}}}"#), &["name", "id"])
    };
    for name in ["name", "id"] {
        assert!(parse(name, &vec!["a*".repeat(100); 3]).is_err());
    }
    assert!(parse("name", &[format!("^/{}$", "a".repeat(255))]).is_ok());

    let ids = Vec::from_iter((0..20).map(|it| format!("{it:064}")));
    let filters = parse("id", &ids).unwrap();
    assert!(filters.matches_pattern("id", &ids[19]));
    assert!(!filters.matches_pattern("id", &"f".repeat(64)));

    let yields = |filters: &Filters| (0..100).filter(|it| filters.must_yield_before(*it)).count();
    assert_eq!(yields(&filters), 99);
    assert_eq!(yields(&Filters::default()), 1);
}

#[test]
fn times_have_fractions_and_zones() {
    for text in [
        "86400.5",
        "1970-01-02T00:00:00.50Z",
        "1970-01-01T22:30:00.5-01:30",
    ] {
        assert_eq!(rfc3339(parse_time(text)), "1970-01-02T00:00:00.500000000Z");
    }
}

#[test]
fn dial_stdio_may_be_quoted_and_have_a_host() {
    assert!(is_dial_stdio("docker system dial-stdio"));
    assert!(is_dial_stdio(
        "'docker' '--host=unix:///a' system 'dial-stdio'"
    ));
    assert!(!is_dial_stdio("echo docker system dial-stdio"));
}

#[test]
fn padding_does_not_push_the_target_out_of_a_summary() {
    let id = "a".repeat(64);
    let head =
        format!("GET /containers////{id}/archive?name=padding&path=/key%0A HTTP/1.1\r\n\r\n");
    let (_, request) = Request::parse(head.as_bytes()).unwrap().unwrap();
    assert_eq!(
        request.summary(),
        r"GET /containers/aaaaaaaaaaaa/archive path=/key\n"
    );
}

#[test]
fn a_pull_begins_with_its_tag_or_digest() {
    for (name, id) in [("hub:5000/a:1", "1"), ("hub:5000/a@sha256:0", "sha256:0")] {
        let heading = crate::images::pull_heading(name);
        assert_eq!(heading["id"], id);
        assert_eq!(heading["status"], "Pulling from hub:5000/a");
    }
}
