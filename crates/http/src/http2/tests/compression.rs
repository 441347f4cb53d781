//! HPACK against the examples of RFC 7541.

use super::text_of;
use crate::http2::frame::Http2Reason;
use crate::http2::hpack::{HpackDecoder, encode};
use std::string::String;
use std::vec::Vec;

fn decode(decoder: &mut HpackDecoder, hex: &str) -> Result<String, Http2Reason> {
    let bytes = crate::quic::tests::hex(hex);
    decoder.decode(&bytes).map(|fields| text_of(&fields))
}

#[test]
fn the_requests_of_appendix_c4_are_decoded() {
    let mut decoder = HpackDecoder::new();
    for (hex, fields, size) in [
        (
            "828684418cf1e3c2e5f23a6ba0ab90f4ff",
            ":method GET|:scheme http|:path /|:authority www.example.com",
            57,
        ),
        (
            "828684be5886a8eb10649cbf",
            ":method GET|:scheme http|:path /|:authority www.example.com|cache-control no-cache",
            110,
        ),
        (
            "828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf",
            ":method GET|:scheme https|:path /index.html|:authority www.example.com|custom-key custom-value",
            164,
        ),
        // This case is not from the RFC. A table of 60 bytes keeps only the newest entry.
        ("3f1dbe", "custom-key custom-value", 54),
    ] {
        assert_eq!(decode(&mut decoder, hex).as_deref(), Ok(fields));
        assert_eq!(decoder.size(), size);
    }
}

#[test]
fn invalid_blocks_are_refused() {
    for (hex, what) in [
        ("80", "index 0"),
        ("be", "an index beyond the table"),
        ("ffffffffffffffffffffff01", "an integer of 70 bits"),
        ("040561", "a string beyond the block"),
        ("3fe21f", "a table of 4097 bytes"),
        ("8220", "a table size behind a field"),
        ("048118", "padding with zeros"),
        ("04821fff", "a whole byte of padding"),
        ("0484ffffffff", "the end-of-string code"),
    ] {
        assert_eq!(
            decode(&mut HpackDecoder::new(), hex),
            Err(Http2Reason::Compression),
            "{what}"
        );
    }
}

#[test]
fn values_of_any_length_are_encoded() {
    for length in [0, 126, 127, 128, 254, 255, 8000] {
        let value = "v".repeat(length);
        let mut block = Vec::new();
        encode("X-Own", value.as_bytes(), &mut block);
        encode("Via", value.as_bytes(), &mut block);
        let fields = HpackDecoder::new().decode(&block).expect("it is valid");
        assert_eq!(text_of(&fields), std::format!("x-own {value}|via {value}"));
    }
}
