//! Fuzzes HTTP/1 parsing in the API, client, mesh, S3 and request handlers.

use crate::{Harness, accepted, messages, text};
use rayos_base::fixed::Queue;
use rayos_base::span::TraceContext;
use rayos_diststore::s3;
use rayos_http::http1::read_head;
use rayos_http::message::HeadReader;
use rayos_http::virtual_hosts::HostSet;
use rayos_http::{
    ChunkedDecoder, ServerConnection, Url, client, find_head_end, parse_head, websocket,
};
use rayos_kernel::api::web::line;
use rayos_kernel::shell::CATALOG;
use rayos_kernel::workloads::containers::wasm::handler::cgi;
use rayos_proxy::gateway::message::{MeshRequest, MeshResponse};
use rayos_proxy::proxy_protocol::{encode_header, parse_header};
use rayos_shell::parse::{ParsedLine, TokenBuffer};

pub const HARNESSES: &[(&str, Harness)] = &[
    ("request", request),
    ("response", |it| accepted(client::response::parse(it).ok()?)),
    ("chunked", chunked),
    ("connection", connection),
    ("message", message),
    ("websocket", |it| {
        accepted(websocket::WebSocketFrame::parse(it, 1024).ok()?)
    }),
    ("mesh-request", mesh_request),
    ("mesh-response", mesh_response),
    ("s3-request", s3_request),
    ("s3-body", s3_body),
    ("s3-date", |it| {
        accepted(s3::conditions::parse_http_date(text(it)?))
    }),
    ("s3-xml", s3_xml),
    ("cgi", |it| {
        accepted(cgi::build_response(
            it,
            &mut ServerConnection::default(),
            "",
        ))
    }),
    ("url", |it| accepted(Url::parse(text(it)?))),
    ("traceparent", |it| accepted(TraceContext::parse(it))),
    ("proxy-header", proxy_header),
    ("docker-request", docker_request),
    ("docker-create", docker_create),
    ("docker-exec", |it| {
        use rayos_docker::{json, streams};
        let body = json::parse(it).ok()?;
        let keys = json::text(&body, "DetachKeys").ok()?;
        streams::DetachKeys::parse(keys).ok()?.filter(it);
        streams::parse_exec(&body).ok().map(drop)
    }),
];

/// The body also serves as the image's configuration, as a network and as an update.
fn docker_create(input: &[u8]) -> Option<()> {
    use rayos_docker::containers::{ContainerConfig, merged_labels};
    let body = rayos_docker::json::parse(input).ok()?;
    let _ = rayos_docker::networks::NetworkRequest::parse(&body);
    let _ = rayos_docker::networks::NetworkingRequest::parse(&body);
    let _ = rayos_docker::mounts::MountRequests::parse(&body);
    let _ = rayos_docker::mounts::RequestedMounts::parse(&body).map(|it| it.requests());
    let _ = rayos_docker::ports::PortsRequest::parse(&body, &[]);
    let config = ContainerConfig::parse(&body, &body).ok()?;
    merged_labels(&body, &body).ok()?;
    config.command(&body);
    config.config_json(&body);
    config.host_config_json();
    accepted(config.into_updated(&body["HostConfig"]))
}

fn docker_request(input: &[u8]) -> Option<()> {
    let (length, request) = rayos_docker::Request::parse(input).ok()??;
    request.route().ok()?;
    request.query.time("since").ok()?;
    let filters = request.query.filters(&["name", "label"]).ok()?;
    filters.matches_pattern("name", "/shop-web-1");
    filters.matches_labels(|_| Some("shop"));
    accepted(rayos_docker::json::parse(&input[length..]))
}

fn proxy_header(input: &[u8]) -> Option<()> {
    let (ends, rest) = parse_header(input)?;
    let header = encode_header(ends.client, ends.local);
    assert_eq!([&header[..], rest].concat(), input);
    Some(())
}

fn request(input: &[u8]) -> Option<()> {
    let (bytes, body) = input.split_at(find_head_end(input, 0).ok()??);
    let head = parse_head(bytes).ok()?;
    let action = (CATALOG.find_action)(&["containers", "logs"]);
    let query = head.query.map(|text| line::ApiQuery { text, action });
    if let Ok(line) = line::build(head.path.trim_start_matches('/'), query, body)
        && let Ok(parsed) = ParsedLine::parse(&line, &mut TokenBuffer::default())
    {
        // No request can smuggle in a second command or a filter.
        assert_eq!(parsed.commands().len(), 1);
        assert!(
            parsed
                .commands()
                .all(|it| it.filters.is_empty() && it.format.is_none())
        );
    }
    accepted(cgi::request_variables(&head, bytes, None))
}

/// Decodes a chunked body both whole and byte by byte, and asserts that the results are equal.
fn chunked(input: &[u8]) -> Option<()> {
    let decode = |piece_bytes: usize| {
        let mut decoder = ChunkedDecoder::default();
        let mut rest = input;
        let mut data = Vec::new();
        while !decoder.is_done() && !rest.is_empty() {
            let (framing, length) = decoder.next(&rest[..rest.len().min(piece_bytes)]).ok()?;
            data.extend_from_slice(&rest[framing..][..length]);
            rest = &rest[framing + length..];
        }
        decoder.is_done().then_some((data, rest))
    };
    let whole = decode(usize::MAX);
    assert_eq!(whole, decode(1));
    accepted(whole)
}

/// Echoes pipelined requests both whole and byte by byte, and asserts that the responses are equal.
fn connection(input: &[u8]) -> Option<()> {
    let serve = |piece_bytes: usize| {
        let mut rest = input;
        let mut out = Vec::new();
        while echo(&mut rest, piece_bytes, &mut out) == Some(true) {}
        out
    };
    let whole = serve(usize::MAX);
    assert_eq!(whole, serve(1));
    accepted(whole.first())
}

/// Answers one request with its body. Returns whether another may follow.
fn echo(rest: &mut &[u8], piece_bytes: usize, out: &mut Vec<u8>) -> Option<bool> {
    let mut buffer = Vec::new();
    let mut http = loop {
        let scanned = buffer.len();
        let piece = rest.chunks(piece_bytes).next()?;
        let result = read_head(&mut buffer, piece, usize::MAX, |bytes| {
            let Some(end) = find_head_end(bytes, scanned)? else {
                return Ok(None);
            };
            parse_head(&bytes[..end]).map(|head| Some((end, ServerConnection::from(&head))))
        });
        let (count, http) = result.ok()?;
        *rest = &rest[count..];
        if let Some(http) = http {
            break http;
        }
    };
    let mut data = Vec::new();
    while !http.body.is_done() {
        assert!(!http.keeps_alive());
        let (framing, length) = http.body.next(rest.chunks(piece_bytes).next()?).ok()?;
        data.extend_from_slice(&rest[framing..][..length]);
        *rest = &rest[framing + length..];
    }
    http.end_head(200, Some(data.len() as u64), out);
    out.extend(data);
    Some(http.keeps_alive())
}

/// Reads a component's request or response, which arrives in small pieces.
fn message(input: &[u8]) -> Option<()> {
    let mut head = HeadReader::default();
    let mut body = None;
    let mut queue = Queue::<u8, 32>::new();
    for piece in input.chunks(32) {
        queue.push_partial(piece);
        if body.is_none() {
            body = if input.starts_with(b"HTTP/") {
                head.read_response(&mut queue, false)
                    .ok()?
                    .map(|it| it.body)
            } else {
                head.read_request(&mut queue).ok()?.map(|it| it.body)
            };
        }
        if let Some(body) = &mut body {
            body.read(&mut queue, &mut Vec::new()).ok()?;
        }
    }
    accepted(body?.trailers().ok())
}

fn mesh_request(input: &[u8]) -> Option<()> {
    HostSet::default().takes_request(input);
    let mut request = MeshRequest::parse(input).ok()??;
    let mut head = Vec::new();
    accepted(request.cookie("id"));
    request.write_head([10, 0, 0, 2].into(), &mut head);
    assert_crlf(&head);
    messages(&input[request.length..]).try_for_each(|it| accepted(request.http.body.advance(it)))
}

fn mesh_response(input: &[u8]) -> Option<()> {
    let mut response = MeshResponse::parse(input, false).ok()??;
    let mut head = Vec::new();
    response.write_head("", &mut head);
    assert_crlf(&head);
    messages(&input[response.length..]).try_for_each(|it| accepted(response.body.advance(it)))
}

/// Asserts that `head` has no bare CR or LF. Servers interpret those differently, which allows request smuggling.
fn assert_crlf(head: &[u8]) {
    let is_paired = |pair: &[u8]| (pair[0] == b'\r') == (pair[1] == b'\n');
    assert!(head.windows(2).all(is_paired), "{}", head.escape_ascii());
}

const START_OF_2027: u64 = 1_798_761_600;

fn s3_request(input: &[u8]) -> Option<()> {
    let request = s3::exchange::S3Request::parse(input).ok()?;
    std::hint::black_box((
        request.stored_headers(),
        request.page_limit("max-keys").ok(),
    ));
    let etags = request.headers.get("if-match");
    accepted(etags.map(|it| s3::conditions::lists_etag(it, "tag")));
    let signed = s3::signature::SigV4::from_request(&request, START_OF_2027).ok()?;
    assert!(
        signed.check(&request, "secret").is_err(),
        "forged signature"
    );
    Some(())
}

/// Decodes the body after a head both whole and byte by byte, and asserts that the results are equal. The signature of
/// the head is not checked, so that mutations reach the chunks.
fn s3_body(input: &[u8]) -> Option<()> {
    let (head, wire) = input.split_at(find_head_end(input, 0).ok()??);
    let request = s3::exchange::S3Request::parse(head).ok()?;
    let decode = |piece_bytes: usize| {
        let mut body = s3::body::S3Body::new(&request);
        let signed = s3::signature::SigV4::from_request(&request, START_OF_2027);
        body.expect_payload(&request, || signed.ok()?.chunk_signer("secret"))
            .ok()?;
        body.expect_checksum(&request, None).ok()?;
        let mut unread = Vec::new();
        let mut data = Vec::new();
        for piece in wire.chunks(piece_bytes) {
            unread.extend_from_slice(piece);
            body.decode(&mut unread, &mut data, wire.len()).ok()?;
        }
        Some((body.finish(&request).ok()?, data, unread))
    };
    let whole = decode(usize::MAX);
    assert_eq!(whole, decode(1));
    whole.map(drop)
}

fn s3_xml(input: &[u8]) -> Option<()> {
    let objects = s3::xml::elements(text(input)?, "Object");
    accepted(s3::xml::element_text(objects.first()?, "Key"))
}
