//! Static assets of the dashboard, with their ETags.

use rayos_http::{HttpResponse, StatusCode};

/// Response headers that forbid external resources and framing by other pages.
const HEADERS: &str = concat!(
    "Cache-Control: no-cache\r\n",
    "Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; ",
    "img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; ",
    "frame-ancestors 'none'\r\n",
    "X-Content-Type-Options: nosniff\r\nReferrer-Policy: no-referrer\r\n",
);

pub(super) struct Asset {
    path: &'static str,
    content_type: &'static str,
    bytes: &'static [u8],
    etag: &'static [u8; ETAG_BYTES],
}

macro_rules! assets {
    ($($path:literal $content_type:ident $file:literal,)+) => {
        [$(Asset {
            path: $path,
            content_type: $content_type,
            bytes: include_bytes!(concat!("page/", $file)),
            etag: &etag(include_bytes!(concat!("page/", $file))),
        }),+]
    };
}

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

static ASSETS: [Asset; 27] = assets! {
    "/" HTML "index.html",
    "/page.css" CSS "page.css",
    "/favicon.ico" SVG "icon.svg",
    "/actions.js" SCRIPT "actions.js",
    "/api.js" SCRIPT "api.js",
    "/chart.js" SCRIPT "chart.js",
    "/cluster.js" SCRIPT "cluster.js",
    "/dom.js" SCRIPT "dom.js",
    "/flame.js" SCRIPT "flame.js",
    "/jobs.js" SCRIPT "jobs.js",
    "/layout.js" SCRIPT "layout.js",
    "/live.js" SCRIPT "live.js",
    "/login.js" SCRIPT "login.js",
    "/logs.js" SCRIPT "logs.js",
    "/main.js" SCRIPT "main.js",
    "/metrics.js" SCRIPT "metrics.js",
    "/nodes.js" SCRIPT "nodes.js",
    "/projects.js" SCRIPT "projects.js",
    "/reports.js" SCRIPT "reports.js",
    "/routes.js" SCRIPT "routes.js",
    "/storage.js" SCRIPT "storage.js",
    "/system.js" SCRIPT "system.js",
    "/terminal.js" SCRIPT "terminal.js",
    "/timeline.js" SCRIPT "timeline.js",
    "/traces.js" SCRIPT "traces.js",
    "/view.js" SCRIPT "view.js",
    "/workloads.js" SCRIPT "workloads.js",
};

pub(super) fn find(path: &str) -> Option<&'static Asset> {
    ASSETS.iter().find(|asset| asset.path == path)
}

impl Asset {
    /// Returns a response with the asset, or 304 Not Modified if the browser has cached the asset.
    pub(super) fn response(&self, if_none_match: Option<&[u8]>) -> HttpResponse {
        let etag = core::str::from_utf8(self.etag).unwrap_or_default();
        let is_cached = if_none_match.is_some_and(|etags| is_listed(self.etag, etags));
        let mut response = HttpResponse {
            headers: HEADERS,
            etag,
            ..HttpResponse::empty(StatusCode::NOT_MODIFIED, "")
        };
        if !is_cached {
            response.status = StatusCode::OK;
            response.content_type = self.content_type;
            response.body[0] = self.bytes;
        }
        response
    }
}

/// Whether `If-None-Match` lists the ETag, using weak comparison (RFC 9110, 13.1.2).
fn is_listed(etag: &[u8], etags: &[u8]) -> bool {
    if etags.trim_ascii() == b"*" {
        return true;
    }
    let mut rest = etags;
    // An ETag may contain commas, so split at the quotation marks.
    while let Some(start) = rest.iter().position(|byte| *byte == b'"') {
        let Some(length) = rest[start + 1..].iter().position(|byte| *byte == b'"') else {
            return false;
        };
        let end = start + length + 2;
        if &rest[start..end] == etag {
            return true;
        }
        rest = &rest[end..];
    }
    false
}

/// The length of an ETag: sixteen digits and two quotation marks.
const ETAG_BYTES: usize = 18;

/// Computes an ETag with FNV-1a. A weak hash is enough, because the ETag only has to change when the content changes.
const fn etag(bytes: &[u8]) -> [u8; ETAG_BYTES] {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let mut at = 0;
    while at < bytes.len() {
        hash = (hash ^ bytes[at] as u64).wrapping_mul(0x0100_0000_01b3);
        at += 1;
    }
    let mut text = [b'"'; ETAG_BYTES];
    let mut digit = 1;
    while digit < ETAG_BYTES - 1 {
        text[digit] = b"0123456789abcdef"[(hash >> 60) as usize];
        hash <<= 4;
        digit += 1;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::vec::Vec;

    /// The text between each `before` and the next quotation mark.
    fn named(text: &'static str, before: &str) -> Vec<&'static str> {
        let rest = text.split(before).skip(1);
        rest.filter_map(|rest| rest.split('"').next()).collect()
    }

    #[test]
    fn the_page_loads_no_external_resources() {
        for asset in &ASSETS {
            let text = core::str::from_utf8(asset.bytes).unwrap();
            for import in named(text, "from \"./")
                .into_iter()
                .chain(named(text, "=\"/"))
            {
                let path = std::format!("/{import}");
                let is_known = find(&path).is_some() || path == "/api/v1";
                assert!(is_known, "{} names {path}", asset.path);
            }
            assert!(!text.contains("innerHTML"), "{}", asset.path);
            // The SVG namespace is never fetched.
            let outside = text.replace("http://www.w3.org/2000/svg", "");
            for pattern in ["http:", "https:", "//fonts", "url(", "@import", "import("] {
                assert!(!outside.contains(pattern), "{} has {pattern}", asset.path);
            }
        }
        assert!(HEADERS.contains("default-src 'none'") && !HEADERS.contains("unsafe"));
        assert!(ASSETS.iter().map(|asset| asset.bytes.len()).sum::<usize>() < 160 * 1024);
    }

    #[test]
    fn etags_are_found_in_every_form_of_the_header() {
        let etag = b"\"0123\"";
        let listed = [
            "\"0123\"",
            "W/\"0123\"",
            "\"a,b\", W/\"0123\" ",
            "\"x\",\"0123\"",
            " * ",
        ];
        for etags in listed {
            assert!(is_listed(etag, etags.as_bytes()), "{etags}");
        }
        let others = [
            "",
            "0123",
            "\"0123",
            "\"x,\"0123\",y\"",
            "\"*\"",
            "*, \"x\"",
            "\"\"",
        ];
        for etags in others {
            assert!(!is_listed(etag, etags.as_bytes()), "{etags}");
        }
    }
}
