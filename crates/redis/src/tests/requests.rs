//! Tests of the request parser, with fragmented and malformed input.

use crate::entry::EntryBuilder;
use crate::resp::{RespError, RespParser, RespRequest, RespVersion};
use crate::{STORE_ARGUMENT_BYTES_MAX, STORE_COMMAND_BYTES_MAX};
use std::format;
use std::vec::Vec;

fn args(request: &RespRequest) -> Vec<&[u8]> {
    request.args().collect()
}

fn parse(parser: &mut RespParser, mut bytes: &[u8]) -> Result<Vec<RespRequest>, RespError> {
    let mut requests = Vec::new();
    while !bytes.is_empty() {
        requests.extend(parser.feed(&mut bytes, STORE_COMMAND_BYTES_MAX)?);
    }
    Ok(requests)
}

#[test]
fn a_request_may_be_split_anywhere() {
    let bytes =
        b"*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\n*0\r\nset 'a b' \"\\x41\\n\"\r\n\r\n*1\r\n$0\r\n\r\n";
    for cut in 0..=bytes.len() {
        let mut parser = RespParser::default();
        let mut requests = parse(&mut parser, &bytes[..cut]).unwrap();
        requests.extend(parse(&mut parser, &bytes[cut..]).unwrap());
        let expected: [&[&[u8]]; 3] = [&[b"GET", b"a\r\nb"], &[b"set", b"a b", b"A\n"], &[b""]];
        assert_eq!(
            requests.iter().map(args).collect::<Vec<_>>(),
            expected,
            "cut at {cut}"
        );
    }
}

#[test]
fn malformed_requests_get_the_errors_of_redis() {
    for (bytes, expected) in [
        (&b"*a\r\n"[..], "invalid multibulk length"),
        (b"*1048577\r\n", "invalid multibulk length"),
        (b"*1\r\n:3\r\n", "expected '$', got ':'"),
        (b"*1\r\n$-1\r\n", "invalid bulk length"),
        (b"*1\r\n$536870912\r\n", "invalid bulk length"),
        (b"get 'a\r\n", "unbalanced quotes in request"),
        (&[b'a'; 5000], "too big inline request"),
    ] {
        let error = parse(&mut RespParser::default(), bytes).unwrap_err();
        assert_eq!(
            format!("{error}"),
            format!("ERR Protocol error: {expected}")
        );
    }
}

#[test]
fn an_oversized_request_is_read_to_its_end_and_discarded() {
    let length = STORE_COMMAND_BYTES_MAX + 1;
    assert!(length < STORE_ARGUMENT_BYTES_MAX);
    let mut bytes = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${length}\r\n").into_bytes();
    bytes.resize(bytes.len() + length, b'x');
    bytes.extend_from_slice(b"\r\nPING\r\n");
    let requests = parse(&mut RespParser::default(), &bytes).unwrap();
    assert_eq!(requests.len(), 2);
    assert!(requests[0].is_too_long && !requests[1].is_too_long);
    assert_eq!(args(&requests[1]), [b"PING"]);
}

#[test]
fn a_request_becomes_an_entry_without_a_copy() {
    let input = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\nSET k inline\r\n";
    for request in parse(&mut RespParser::default(), input).unwrap() {
        let mut copied = EntryBuilder::new(RespVersion::Resp3, 7);
        copied.push(request.args(), usize::MAX);
        let value = request.args().at(2).as_ptr();
        let entry = EntryBuilder::from_request(RespVersion::Resp3, 7, request, 5);
        assert_eq!(entry.as_bytes(), copied.as_bytes());
        assert_eq!(entry.commands().next().unwrap().at(2).as_ptr(), value);
    }
}
