//! Tests the S3 server with forged requests and slow or greedy clients.

use crate::api::lab::{Lab, Stream};
use rayos_base::digest::{Hex, sha256};

/// An access key and its secret.
pub struct Key(pub &'static str, pub String);

pub fn boot() -> Lab {
    let lines =
        [1, 2, 3].map(|node| format!("node={node} founders=3 cluster-key={}", Hex(&sha256(&[]))));
    let mut lab = Lab::boot(&lines.each_ref().map(String::as_str));
    lab.run("diststore start");
    lab.run("diststore put notes/first text");
    lab
}

fn grant(lab: &mut Lab, name: &'static str) -> Key {
    let answer = lab.run(&format!("diststore grant {name}"));
    Key(name, answer.split_whitespace().last().unwrap().into())
}

fn hmac(key: Vec<u8>, text: &str) -> Vec<u8> {
    let pad = |with: u8| -> [u8; 64] { std::array::from_fn(|at| key.get(at).unwrap_or(&0) ^ with) };
    sha256(&[&pad(0x5c), &sha256(&[&pad(0x36), text.as_bytes()])]).into()
}

/// Builds the signed head of a request for the object `notes/a`. The request's date is the simulated machine's boot
/// time.
pub fn signed_head(method: &str, key: &Key, length: &str) -> String {
    signed_head_for(method, "/notes/a", "", key, length)
}

/// The request is a copy unless `source` is empty.
pub fn signed_head_for(
    method: &str,
    path: &str,
    source: &str,
    Key(name, secret): &Key,
    length: &str,
) -> String {
    let (copy, signed) = match source {
        "" => (String::new(), "x-amz-date"),
        _ => (
            format!("x-amz-copy-source:{source}\n"),
            "x-amz-copy-source;x-amz-date",
        ),
    };
    let day = "20250101";
    let (time, scope) = (format!("{day}T000000Z"), format!("{day}/a/s3/aws4_request"));
    let canonical =
        format!("{method}\n{path}\n\n{copy}x-amz-date:{time}\n\n{signed}\nUNSIGNED-PAYLOAD");
    let digest = sha256(&[canonical.as_bytes()]);
    let key = scope.split('/').fold(format!("AWS4{secret}").into(), hmac);
    let signature = hmac(
        key,
        &format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", Hex(&digest)),
    );
    let copy = copy.replace('\n', "\r\n");
    format!(
        "{method} {path} HTTP/1.1\r\n{copy}x-amz-date: {time}\r\nContent-Length: {length}\r\n\
        Authorization: AWS4-HMAC-SHA256 Credential={name}/{scope},SignedHeaders={signed},Signature={}\r\n\r\n",
        Hex(&signature)
    )
}

fn put(lab: &mut Lab, key: &Key, length: &str) -> Stream {
    lab.request(0, 9000, &signed_head("PUT", key, length))
}

#[test]
fn a_forged_request_is_refused_without_asking_other_nodes() {
    let mut lab = boot();
    grant(&mut lab, "known");
    (1..3).for_each(|node| lab.world.crash(node));
    lab.wait_ms(3000);
    for name in ["known", "unknown"] {
        let client = put(&mut lab, &Key(name, "guess".into()), "0");
        lab.expect_status(client, 403);
    }
}

#[test]
fn a_content_length_consists_of_digits() {
    let mut lab = boot();
    let key = grant(&mut lab, "user");
    for (length, status) in [("0", 200), ("+0", 400), ("\u{a0}0", 400)] {
        let client = put(&mut lab, &key, length);
        lab.expect_status(client, status);
    }
}

#[test]
fn an_upload_times_out_only_when_no_data_arrives() {
    let mut lab = boot();
    let key = grant(&mut lab, "user");
    let [slow, stalled] = ["2", "2"].map(|length| put(&mut lab, &key, length));
    for _ in 0..2 {
        lab.wait_ms(16_000);
        lab.send(slow, "x");
    }
    lab.expect_status(slow, 200);
    lab.expect_status(stalled, 400);
}

#[test]
fn one_key_cannot_keep_another_out() {
    let mut lab = boot();
    let [greedy, other] = ["greedy", "other"].map(|name| grant(&mut lab, name));
    lab.world.machine(0).heap.set_free_bytes(64 << 20);
    let held = ["1"; 16].map(|length| put(&mut lab, &greedy, length));
    let client = put(&mut lab, &other, "0");
    lab.wait_ms(3000);
    lab.expect_status(client, 200);
    lab.expect_status(held[15], 503);
    lab.send(held[0], "x");
    lab.expect_status(held[0], 200);
}
