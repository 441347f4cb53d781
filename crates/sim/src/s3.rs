//! Signs S3 requests with Signature Version 4, independently of the server's code.

use rayos_base::digest::{Hex, sha256};
use rayos_base::wall_time::WallTime;

/// An access key and its secret.
pub struct Key(pub &'static str, pub String);

fn hmac(key: Vec<u8>, text: &str) -> Vec<u8> {
    let pad = |with: u8| -> [u8; 64] { std::array::from_fn(|at| key.get(at).unwrap_or(&0) ^ with) };
    sha256(&[&pad(0x5c), &sha256(&[&pad(0x36), text.as_bytes()])]).into()
}

/// Builds the signed head of a request.
///
/// The query of `target` and the `name:value` lines of `headers` must be in their canonical form.
pub fn sign_at(
    now: WallTime,
    method: &str,
    target: &str,
    headers: &[&str],
    Key(name, secret): &Key,
    length: &str,
) -> String {
    let time = now.to_string().replace(['-', ':'], "");
    let day = &time[.."YYYYMMDD".len()];
    let scope = format!("{day}/a/s3/aws4_request");
    let date = format!("x-amz-date:{time}");

    let mut headers = [headers, &[&*date]].concat();
    headers.sort_unstable();
    let signed = Vec::from_iter(headers.iter().filter_map(|it| it.split(':').next())).join(";");
    let payload = headers
        .iter()
        .find_map(|it| it.strip_prefix("x-amz-content-sha256:"));

    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let canonical = format!(
        "{method}\n{path}\n{query}\n{}\n\n{signed}\n{}",
        headers.join("\n"),
        payload.unwrap_or("UNSIGNED-PAYLOAD")
    );

    let digest = sha256(&[canonical.as_bytes()]);
    let key = scope.split('/').fold(format!("AWS4{secret}").into(), hmac);
    let signature = hmac(
        key,
        &format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", Hex(&digest)),
    );

    let headers = headers.join("\r\n");
    format!(
        "{method} {target} HTTP/1.1\r\n{headers}\r\nContent-Length: {length}\r\n\
        Authorization: AWS4-HMAC-SHA256 Credential={name}/{scope},SignedHeaders={signed},Signature={}\r\n\r\n",
        Hex(&signature)
    )
}
