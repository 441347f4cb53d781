//! Tests RDB input from other versions, and damaged or hostile input.

use super::Rig;
use super::backups::load;
use crate::state::RdbConverter;

/// Restores a file that arrives byte by byte. Returns the reply or the error.
pub(super) fn import(rig: &mut Rig, file: &[u8]) -> String {
    let mut converter = RdbConverter::new(rig.state.data_bytes(), rig.quota);
    let mut backup = Vec::new();
    for input in file.chunks(1).map(Some).chain([None]) {
        converter.push(input);
        while let Some(chunk) = converter.next_chunk(1000).transpose() {
            match chunk {
                Ok(chunk) => backup.extend(chunk),
                Err(error) => return error.to_string(),
            }
        }
    }
    let client = rig.connect();
    load(rig, client, &backup)
}

fn with_checksum(parts: &[&[u8]]) -> Vec<u8> {
    let bytes = parts.concat();
    let checksum = crc::Crc::<u64>::new(&crc::CRC_64_REDIS).checksum(&bytes);
    [&bytes[..], &checksum.to_le_bytes()].concat()
}

fn restore(rig: &mut Rig, value: &[u8]) -> String {
    let client = rig.connect();
    let payload = with_checksum(&[value, &[6, 0]]);
    rig.call(client, &[b"RESTORE", b"k", b"0", &payload])
}

#[test]
fn the_encodings_of_other_versions_are_read() {
    let ziplist = b"\x16\x16\0\0\0\x12\0\0\0\x04\0\0\x01a\x03\xf3\x02\x01b\x03\xfe\xff\xff";
    let id = b"\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x01";
    let node = b"\x1d\x1d\0\0\0\n\0\x01\x01\0\x01\x01\x01\x81a\x02\0\x01\x02\x01\0\x01\0\x01\x81b\x02\x04\x01\xff";
    let entries = &[&b"\x01\x10"[..], id, node, b"\x01\x01\x01"].concat();
    let group = b"\x01\x01\0\0\x01\x01\x01g\x01\x01\x01";
    let pending = &[&[1][..], id, &[0; 8], b"\x01\x01\x01c", &[0; 8]].concat();

    let list = ("LRANGE k 0 -1", "*4 $1 a $1 2 $1 b $2 -1");
    let sorted = ("ZRANGE k 0 -1", "*2 $1 b $1 a");
    let stream = (
        "XREADGROUP GROUP g c STREAMS k 0",
        "*1 *2 $1 k *1 *2 $3 1-1 *2 $1 a $1 b",
    );

    let cases: [(u8, &[&[u8]], _); _] = [
        (10, &[ziplist], list),
        (14, &[&[1], ziplist], list),
        (12, &[ziplist], sorted),
        (13, &[ziplist], ("HGET k b", "$2 -1")),
        (3, &[b"\x02\x01a\xfe\x01b\x031.5"], sorted),
        (18, &[b"\x01\x01\x01a"], ("LPOP k", "$1 a")),
        (20, &[b"\n\n\0\0\0\x01\0\x81a\x02\xff"], ("SPOP k", "$1 a")),
        (
            15,
            &[entries, b"\x01\x01g\x01\x01", pending, &[1], id],
            stream,
        ),
        (21, &[entries, group, pending, &[0; 8], &[1], id], stream),
        (
            27,
            &[entries, group, pending, &[0; 8], &[1], id, &[0; 6]],
            stream,
        ),
    ];

    for (kind, parts, (read, expected)) in cases {
        let (mut rig, client) = Rig::connected();
        let value = [&[kind][..], &parts.concat()].concat();
        for cut in 0..value.len() {
            assert_eq!(restore(&mut rig, &value[..cut]), "-ERR Bad data format");
        }
        assert_eq!(restore(&mut rig, &value), "+OK", "{kind}");
        assert_eq!(rig.ask(client, read), expected);
    }
}

#[test]
fn a_hostile_payload_is_refused() {
    // 264,001 bytes in 3,002.
    let bomb = [
        &b"\xc3\x4b\xba\x80\0\x04\x07\x41\0a"[..],
        &b"\xe0\xff\0".repeat(1000),
    ]
    .concat();
    let bombs = [&b"\x01\x41\0"[..], &bomb.repeat(256)].concat();
    let cases: [(&[u8], u64, &str); _] = [
        (&bombs, 4, "-OOM"),
        (&bombs, 64, "-ERR too much work"),
        (b"\0\xc3\x01\x80\xff\xff\xff\xff\0", 1, "is longer than"),
        (b"\0\xc3\x02\x03\x20\0", 1, "Bad data"),
        (b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\0", 1, "Bad data"),
        (b"\x02\0", 1, "Bad data"),
        (b"\x02\x02\x01a\x01a", 1, "Bad data"),
        (b"\x05\x01\x01a\0\0\0\0\0\0\xf8\x7f", 1, "Bad data"),
    ];
    for (value, quota_mib, expected) in cases {
        let mut rig = Rig::new();
        rig.quota = quota_mib << 20;
        let reply = restore(&mut rig, value);
        assert!(reply.contains(expected), "{reply}");
        assert_eq!(rig.state.data_bytes(), 0);
    }
}

#[test]
fn a_file_is_restored_completely_or_the_error_says_why_not() {
    let file = |more: &[u8]| with_checksum(&[b"VALKEY080\xfe\x02\0\x01a\x01b", more, b"\xff"]);
    let good = file(b"");
    let mut flipped = file(b"");
    flipped[15] ^= 1;
    let cases: [(&[u8], &str); _] = [
        (&file(b"\xfd\x01\0\0\0\xf8\x01\0\x01c\0\x02\x01d\0"), ":1"),
        (b"REDIS0004\0\x01a\x01b\xff", ":1"),
        (&flipped, "RDB file: the checksum is wrong"),
        (&good[..15], "key \"a\" in database 2: the end of the file"),
        (&[&good[..], b"*1\r\n"].concat(), "RDB file: data follows"),
        (&file(b"\xfe\x10"), "RDB file: the store has no database 16"),
        (
            &file(b"\x07\x01\n"),
            "key \"\\n\" in database 2: values of mod",
        ),
        (&file(b"\x19\x01h"), "key \"h\" in database 2: hash fields"),
        (b"text", "RDB file: it does not start"),
    ];
    for (file, expected) in cases {
        let reply = import(&mut Rig::new(), file);
        assert!(reply.starts_with(expected), "{reply}");
    }
}
