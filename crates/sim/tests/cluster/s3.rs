//! Tests the S3 server with forged requests and slow or greedy clients.

use crate::api::lab::{Lab, Stream};
use crate::assert_contains;
use rayos_base::digest::{Hex, sha256};
use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_kernel::cluster::kv::Database;
use rayos_kernel::registry::Lookup;
pub use rayos_sim::s3::Key;
use rayos_sim::s3::sign_at;
use rayos_sim::{DiskSettings, Settings, programs};

pub fn boot() -> Lab {
    boot_with(|it| it)
}

fn boot_with(change: fn(Settings) -> Settings) -> Lab {
    let lines =
        [1, 2, 3].map(|node| format!("node={node} founders=3 cluster-key={}", Hex(&sha256(&[]))));
    let mut lab = Lab::boot_with(&lines.each_ref().map(String::as_str), change);
    lab.run("diststore start");
    lab.run("diststore put notes/first text");
    lab
}

fn grant(lab: &mut Lab, name: &'static str) -> Key {
    let answer = lab.run(&format!("diststore keys create {name}"));
    Key(name, answer.split_whitespace().last().unwrap().into())
}

/// Builds the signed head of a request for the object `notes/a`. The request's date is the simulated machine's boot
/// time.
pub fn signed_head(method: &str, key: &Key, length: &str) -> String {
    signed_head_for(method, "/notes/a", "", key, length)
}

/// The request is a copy unless `source` is empty.
pub fn signed_head_for(method: &str, path: &str, source: &str, key: &Key, length: &str) -> String {
    let copy = format!("x-amz-copy-source:{source}");
    let headers = Vec::from_iter((!source.is_empty()).then_some(&*copy));
    sign(method, path, &headers, key, length)
}

fn sign(method: &str, target: &str, headers: &[&str], key: &Key, length: &str) -> String {
    sign_at(
        WallTime::EARLIEST_PLAUSIBLE,
        method,
        target,
        headers,
        key,
        length,
    )
}

fn put(lab: &mut Lab, key: &Key, length: &str) -> Stream {
    lab.request(0, 9000, &signed_head("PUT", key, length))
}

/// Sends a request such as `GET /notes/a`, checks that the response contains `expected`, and returns it.
#[track_caller]
fn expect(
    lab: &mut Lab,
    key: &Key,
    line: &str,
    headers: &[&str],
    body: &str,
    expected: &str,
) -> String {
    let (method, target) = line.split_once(' ').unwrap();
    let head = sign(method, target, headers, key, &body.len().to_string());
    let client = lab.request(0, 9000, &(head + body));
    lab.wait_ms(300);
    let response = String::from_utf8(lab.receive(client)).unwrap();
    assert!(response.contains(expected), "{line}: {response}");
    response
}

#[test]
fn the_tls_port_leads_to_the_same_server() {
    let answer = boot()
        .world
        .exec(0, "net fetch https://10.77.0.2:9443/")
        .text;
    assert!(answer.contains("403"), "{answer}");
}

#[test]
fn an_object_is_published_only_if_it_matches_its_trailing_checksum() {
    let lab = &mut boot();
    let key = &grant(lab, "user");
    let headers = &[
        "x-amz-content-sha256:STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "x-amz-decoded-content-length:9",
        "x-amz-trailer:x-amz-checksum-crc32",
    ];
    let body = "9\r\n123456789\r\n0\r\nx-amz-checksum-crc32:y/Q5Jg==\r\n\r\n";
    let damaged = body.replace("12", "21");
    let checksum = "x-amz-checksum-crc32: y/Q5Jg==";
    expect(lab, key, "PUT /notes/a", headers, &damaged, "BadDigest");
    expect(lab, key, "GET /notes/a", &[], "", "NoSuchKey");
    expect(lab, key, "PUT /notes/a", headers, body, checksum);
    let mode = "x-amz-checksum-mode:ENABLED";
    assert!(expect(lab, key, "GET /notes/a", &[mode], "", checksum).ends_with("\n123456789"));
    let range = expect(
        lab,
        key,
        "GET /notes/a",
        &[mode, "range:bytes=1-2"],
        "",
        "\n23",
    );
    assert!(!range.contains("checksum"), "{range}");
}

#[test]
fn a_repeated_completion_succeeds_and_never_brings_back_a_replaced_object() {
    let lab = &mut boot();
    let key = &grant(lab, "user");
    let created = expect(lab, key, "POST /notes/a?uploads=", &[], "", "200 OK");
    let id = &created.split_once("<UploadId>").unwrap().1[..16];
    let etag = "9dd4e461268c8034f5c8564e155c67a6";
    let part = format!("PUT /notes/a?partNumber=1&uploadId={id}");
    expect(lab, key, &part, &[], "x", etag);

    let complete = &format!("POST /notes/a?uploadId={id}");
    let parts = &format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
    for _ in 0..2 {
        expect(
            lab,
            key,
            complete,
            &["if-none-match:*"],
            parts,
            "-1\"</ETag>",
        );
    }

    expect(
        lab,
        key,
        complete,
        &[],
        &parts.replace("9dd4", "0000"),
        "NoSuchUpload",
    );

    expect(lab, key, "PUT /notes/a", &[], "newer", "200 OK");
    expect(lab, key, complete, &[], parts, "NoSuchUpload");
    expect(lab, key, "GET /notes/a", &[], "", "newer");
}

#[test]
fn a_query_neither_adds_headers_nor_turns_into_a_deletion() {
    let lab = &mut boot();
    let key = &grant(lab, "user");
    for (line, expected) in [
        ("DELETE /notes/first?tagging=", "NotImplemented"),
        ("DELETE /notes?uploads=", "NotImplemented"),
        (
            "GET /notes/first?response-content-type=a",
            "content-type: a\r\n",
        ),
        (
            "GET /notes/first?response-expires=0%0D%0Aa%3Ab",
            "InvalidArgument",
        ),
        ("GET /notes?marker=f", "<Marker>f</Marker>"),
        ("GET /notes?versions=", "<VersionId>null</VersionId>"),
    ] {
        expect(lab, key, line, &[], "", expected);
    }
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
    lab.wait_ms(7000);
    lab.expect_status(held[15], 503);
    lab.send(held[0], "x");
    lab.expect_status(held[0], 200);
}

/// Boots one node with the buckets `notes` and `other`.
fn boot_single(settings: &str, change: fn(Settings) -> Settings) -> Lab {
    let mut lab = Lab::boot_with(&[settings], change);
    lab.run("diststore start --replicas 1");
    lab.run("diststore put notes/first text");
    lab.run("diststore put other/first text");
    lab
}

/// Opens `count` connections at once, and sends `head` on each.
fn flood(lab: &mut Lab, head: &str, count: usize) -> Vec<Stream> {
    let mut streams = Vec::new();
    while streams.len() < count {
        let batch = Vec::from_iter((streams.len()..count).take(30).map(|_| lab.dial(0, 9000)));
        lab.wait_ms(30);
        batch.iter().for_each(|it| lab.send(*it, head));
        lab.wait_ms(20);
        streams.extend(batch);
    }
    streams
}

fn with_256_mib(settings: Settings) -> Settings {
    Settings {
        memory_bytes: 256 << 20,
        ..settings
    }
}

#[test]
fn hundreds_of_uploads_without_a_body_do_not_delay_another_key() {
    let lab = &mut boot_single("", with_256_mib);
    let [greedy, other] = ["greedy", "other"].map(|name| grant(lab, name));
    let silent = flood(lab, &signed_head("PUT", &greedy, "1"), 300);
    expect(lab, &other, "PUT /other/a", &[], "x", "200 OK");
    lab.run("diststore put notes/second text");
    lab.expect_status(silent[299], 503);
}

#[test]
fn keys_that_hold_all_slots_in_silence_give_one_up() {
    let lab = &mut boot_single("", with_256_mib);
    for name in ["one", "two", "three"] {
        let key = grant(lab, name);
        flood(lab, &signed_head("PUT", &key, "1"), 16);
    }
    let other = grant(lab, "other");
    let client = put(lab, &other, "0");
    lab.wait_ms(3500);
    lab.expect_status(client, 200);
}

#[test]
fn long_lists_that_never_arrive_take_no_more_memory_than_their_keys_slots() {
    let lab = &mut boot_single("", with_256_mib);
    let key = grant(lab, "greedy");
    let head = sign(
        "POST",
        "/notes?delete=",
        &["expect:100-continue"],
        &key,
        "3000000",
    );
    let silent = flood(lab, &head, 12);
    lab.wait_ms(500);
    let continued = silent
        .iter()
        .filter(|it| lab.receive(**it).starts_with(b"HTTP/1.1 100"));
    assert_eq!(continued.count(), 1);
}

#[test]
fn an_upload_is_hashed_in_jobs_only_if_there_is_a_second_core() {
    let one_core = |it| Settings {
        cores: 1,
        ..with_256_mib(it)
    };
    let body = b"0123456789".repeat(14_000);
    let hash = format!("x-amz-content-sha256:{}", Hex(&sha256(&[&body])));
    for (mut lab, expects_jobs) in [
        (boot_single("", one_core), false),
        (boot_single("", with_256_mib), true),
    ] {
        let key = grant(&mut lab, "user");
        let head = sign("PUT", "/notes/a", &[&hash], &key, &body.len().to_string());
        let client = lab.request(0, 9000, &head);
        let mut sent = 0;
        while sent < body.len() {
            sent += lab.socket(client).send_slice(&body[sent..]).unwrap();
            lab.wait_ms(10);
        }
        lab.wait_ms(300);
        let response = String::from_utf8(lab.receive(client)).unwrap();
        let md5 = "a6bc16efb2984c5bd993131f7185e8b8";
        assert!(response.contains(md5), "{response}");
        let mut sites = lab.world.kernel(0).cx().jobs.sites.iter();
        let has_jobs = sites.any(|it| it.location.file().ends_with("subsystem/jobs.rs"));
        assert_eq!(has_jobs, expects_jobs);
    }
}

#[test]
fn a_lone_client_with_more_requests_than_slots_sees_no_error() {
    let lab = &mut boot_single("", with_256_mib);
    let key = grant(lab, "user");
    let clients = flood(lab, &signed_head("PUT", &key, "1"), 64);
    // The last ones wait for longer than the queue's timeout, but the queue keeps moving.
    for batch in clients.chunks(12) {
        lab.wait_ms(2500);
        batch.iter().for_each(|it| lab.send(*it, "x"));
    }
    lab.wait_ms(500);
    for client in clients {
        assert!(lab.receive(client).starts_with(b"HTTP/1.1 200"));
    }
}

#[test]
fn strangers_displace_their_own_connections_first() {
    let lab = &mut boot_single("", with_256_mib);
    let head = signed_head("PUT", &grant(lab, "user"), "0");
    let (start, rest) = head.split_at(20);
    let client = lab.request(1, 9000, start);
    flood(lab, "GET / HT", 60);
    lab.send(client, rest);
    lab.expect_status(client, 200);
}

/// Sends a request without a body on an open connection, and waits for the response.
fn call(lab: &mut Lab, client: Stream, key: &Key, line: &str, headers: &[&str]) -> String {
    let (method, target) = line.split_once(' ').unwrap();
    lab.send(client, sign(method, target, headers, key, "0"));
    for _ in 0..1000 {
        lab.wait_ms(10);
        let response = lab.receive(client);
        if !response.is_empty() {
            return String::from_utf8(response).unwrap();
        }
    }
    panic!("no response to {line}");
}

fn upload_id(response: &str) -> &str {
    &response.split_once("<UploadId>").expect(response).1[..16]
}

#[test]
fn one_buckets_uploads_and_parts_leave_room_for_the_others() {
    let lab = &mut boot_single("store-memory=1M", |it| it);
    let key = &grant(lab, "user");
    let client = lab.request(0, 9000, "");
    let metadata = format!("x-amz-meta-a:{}", "x".repeat(3000));
    let create = "POST /notes/a?uploads=";
    let first = call(lab, client, key, create, &[&metadata]);
    let id = upload_id(&first);
    // The store has room for 300 of these.
    let mut responses = (0..50).map(|_| call(lab, client, key, create, &[&metadata]));
    assert!(responses.any(|it| it.contains("QuotaExceeded")));
    let part = |number| format!("PUT /notes/a?partNumber={number}&uploadId={id}");
    let mut responses = (1..20).map(|number| call(lab, client, key, &part(number), &[]));
    assert!(responses.any(|it| it.contains("QuotaExceeded")));

    let other = call(lab, client, key, "POST /other/a?uploads=", &[&metadata]);
    assert_contains(&other, "200 OK");
    assert_contains(&call(lab, client, key, "PUT /notes/b", &[]), "200 OK");
    lab.run("kv set a b");
    lab.run("user create late --role admin");
    let abort = format!("DELETE /notes/a?uploadId={id}");
    assert_contains(&call(lab, client, key, &abort, &[]), "204 OK");
}

/// Fills the bucket `notes` with copies of an object, and returns the first refusal.
fn fill_bucket(lab: &mut Lab, key: &Key) -> String {
    const BYTES: usize = 128 * 1024;
    let client = lab.request(0, 9000, &signed_head("PUT", key, &BYTES.to_string()));
    let mut left = BYTES;
    while left > 0 {
        left -= lab.socket(client).send_slice(&vec![7; left]).unwrap();
        lab.wait_ms(10);
    }
    lab.expect_status(client, 200);
    let created = call(lab, client, key, "POST /notes/big?uploads=", &[]);
    let id = upload_id(&created);
    let mut responses = (1..1000).map(|number| {
        let line = format!("PUT /notes/big?partNumber={number}&uploadId={id}");
        call(lab, client, key, &line, &["x-amz-copy-source:notes/a"])
    });
    responses.find(|it| !it.contains("200 OK")).unwrap()
}

/// Fills the disk with large objects, and then with small ones. Only an admin's key can.
fn fill_disk(lab: &mut Lab, key: &Key) {
    assert_contains(&fill_bucket(lab, key), "storage is full");
    let mut answers = (0..100).map(|number| {
        lab.world
            .exec(0, &format!("diststore put notes/{number} x"))
    });
    assert_contains(
        &answers.find(|it| !it.has_succeeded).unwrap().text,
        "storage is full",
    );
}

fn with_small_disk(settings: Settings) -> Settings {
    Settings {
        disks: vec![DiskSettings::ssd(24)],
        ..with_256_mib(settings)
    }
}

#[test]
fn a_service_starts_with_its_volume_when_objects_have_filled_the_disk() {
    let lab = &mut boot_single("", with_small_disk);
    let key = grant(lab, "greedy");
    let program = programs::compile("web").unwrap();
    lab.world.put_file(0, "web.wasm", &program).unwrap();
    lab.run("storage create disk --type distributed --size 1M");
    lab.run("storage write disk 0 old");
    lab.run("schedule run web.wasm --name one --expose 80 --volume data:/data");
    lab.wait_ms(2000);
    lab.run("mkdir in; put in/note kept; containers volumes import data in");
    lab.run("schedule scale one 0");
    lab.wait_ms(2000);
    fill_disk(lab, &key);

    lab.world.power_cycle(0);
    lab.wait_ms(3000);
    lab.run("schedule scale one 1");
    lab.wait_ms(3000);
    assert_contains(&lab.run("containers list"), "running");
    assert_contains(&lab.run("containers volumes show data"), "note");
    lab.run("storage write disk 0 new");
}

#[test]
fn the_objects_of_a_bucket_leave_space_for_the_others() {
    let lab = &mut boot_single("", with_small_disk);
    lab.run("user create greedy --role operator --bucket notes");
    lab.run("user create other --role operator --bucket other");
    let [greedy, other] = ["greedy", "other"].map(|name| grant(lab, name));
    assert_contains(&fill_bucket(lab, &greedy), "QuotaExceeded");
    assert_contains(&lab.run("status"), "bucket notes has no space left");

    lab.world.power_cycle(0);
    lab.wait_ms(3000);
    let copy = ["x-amz-copy-source:notes/a"];
    expect(lab, &greedy, "PUT /notes/b", &copy, "", "QuotaExceeded");
    expect(lab, &other, "PUT /other/a", &[], "text", "200 OK");
    lab.run("diststore put notes/second text");
    lab.world.put_file(0, "image", &vec![1; 512 << 10]).unwrap();
    lab.run("vm import image disk");
    expect(lab, &greedy, "DELETE /notes/a", &[], "", "204");
}

#[test]
fn a_large_node_serves_more_requests_at_once() {
    let mut lab = boot_with(|it| Settings {
        memory_bytes: 4 << 30,
        ..it
    });
    let key = grant(&mut lab, "user");
    let held = ["1"; 40].map(|length| put(&mut lab, &key, length));
    // The last request ends while all others still hold their slots.
    for client in held.into_iter().rev() {
        lab.send(client, "x");
        lab.expect_status(client, 200);
    }
}

#[test]
fn objects_whose_records_have_moved_to_pages_survive_a_power_cut() {
    const COUNT: usize = 300;
    let mut lab = boot_with(|it| Settings {
        command_line: format!("{} store-memory=1M", it.command_line),
        ..it
    });
    let name = |number: usize| format!("notes/{number:03}{}", "x".repeat(400));
    for number in 0..COUNT {
        lab.run(&format!("diststore put {} {number}", name(number)));
    }
    let store = lab.world.kernel(0).cx().get::<Database>();
    let table = store.table("diststore").unwrap().1.unwrap();
    assert!(!table.contains(format!("o/{}", name(1)).as_bytes()));
    lab.run(&format!("diststore delete {}", name(0)));
    (0..3).for_each(|node| lab.world.crash(node));
    (0..3).for_each(|node| lab.world.restart(node));
    // Long enough for garbage to be collected.
    lab.world.run_for(Duration::from_secs(20));
    for number in 1..COUNT {
        let text = lab.run(&format!("diststore get {}", name(number)));
        assert_eq!(text.trim(), number.to_string());
    }
    assert!(!lab.run("diststore list notes/00").contains("notes/000"));
}
