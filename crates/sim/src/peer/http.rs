//! HTTP/1 responses, as simulated clients read them.

use rayos_http::BodyFraming;
use rayos_http::http1::parse_response;
use std::fmt::Debug;
use std::mem::MaybeUninit;

const HEADERS_MAX: usize = 64;

#[derive(Clone, Debug)]
pub struct Response {
    pub status: u16,
    /// The status line and the headers.
    pub head: String,
    pub body: Vec<u8>,
}

impl Response {
    /// Removes the first response from `received` if it is complete. A body without a length is complete when the
    /// stream `has_ended`. `is_head` says whether the request's method was `HEAD`.
    pub fn take(
        received: &mut Vec<u8>,
        is_head: bool,
        has_ended: bool,
    ) -> Result<Option<Self>, String> {
        let mut slots = [MaybeUninit::uninit(); HEADERS_MAX];
        let Some((status, _, head)) = parse_response(received, &mut slots).map_err(malformed)?
        else {
            return Ok(None);
        };
        let mut framing = head.response_framing(status, is_head).map_err(malformed)?;
        let mut at = head.length;
        let head = String::from_utf8_lossy(&received[..at]).into_owned();
        let mut body = Vec::new();
        while !framing.is_done() && at < received.len() {
            let (skipped, data) = framing.next(&received[at..]).map_err(malformed)?;
            body.extend_from_slice(&received[at + skipped..][..data]);
            at += skipped + data;
        }
        let is_complete = match framing {
            BodyFraming::Stream => has_ended,
            _ => framing.is_done(),
        };
        if !is_complete {
            return Ok(None);
        }
        received.drain(..at);
        Ok(Some(Self { status, head, body }))
    }
}

fn malformed(error: impl Debug) -> String {
    format!("malformed response: {error:?}")
}
